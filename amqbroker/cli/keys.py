"""The `keys` command group, which creates, rotates and retires the keys in the key file.

The commands work whether or not the broker is running. The key file always has every key that the
data needs, so they can be interrupted and repeated: a new key is durable before the broker learns
of it, and an old key leaves only when neither the disk nor the broker uses it.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from amqbroker import presence
from amqbroker.console.client import BrokerError
from amqbroker.console.configuration import load_keyring_or_exit
from amqbroker.console.data_dir import data_dir_options
from amqbroker.console.exits import EXIT_FAILED, EXIT_USAGE, fail
from amqbroker.console.output import printable

if TYPE_CHECKING:
    from amqbroker.cli.key_file import KeyFile
    from amqbroker.cli.node_keys import NodeKeys


def _node_keys(config_file: str | None, data_dir: str | None) -> NodeKeys:
    # Imported lazily, so that `--help` does not load the store.
    from amqbroker.cli.node_keys import NodeKeys

    return NodeKeys(config_file, data_dir)


def _new_key() -> tuple[bytes, str]:
    """Return a random key and its id."""
    from amqbroker.store.encryption.keyring import KEY_BYTES, key_id

    key = os.urandom(KEY_BYTES)
    return key, key_id(key)


@contextmanager
def _exit_on_failure() -> Iterator[None]:
    from amqbroker.errors import DiskError

    try:
        yield
    except DiskError as error:
        fail(EXIT_FAILED, str(error))
    except BrokerError as error:
        fail(EXIT_FAILED, *error.plain_explanation.splitlines())


def _echo(text: str) -> None:
    click.echo(printable(text))


def _remind_to_copy(key_file: KeyFile) -> None:
    _echo(f"Copy {key_file.path} to another machine: if you lose a key, you lose its data.")


@click.group("keys")
def key_commands() -> None:
    """Create, rotate and retire the keys that encrypt the data directory."""


@key_commands.command("list")
@data_dir_options
def list_keys(config_file: str | None, data_dir: str | None) -> None:
    """Show each key's id, and the data that needs it.

    The configured keys come first, in their order. Also works on a backup, without any key.
    """
    node = _node_keys(config_file, data_dir)
    if not presence.is_dir(node.path):
        fail(EXIT_USAGE, f"no such directory: {node.path}")
    keyring = load_keyring_or_exit(node.config, node.path)
    configured = [] if keyring is None else keyring.key_ids
    with _exit_on_failure():
        needs = node.needs()
    for key in dict.fromkeys([*configured, *needs]):
        state = "" if key in configured else " (not configured)"
        _echo(f"key {key}{state}: {', '.join(needs.get(key, ['no data']))}")
    if not needs:
        _echo(f"{node.path} holds no encrypted data")


@key_commands.command()
@data_dir_options
def create(config_file: str | None, data_dir: str | None) -> None:
    """Create the key file with a random key, unless it already has one."""
    node = _node_keys(config_file, data_dir)
    key_file = node.key_file("store the output of `openssl rand -hex 32` there")
    with _exit_on_failure(), key_file.locked():
        if presence.exists(key_file.path) and not key_file.is_empty():
            _echo(f"{key_file.path} already has key {node.keyring().key_ids[0]}")
            return
        if key_file.path.is_relative_to(os.path.realpath(node.path)):
            fail(EXIT_USAGE, f"{key_file.path} must be outside the data directory")
        if stored := node.stored_keys():
            fail(
                EXIT_FAILED,
                f"{node.path} is already encrypted, and a new key cannot read it: restore"
                f" {key_file.path} with key {', '.join(stored)}",
            )
        key, new_id = _new_key()
        key_file.create(key, node.path)
    _echo(f"Created {key_file.path} with key {new_id}.")
    _remind_to_copy(key_file)


@key_commands.command()
@data_dir_options
def rotate(config_file: str | None, data_dir: str | None) -> None:
    """Encrypt new data with a new random key.

    Puts the key first in the key file, keeps the old keys, and reloads a running broker.
    """
    node = _node_keys(config_file, data_dir)
    key_file = node.key_file("put a new key first, keep the old ones, and reload the broker")
    with _exit_on_failure(), key_file.locked():
        node.keyring()
        key, new_id = _new_key()
        key_file.prepend(key)
        _echo(f"Added key {new_id}.")
        _remind_to_copy(key_file)
        node.reload()
        if node.is_running() and new_id not in node.loaded_keys():
            _echo("The running broker does not read this file: restart it to use the new key.")


@key_commands.command()
@data_dir_options
@click.option(
    "--wait",
    "wait_s",
    metavar="SECONDS",
    type=click.IntRange(min=0),
    default=0,
    help="Wait this long for a running broker to stop needing the old keys.",
)
def retire(config_file: str | None, data_dir: str | None, wait_s: int) -> None:
    """Remove the old keys that no data needs.

    Moves them from the key file to a file with the suffix .retired, because backups may need them.
    Exits with 1 if an old key is still needed.
    """
    node = _node_keys(config_file, data_dir)
    key_file = node.key_file("remove the keys for which `amqbroker keys list` shows no data")
    with _exit_on_failure(), key_file.locked():
        keyring = node.keyring()
        if not node.stored_keys():
            fail(EXIT_USAGE, f"{node.path} holds no encrypted data: is it the broker's directory?")
        configured = _node_keys(config_file, None) if data_dir else node
        if os.path.realpath(configured.path) != os.path.realpath(node.path) and (
            configured.stored_keys().keys() & set(keyring.key_ids)
        ):
            fail(
                EXIT_USAGE,
                f"the configured data directory {configured.path} uses the same keys, and may need"
                " other ones: omit --data-dir, or give each directory its own key file",
            )
        old = keyring.key_ids[1:]
        needed = node.needed_old_keys(keyring, wait_s)
        if unneeded := [key for key in old if key not in needed]:
            key_file.retire(unneeded)
            _echo(f"Retired key {', '.join(unneeded)}.")
            click.echo(
                "amqbroker: warning: earlier backups still need the retired keys. Keep"
                f" {printable(str(key_file.retired_path))} for as long as you keep those backups",
                err=True,
            )
        elif not old:
            _echo("There is no old key.")
        node.reload()
    if needed:
        fail(
            EXIT_FAILED,
            *(f"key {key} is still needed: {', '.join(needs)}" for key, needs in needed.items()),
            "try again later, or stop the broker and run `amqbroker journal convert --in-place`",
        )
