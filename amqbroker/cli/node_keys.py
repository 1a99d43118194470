"""Compares a node's configured keys with those that its data and its running broker need."""

import time
from pathlib import Path
from typing import TYPE_CHECKING, Final, final

import click

from amqbroker import presence
from amqbroker.cli.key_file import KeyFile
from amqbroker.console.client import request_in
from amqbroker.console.configuration import load_config, load_keyring_or_exit
from amqbroker.console.conversion import refuse_half_converted
from amqbroker.console.data_dir import find_data_dir
from amqbroker.console.exits import EXIT_FAILED, EXIT_USAGE, fail
from amqbroker.console.output import printable
from amqbroker.history.files import history_bytes_by_key
from amqbroker.server.encryption.keys import key_file_warning
from amqbroker.store.directory import DAMAGED_SUFFIX, SET_ASIDE_PREFIX, read_directory
from amqbroker.store.encryption.key_usage import bytes_by_key, stored_features
from amqbroker.store.encryption.keyring import key_id_in
from amqbroker.store.format.features import ENCRYPTION
from amqbroker.store.io.files import RealDisk, lock_holder
from amqbroker.text.formats import format_size

if TYPE_CHECKING:
    from amqbroker.store.encryption.keyring import Keyring

POLL_INTERVAL_S: Final = 0.2


@final
class NodeKeys:
    """The data directory and the keys of the selected broker, which may be running."""

    def __init__(self, config_file: str | None, data_dir: str | None) -> None:
        self.config = load_config(config_file, {})
        self.path = find_data_dir(config_file, data_dir)

    def key_file(self, advice: str) -> KeyFile:
        """Return the key file, or exit with `advice` if the keys have another source."""
        if not self.config.encryption.key_file:
            fail(
                EXIT_USAGE,
                "this command changes the key file, but encryption.key_file is not set: pass the"
                f" broker's configuration with --config. With another key source, {advice}",
            )
        if warning := key_file_warning(self.config.encryption):
            click.echo(f"amqbroker: warning: {printable(warning)}", err=True)
        return KeyFile(Path(self.config.encryption.key_file))

    def keyring(self) -> Keyring:
        """Load the keys. Exit if the data needs a key that is not among them."""
        keyring = load_keyring_or_exit(self.config, self.path)
        assert keyring is not None
        if missing := sorted(self.stored_keys().keys() - set(keyring.key_ids)):
            fail(
                EXIT_FAILED,
                f"{self.path} needs key {', '.join(missing)}, which is not in"
                f" {self.config.encryption.key_file}: add the missing key first",
            )
        return keyring

    def stored_keys(self) -> dict[str, int]:
        """Return the number of bytes that each key encrypts in the node's current data."""
        if not presence.exists(self.path):
            return {}
        refuse_half_converted(self.path)
        return _encrypted_bytes(self.path)

    def needs(self) -> dict[str, list[str]]:
        """Describe the files that need each key, including those that the broker has put aside."""
        places = {"the data directory": self.stored_keys()}
        if places["the data directory"]:
            places["damaged files"] = bytes_by_key(RealDisk(self.path), DAMAGED_SUFFIX)
        places["the history"] = history_bytes_by_key(self.path)
        for path in sorted(self.path.glob(f"{SET_ASIDE_PREFIX}*/")):
            places[path.name] = _encrypted_bytes(path)
        needs: dict[str, list[str]] = {}
        for place, sizes in places.items():
            for key, size in sizes.items():
                needs.setdefault(key, []).append(f"{format_size(size)} in {place}")
        return needs

    def needed_old_keys(self, keyring: Keyring, wait_s: int) -> dict[str, list[str]]:
        """Return the reasons for keeping each key other than the first, if there are any."""
        old = keyring.key_ids[1:]
        if old and not self.is_running():
            # Damage could hide the key that a file needs, and only recovery notices damage.
            recovered = read_directory(RealDisk(self.path), keyring)
            if recovered.problems:
                fail(EXIT_FAILED, f"{recovered.problems[0]}: run `amqbroker journal verify`")
            needs = self.needs()
            for segments in recovered.segments.values():
                for segment in segments:
                    needs.setdefault(
                        key_id_in(segment.seed), [f"{segment.name} is missing or damaged"]
                    )
            return {key: needs[key] for key in old if key in needs}
        # An interrupted rotation may have left the broker on an old key.
        self.reload()
        deadline = time.monotonic() + wait_s
        while old:
            # Ask the broker first: a file that is about to be written moves from there to the disk.
            loaded = self.loaded_keys()
            needs = self.needs()
            for key in filter(loaded.get, old):
                needs.setdefault(key, ["the running broker uses it"])
            needed = {key: needs[key] for key in old if key in needs}
            if not needed or time.monotonic() >= deadline:
                return needed
            # Poll, because the control socket has no notifications.
            time.sleep(POLL_INTERVAL_S)
        return {}

    def is_running(self) -> bool:
        return presence.exists(self.path) and bool(lock_holder(self.path))

    def reload(self) -> None:
        """Make a running broker reload its configuration and keys."""
        if self.is_running():
            request_in(self.path, "reload")

    def loaded_keys(self) -> dict[str, bool]:
        """Return whether the running broker uses each key that it has loaded, first key first."""
        keys = request_in(self.path, "status")["encryption_keys"]
        assert isinstance(keys, list), keys
        return {key["id"]: key["in_use"] for key in keys}


def _encrypted_bytes(path: Path) -> dict[str, int]:
    disk = RealDisk(path)
    return bytes_by_key(disk) if stored_features(disk) & ENCRYPTION else {}
