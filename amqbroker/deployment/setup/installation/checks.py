"""The checks before an installation. Each yields problems with their remedies."""

import errno
import socket
import stat
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from amqbroker import not_compiled_warning, presence
from amqbroker.config import Listener
from amqbroker.deployment.setup.generation import certificates
from amqbroker.deployment.setup.generation.bundle import Bundle
from amqbroker.deployment.setup.generation.node_files import AUTHORITY, NODE_PAIR
from amqbroker.deployment.setup.generation.plan import Node
from amqbroker.server.installation import is_empty
from amqbroker.store.directory import ID_FILE_NAME

# The directories that the units hide from their processes.
_HIDDEN: Final = frozenset(map(Path, ("/root", "/home", "/tmp", "/var/tmp")))
OUTDATED: Final = (
    "{} has a newer bundle, and this one could restore revoked access: use the current one from "
    "the cluster's directory"
)
OUTDATED_COPY: Final = (
    "the bundle is from an outdated copy of the cluster's directory, and could restore revoked "
    "access: use the current directory. If that is lost, repeat the missing changes in this copy, "
    "and pass --from-backup"
)


def succession_problems(bundle: Bundle, installed: Bundle) -> Iterator[str]:
    """Check that a bundle may follow the installed one."""
    if bundle.files[AUTHORITY] in installed.former_authorities:
        yield "the bundle's keys have been replaced: use the current directory"
    elif installed.files[AUTHORITY] not in (bundle.files[AUTHORITY], *bundle.former_authorities):
        yield (
            f"this machine belongs to {installed.cluster}, but the bundle is from another run of "
            "`amqbroker cluster init` or `replace-keys`: use the original directory, or see "
            '"Replace all keys" in docs/RECOVERY.md, and "Uninstalling" in docs/MAINTENANCE.md'
        )
    elif bundle.node.name != installed.node.name:
        name = installed.node.name
        yield f"this machine is {name}, but the bundle is for {bundle.node.name}: use {name}.tgz"
    elif bundle.revision < installed.revision:
        yield OUTDATED.format("this machine")


def lineage_problems(bundle: Bundle, installed: Bundle, from_backup: bool = False) -> Iterator[str]:
    """Check that a bundle's directory has the installed bundle's changes, or its revocations."""
    if bundle.descends_from(installed.revision):
        return
    if not from_backup:
        yield OUTDATED_COPY
    current = installed.operators()
    for name, pem in bundle.operators().items():
        is_superseded = certificates.validity(pem) < certificates.validity(current.get(name, pem))
        if is_superseded or name in installed.revoked_operators:
            yield (
                f"the bundle would readmit a revoked certificate of {name}: run "
                f"`amqbroker cluster revoke-operator {bundle.cluster} {name}`"
            )


def clock_problems(bundle: Bundle) -> Iterator[str]:
    start, end = certificates.validity(bundle.files[NODE_PAIR])
    if not start <= (now := datetime.now(UTC)) <= end:
        yield (
            f"the bundle's certificate is valid from {start:%Y-%m-%d} to {end:%Y-%m-%d}, but today "
            f"is {now:%Y-%m-%d}: correct the clock, or run `amqbroker cluster renew`"
        )


def address_problems(node: Node) -> Iterator[str]:
    """Check that the node's host is this machine."""
    addresses = _resolve(node.host)
    if not addresses:
        yield _unresolved(node)
    elif all(_bind_error(each, 0) for each in addresses):
        yield (
            f"the bundle is for {node.host} ({', '.join(addresses)}), which is not this machine "
            f"({socket.gethostname()}): use this machine's bundle, or pass --behind-nat if that "
            "address is forwarded to this machine"
        )


def port_problems(listeners: list[Listener]) -> Iterator[str]:
    for each in listeners:
        error, port = _bind_error(each.host, each.port), each.port
        if error == errno.EADDRINUSE:
            yield f"port {port} is in use: stop the program that `ss -ltnp sport :{port}` shows"
        elif error == errno.EADDRNOTAVAIL:
            yield f"the broker cannot listen on {each}: this machine has no such address"


def access_problems(*programs: Path) -> Iterator[str]:
    """Check that the services can reach these files."""
    for path in (*programs, *(each.resolve() for each in programs)):
        for parent in path.parents:
            if parent in _HIDDEN or not parent.stat().st_mode & stat.S_IXOTH:
                yield (
                    f"the services cannot read {parent}, which contains {path}: install that "
                    "software under /opt or /usr, readable by all users (see docs/PRODUCTION.md)"
                )
                return


def data_problems(bundle: Bundle, directory: Path) -> Iterator[str]:
    """Check the data directory before a machine's first installation."""
    has_data = not is_empty(directory)
    if bundle.expects_data() and not has_data:
        yield (
            f"{bundle.cluster} starts with the data of {bundle.founder}, but {directory} is empty: "
            "put that broker's configuration, with its data_dir, in /etc/amqbroker/amqbroker.yaml. "
            "If the data is lost or was never there, run `amqbroker cluster replace`"
        )
    # A member's directory is left to the broker, which knows the cluster that it belongs to.
    is_single = has_data and not presence.exists(directory / ID_FILE_NAME)
    if is_single and bundle.peers and not (bundle.expects_data() or bundle.node.is_replacement):
        yield (
            f"{directory} holds a backup or the data of a single broker: move it away. Restore a "
            "backup after the installation. Keep a single broker's data by running "
            "`amqbroker cluster init --existing` with this machine as the first host"
        )


def warnings(bundle: Bundle) -> Iterator[str]:
    """Yield problems that do not stop an installation. Other machines may not exist yet."""
    if reason := not_compiled_warning():
        yield f"this broker is {reason}"
    for peer in bundle.peers:
        addresses = _resolve(peer.host)
        if not addresses:
            yield _unresolved(peer)
        elif ip_address(addresses[0]).is_loopback:
            yield f"{peer.host} resolves to this machine ({addresses[0]}): correct /etc/hosts"


def _unresolved(node: Node) -> str:
    return f"the name {node.host} has no IPv4 address: add it to DNS or to /etc/hosts"


def _resolve(host: str) -> list[str]:
    with suppress(OSError):
        return sorted({str(each[4][0]) for each in socket.getaddrinfo(host, 0, family_of(host))})
    return []


def family_of(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def _bind_error(address: str, port: int) -> int | None:
    try:
        socket.create_server((address, port), family=family_of(address)).close()
    except OSError as error:
        return error.errno
    return None
