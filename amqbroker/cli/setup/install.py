"""Installs a bundle on this machine. Every step can be repeated after an interruption."""

from __future__ import annotations

import os
import pwd
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, final

import click

from amqbroker.cli.client import BrokerError, request_in
from amqbroker.cli.setup import checks, services, zookeeper
from amqbroker.cli.setup.bundle import Bundle
from amqbroker.cli.setup.changes import Changes
from amqbroker.cli.setup.files import SetupError, write_file
from amqbroker.cli.setup.node_files import AUTHORITY, NODE_PAIR, SYSTEM, ZOOKEEPER_CONFIG
from amqbroker.cli.setup.services import BROKER, USER, ZOOKEEPER, run
from amqbroker.config import Tls
from amqbroker.server.tls.certificates import make_client_context
from amqbroker.store.io.files import lock_holder

_POLL_S: Final = 0.5
# Java's first TLS handshake is slow.
_STATUS_TIMEOUT_S: Final = 15.0
# A broker names this setting while it waits for another node to create the cluster.
_FOUNDER: Final = "cluster.founder"
# Exists from a change of ZooKeeper's files until its restart, because ZooKeeper cannot reload them.
_RESTART_MARKER: Final = SYSTEM.config / ".restart-zookeeper"
_ZOOKEEPER_FILES: Final = (
    *(SYSTEM.config / name for name in (ZOOKEEPER_CONFIG, NODE_PAIR, AUTHORITY)),
    services.UNIT_DIRECTORY / ZOOKEEPER,
)


class Options(NamedTuple):
    dry_run: bool
    replace_edited: bool
    behind_nat: bool
    force_vote: bool
    from_backup: bool
    timeout: float


@final
class Installation:
    def __init__(self, bundle: Bundle, options: Options) -> None:
        self._bundle = bundle
        self._node = bundle.node
        self._options = options
        self._changes = Changes(bundle, SYSTEM, services.UNIT_DIRECTORY)
        self._layout = self._changes.layout
        self._installed = self._changes.record.bundle if self._changes.record else None
        self._had_server = bool(self._installed and self._installed.node.server_id)
        self._was_running = bool(self._layout.data.is_dir() and lock_holder(self._layout.data))

    def run(self) -> None:
        for warning in checks.warnings(self._bundle):
            click.echo(f"warning: {warning}", err=True)
        if problems := list(self._problems()):
            raise SetupError(*problems, "nothing was changed")
        self._describe()
        if self._options.dry_run:
            click.echo("This was a dry run: the machine is suitable, and nothing was changed.")
            return
        self._write()
        if services.has_systemd():
            self._start()
            return
        click.echo("systemd is not running. Start or restart these commands with your supervisor:")
        for unit in self._changes.units:
            click.echo(f"  runuser -u {USER} -- {services.command_line(unit, self._layout)}")

    def _problems(self) -> Iterator[str]:
        bundle, installed, data = self._bundle, self._installed, self._layout.data
        yield from checks.access_problems(Path(sys.executable), Path(__file__))
        yield from checks.clock_problems(bundle)
        if not (self._options.behind_nat or (installed and installed.node.host == self._node.host)):
            yield from checks.address_problems(self._node)
        if installed is None or installed.revision != bundle.revision:
            yield from checks.peer_problems(bundle)
        if installed is None:
            yield from checks.data_problems(bundle, data)
        elif not self._options.from_backup:
            yield from checks.lineage_problems(bundle, installed)
        user = _service_user()
        if not checks.is_empty(data) and not (user and data.stat().st_uid == user.pw_uid):
            create = "" if user else f"useradd --system --user-group {USER} && "
            yield f"{data} belongs to another user: run `{create}chown -R {USER}: {data}`"
        if self._was_running and services.has_systemd() and not services.is_running(BROKER):
            yield f"a broker outside {BROKER} uses {data}: stop process {lock_holder(data)}"
        yield from checks.port_problems(self._node, self._new_ports())
        if self._node.server_id:
            try:
                yield from checks.access_problems(*zookeeper.find_software())
            except SetupError as error:
                yield from error.args
        for path in [] if self._options.replace_edited else self._changes.conflicts:
            yield (
                f"the bundle would overwrite your changes to {path}: pass --replace-edited, which "
                "keeps a copy of the file"
            )

    def _new_ports(self) -> list[int]:
        """Return the ports that the node needs and does not hold yet."""
        config, own = self._changes.config, self._node.ports
        ports: list[int] = []
        if not self._was_running:
            tls = (*config.tls_listeners, *config.management.tls_listeners)
            ports += [each.port for each in (*config.listeners, *tls, *config.control.listeners)]
        if self._bundle.peers and not self._was_running:
            ports.append(config.cluster.bind.port)
        if self._node.server_id and not (self._layout.zookeeper_data / "myid").exists():
            ports += [] if self._had_server else [own.zookeeper, own.quorum, own.election]
        return ports

    def _describe(self) -> None:
        changes = self._changes
        click.echo(f"Installing the node {self._node.name} of {self._bundle.cluster}:")
        steps = [] if _service_user() else [f"create the user {USER}"]
        steps += [f"write {path}" for path in changes.writes]
        steps += [f"delete {path}" for path in changes.removals]
        for line in [*(steps or ["all files are up to date"]), *changes.notes]:
            click.echo(f"  {line}")

    def _write(self) -> None:
        layout, node = self._layout, self._node
        if not _service_user():
            home = ("--home-dir", str(SYSTEM.data), "--shell", "/usr/sbin/nologin")
            run("useradd", "--system", "--user-group", *home, USER)
        user = pwd.getpwnam(USER)
        for directory in (layout.config, layout.config / "tls", layout.config / "operators"):
            _make_directory(directory, 0, user.pw_gid, 0o755)
        _make_directory(layout.data, user.pw_uid, user.pw_gid, 0o700)
        if not services.BACKUP_DIRECTORY.exists():
            _make_directory(services.BACKUP_DIRECTORY, user.pw_uid, user.pw_gid, 0o700)
        if node.server_id:
            data, force = layout.zookeeper_data, self._options.force_vote
            _make_directory(data, user.pw_uid, user.pw_gid, 0o700)
            if force or any(path in self._changes.writes for path in _ZOOKEEPER_FILES):
                write_file(_RESTART_MARKER, "")
            is_new = not (self._had_server or node.is_replacement)
            zookeeper.prepare_directory(data, node.server_id, may_vote_empty=is_new or force)
        for copy in self._changes.apply(user.pw_gid):
            click.echo(f"  your version is now {copy}")

    def _start(self) -> None:
        run("systemctl", "daemon-reload")
        run("systemctl", "enable", *self._changes.units)
        has_quorum = not self._node.server_id or self._start_zookeeper()
        if self._was_running:
            self._reload(has_quorum)
        run("systemctl", "start", "--no-block", BROKER)
        self._wait_for_answer()
        absent = self._awaited_servers() if self._health() else []
        if not absent:
            self._wait(BROKER, lambda: "" if _FOUNDER in (why := self._obstacles()) else why)
            if _FOUNDER not in self._obstacles():
                click.echo(f"{self._node.name} is ready.")
                return
            absent = [f"{self._bundle.founder}, whose data the cluster starts with"]
        click.echo(f"{self._node.name} is installed, and starts serving when it reaches")
        click.echo("\n".join(f"  {each}" for each in absent))
        click.echo("Install the other machines. If you already have, check the firewall.")

    def _start_zookeeper(self) -> bool:
        """Start or restart the server, and return whether it has joined a quorum."""
        run("systemctl", "restart" if _RESTART_MARKER.exists() else "start", ZOOKEEPER)
        _RESTART_MARKER.unlink(missing_ok=True)
        self._wait(ZOOKEEPER, lambda: "" if self._server_status() else "ZooKeeper is starting")
        if self._awaited_servers():
            return False
        reason = "ZooKeeper has not joined the other servers on ports 2888 and 3888"
        if self._node.is_replacement:
            reason += "; both must run and know this host (if one is lost too, see --force-vote)"
        # The broker must also run if this wait fails, so that the node recovers by itself.
        run("systemctl", "start", "--no-block", BROKER)
        self._wait(ZOOKEEPER, lambda: "" if b"Mode:" in self._server_status() else reason)
        return True

    def _reload(self, has_quorum: bool) -> None:
        self._wait_for_answer()
        result = request_in(self._layout.data, "reload")
        restart, warnings = result.get("needs_restart"), result.get("warnings")
        if isinstance(restart, list) and "cluster.name" in restart:
            if not has_quorum:
                raise SetupError(
                    f"{self._node.name} keeps serving as a single broker, because a cluster could "
                    "not start yet: install the other machines, and then repeat this command"
                )
            click.echo("Restarting the broker as a cluster node.")
            run("systemctl", "stop", BROKER)
        elif isinstance(restart, list) and restart:
            click.echo(f"Run `systemctl restart amqbroker` to apply: {', '.join(restart)}")
        for warning in warnings if isinstance(warnings, list) else ():
            click.echo(f"warning: {warning}", err=True)

    def _health(self) -> str | None:
        """Return why the broker is not ready, "" if it is, or None if it does not answer."""
        try:
            result = request_in(self._layout.data, "health")
        except BrokerError:
            return None
        return "" if result["ready"] else str(result["reason"])

    def _server_status(self) -> bytes:
        """Return this machine's ZooKeeper's answer to `srvr`, which is empty if it is down."""
        pair, authority = (str(self._layout.config / name) for name in (NODE_PAIR, AUTHORITY))
        context = make_client_context(Tls(certificate=pair, ca_certificates=authority))
        address, answer = ("127.0.0.1", self._node.ports.zookeeper), b""
        with (
            suppress(OSError),
            context.wrap_socket(socket.create_connection(address, _STATUS_TIMEOUT_S)) as tls,
        ):
            tls.sendall(b"srvr")
            while chunk := tls.recv(4096):
                answer += chunk
        return answer

    def _awaited_servers(self) -> list[str]:
        """Describe the absent ZooKeeper servers, if they are a majority."""
        absent = [
            f"ZooKeeper on {peer.address(peer.ports.zookeeper)} ({error})"
            for peer in self._bundle.peers
            if peer.server_id
            and (error := checks.connection_error(peer.host, peer.ports.zookeeper))
        ]
        return absent if len(absent) > 1 else []

    def _obstacles(self) -> str:
        """Return why the broker is not ready, with the causes that it knows, or "" if it is."""
        reason = self._health()
        reasons = ["the broker does not answer" if reason is None else reason]
        if reason and self._bundle.peers:
            with suppress(BrokerError):
                status: dict[str, Any] = request_in(self._layout.data, "cluster_status")
                reasons += [status["coordinator_error"], status["waiting"]]
                for member in status["members"]:
                    if error := member["connection_error"]:
                        reasons.append(f"{member['address']}: {error}")
        return "; ".join(filter(None, reasons))

    def _wait_for_answer(self) -> None:
        self._wait(BROKER, lambda: "the broker is starting" if self._health() is None else "")

    def _wait(self, unit: str, find_reason: Callable[[], str]) -> None:
        """Print each new reason to wait, until there is none."""
        deadline, printed = time.monotonic() + self._options.timeout, ""
        advice = f"see `journalctl -u {unit}`, and repeat this command"
        while reason := find_reason():
            if not services.is_running(unit):
                raise SetupError(f"{unit} has failed: {advice}")
            if time.monotonic() > deadline:
                raise SetupError(f"timed out: {reason}", f"the node keeps trying: {advice}")
            if reason != printed:
                click.echo(f"Waiting: {reason}")
                printed = reason
            time.sleep(_POLL_S)


def _service_user() -> pwd.struct_passwd | None:
    with suppress(KeyError):
        return pwd.getpwnam(USER)
    return None


def _make_directory(path: Path, user: int, group: int, mode: int) -> None:
    """Create a directory, or take over an empty one, such as a mount point."""
    if checks.is_empty(path):
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, user, group)
        path.chmod(mode)
