"""The cluster directory on the operator's machine: the plan, and the files derived from it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from json import dumps
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec

from amqbroker.cli.setup.bundle import Bundle
from amqbroker.cli.setup.clients import client_modules, trusted_authority
from amqbroker.cli.setup.edits import merge
from amqbroker.cli.setup.files import SetupError, locked, read_if_present, write_file
from amqbroker.cli.setup.node_files import SYSTEM
from amqbroker.cli.setup.plan import ADMINISTRATOR, APPLICATION, Node, Plan

PLAN_FILE: Final = "plan.json"


def bundle_path(directory: Path, node: Node) -> Path:
    return directory / f"{node.name}.tgz"


def create(directory: Path, plan: Plan) -> None:
    """Write a new, private directory. It appears complete or not at all."""
    if directory.exists() and any(directory.iterdir()):
        raise SetupError(
            f"{directory} already exists, and new secrets would not fit its installed nodes. "
            "Change a cluster with `amqbroker cluster add`, `replace` or `renew`. If no machine "
            "is installed yet, you can delete the directory"
        )
    with TemporaryDirectory(prefix=f".{plan.name}-", dir=directory.parent) as name:
        draft = Path(name, plan.name)
        draft.mkdir(0o700)
        write_file(draft / ".gitignore", "*\n")
        login = "USER:PASSWORD"
        if plan.users:
            login = f"{APPLICATION}:{plan.users[APPLICATION].password}"
            write_file(draft / "admin-password", f"{plan.users[ADMINISTRATOR].password}\n")
        write_file(draft / "clients" / "login", f"{login}\n")
        _save(draft, plan, {})
        draft.rename(directory)


@contextmanager
def changing(directory: Path) -> Iterator[Plan]:
    """Yield a directory's plan, and then save it with a new bundle for every node."""
    path = directory / PLAN_FILE
    if not path.is_file():
        raise SetupError(
            f"{path} does not exist: name the directory that `amqbroker cluster init` created"
        )
    with locked(directory):
        try:
            plan = msgspec.json.decode(path.read_bytes(), type=Plan)
        except (msgspec.DecodeError, ValueError) as error:
            raise SetupError(f"{path} is damaged ({error}): restore it from a backup") from None
        previous = _derived_files(plan)
        yield plan
        _save(directory, plan, previous)


def _save(directory: Path, plan: Plan, previous: dict[str, str]) -> None:
    plan.check_own_certificate()
    plan.earlier_revisions.append(plan.revision)
    plan.revision = max(plan.revision + 1, int(time.time()))
    files = _derived_files(plan)
    for name, text in files.items():
        current = read_if_present(directory / name) if name in previous else None
        merged = text if current is None else merge(previous[name], text, current)
        if merged is None:
            raise SetupError(
                f"{directory / name} was edited in a line that has to change: move the file "
                "away, and repeat the command"
            )
        files[name] = merged
    for name, text in files.items():
        write_file(directory / name, text, 0o600 if name.endswith(".key") else 0o644)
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
            files[f"operators/{name}/remote.yaml"] = _remote_settings(plan, "")
            files[f"operators/{name}/operator.pem"] = pair.certificate
            files[f"operators/{name}/operator.key"] = pair.key
            files[f"operators/{name}/ca.pem"] = plan.authority.certificate
    return files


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
