"""The cluster directory on the operator's machine: the plan, and the files derived from it."""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from json import dumps
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec

from amqbroker import presence
from amqbroker.deployment.setup.edits import merge
from amqbroker.deployment.setup.files import (
    PLAN_FILE,
    SetupError,
    locked,
    read_if_present,
    write_file,
)
from amqbroker.deployment.setup.generation import settings
from amqbroker.deployment.setup.generation.bundle import Bundle
from amqbroker.deployment.setup.generation.certificates import KeyPair
from amqbroker.deployment.setup.generation.clients import client_modules, trusted_authority
from amqbroker.deployment.setup.generation.node_files import CONTROL_PAIR, FILES, SYSTEM, node_files
from amqbroker.deployment.setup.generation.plan import ADMINISTRATOR, APPLICATION, Node, Plan
from amqbroker.small_files import read_small_file
from amqbroker.text.decoding import decode_text

# The operator's directory that works until the nodes have their new keys.
OLD_KEYS: Final = "old-keys"
# Each initial user's file, and the text before the password.
_PASSWORD_FILES: Final = {
    ADMINISTRATOR: ("admin-password", ""),
    APPLICATION: ("clients/login", f"{APPLICATION}:"),
}


def bundle_path(directory: Path, node: Node) -> Path:
    return directory / f"{node.name}.tgz"


def create(directory: Path, plan: Plan) -> None:
    """Write a new, private directory. It appears complete or not at all."""
    if presence.exists(directory) and any(directory.iterdir()):
        raise SetupError(
            f"{directory} already exists, and new secrets would not fit its installed nodes. "
            "Change a cluster with `amqbroker cluster add`, `replace` or `renew`. If no machine "
            "is installed yet, you can delete the directory"
        )
    with TemporaryDirectory(prefix=f".{plan.name}-", dir=directory.parent) as name:
        draft = Path(name, plan.name)
        draft.mkdir(0o700)
        write_file(draft / ".gitignore", "*\n")
        write_file(draft / "clients" / "login", "USER:PASSWORD\n")
        for user, (file, prefix) in _PASSWORD_FILES.items() if plan.users else ():
            write_file(draft / file, f"{prefix}{plan.users[user].password}\n")
        _save(draft, plan, {}, affects_all=True)
        draft.rename(directory)


@contextmanager
def changing(directory: Path) -> Iterator[Plan]:
    """Yield a directory's plan, and then save it with a new bundle for every node."""
    path = directory / PLAN_FILE
    if not presence.is_file(path):
        raise SetupError(
            f"{path} does not exist: name the directory that `amqbroker cluster init` created"
        )
    with locked(directory):
        try:
            plan = msgspec.json.decode(path.read_bytes(), type=Plan)
        except (msgspec.DecodeError, ValueError) as error:
            raise SetupError(f"{path} is damaged ({error}): restore it from a backup") from None
        _read_passwords(plan, directory)
        previous, before = _derived_files(plan), _files_by_node(plan)
        yield plan
        settings.read_into(plan, directory)
        affects_all = all(before.get(name) != new for name, new in _files_by_node(plan).items())
        _save(directory, plan, previous, affects_all=affects_all)


def _read_passwords(plan: Plan, directory: Path) -> None:
    """Adopt changed passwords, so that a broker that starts afresh does not get the old ones."""
    for user, (file, prefix) in _PASSWORD_FILES.items() if plan.users else ():
        path = directory / file
        try:
            text = decode_text(read_small_file(path)).strip() if presence.exists(path) else ""
        except ValueError as error:
            raise SetupError(f"{path}: {error}") from None
        password = text.removeprefix(prefix) if text.startswith(prefix) else ""
        if password not in ("", plan.users[user].password):
            plan.add_user(user, password)


def _files_by_node(plan: Plan) -> dict[str, dict[str, str]]:
    """Return the nodes' files, without the certificate that differs in every bundle."""
    return {node.name: node_files(plan, node, SYSTEM) | {CONTROL_PAIR: ""} for node in plan.nodes}


def _save(directory: Path, plan: Plan, previous: dict[str, str], *, affects_all: bool) -> None:
    plan.check_own_certificate()
    plan.earlier_revisions.append(plan.revision)
    plan.revision = max(plan.revision + 1, int(time.time()))
    if affects_all:
        plan.required_revision = plan.revision
    files = _derived_files(plan)
    for name, text in files.items():
        # New keys are not merged, because an interrupted command may have left others.
        is_new_key = name.endswith((".pem", ".key")) and previous.get(name) != text
        current = read_if_present(directory / name) if name in previous and not is_new_key else None
        merged = text if current is None else merge(previous[name], text, current)
        if merged is None:
            raise SetupError(
                f"{directory / name} was edited in a line that has to change: move the file "
                "away, and repeat the command"
            )
        files[name] = merged
    for name, text in files.items():
        write_file(directory / name, text, 0o600 if name.endswith(".key") else 0o644)
    (directory / FILES).mkdir(0o700, exist_ok=True)
    for name, text in settings.settings_files(plan).items():
        if not presence.exists(directory / name):
            write_file(directory / name, text)
    for name in previous.keys() - files.keys():
        (directory / name).unlink(missing_ok=True)
        with suppress(OSError):
            (directory / name).parent.rmdir()
    for node in plan.nodes:
        write_file(bundle_path(directory, node), Bundle.of(plan, node, SYSTEM).pack())
    # The plan comes last, so that an interrupted command can be repeated.
    write_file(directory / PLAN_FILE, msgspec.json.format(msgspec.json.encode(plan)) + b"\n")


def _derived_files(plan: Plan) -> dict[str, str]:
    files = {f"clients/{name}": text for name, text in client_modules(plan).items()}
    if authority := trusted_authority(plan):
        files["clients/ca.pem"] = authority
    files["remote.yaml"] = _remote_settings(plan, f"operators/{ADMINISTRATOR}/")
    for name, pair in plan.operators.items():
        if pair:
            files |= _operator_files(plan, f"operators/{name}", pair, plan.authority.certificate)
    if plan.former_operator:
        files |= _operator_files(plan, OLD_KEYS, plan.former_operator, plan.former_authorities[-1])
    return files


def _operator_files(plan: Plan, folder: str, pair: KeyPair, authority: str) -> dict[str, str]:
    return {
        f"{folder}/remote.yaml": _remote_settings(plan, ""),
        f"{folder}/operator.pem": pair.certificate,
        f"{folder}/operator.key": pair.key,
        f"{folder}/ca.pem": authority,
    }


def _remote_settings(plan: Plan, prefix: str) -> str:
    nodes = {node.name: node.address(node.ports.control) for node in plan.nodes}
    return f"""\
# The settings of `amqbroker ctl --remote`. Paths are relative to this file.
nodes: {dumps(nodes)}
tls:
  certificate: {prefix}operator.pem
  key: {prefix}operator.key
  ca_certificates: {prefix}ca.pem
"""
