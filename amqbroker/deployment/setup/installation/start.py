"""Starts or reloads a node's services, and waits until it is ready or needs another machine."""

import pwd
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, final

import click

from amqbroker import presence
from amqbroker.commands.registry import BAD_DATA
from amqbroker.config import Tls
from amqbroker.console.client import RESPONSE_TIMEOUT_S, BrokerError, ControlClient, request_in
from amqbroker.deployment.setup.files import SetupError
from amqbroker.deployment.setup.generation.node_files import (
    AUTHORITY,
    BROKER_CONFIG,
    NODE_PAIR,
    SYSTEM,
)
from amqbroker.deployment.setup.installation import encryption, peers, services
from amqbroker.deployment.setup.installation.changes import Changes
from amqbroker.deployment.setup.installation.running_broker import RunningBroker
from amqbroker.deployment.setup.installation.sandbox import Sandbox
from amqbroker.deployment.setup.installation.services import BROKER, USER, ZOOKEEPER, run
from amqbroker.deployment.setup.zookeeper import password as zookeeper_password
from amqbroker.management.errors import REFUSED
from amqbroker.server.tls.certificates import make_client_context
from amqbroker.store.io.files import lock_holder

_POLL_S: Final = 0.5
# A broker names this setting while it waits for another node to create the cluster.
_FOUNDER: Final = "cluster.founder"
# Exists from a change of ZooKeeper's files until its restart, because ZooKeeper cannot reload them.
RESTART_MARKER: Final = SYSTEM.config / ".restart-zookeeper"
FORMER_LOGINS: Final = SYSTEM.config / ".former-zookeeper-logins"


class NotReadyError(SetupError):
    """The broker does not work, which may be due to its settings."""


class ReloadError(NotReadyError):
    """The running broker has not taken over any of the new files."""


@final
class Start:
    def __init__(
        self,
        changes: Changes,
        broker: RunningBroker,
        timeout_s: float,
        *,
        was_ready: bool = False,
        rejects_alarm: bool = False,
    ) -> None:
        self._broker = broker
        self._was_ready = was_ready
        self._rejects_alarm = rejects_alarm
        # The changed settings that wait for a restart.
        self.postponed: tuple[str, ...] = ()
        self._changes = changes
        self._bundle = changes.bundle
        self._node = changes.bundle.node
        self._layout = changes.layout
        self._timeout_s = timeout_s
        self._is_first_bundle = changes.record is None
        installed = changes.record.bundle if changes.record else changes.bundle
        self._is_update = installed.revision != changes.bundle.revision

    def run(self, pending: list[str], *, may_restart: bool) -> None:
        """Start the node. It cannot talk to the `pending` ones until they have their bundles."""
        run("systemctl", "daemon-reload")
        run("systemctl", "enable", *self._changes.units)
        if not lock_holder(self._layout.data):
            # A pending automatic restart would pass for a failure of the new settings.
            run("systemctl", "stop", BROKER)
        if encryption.needs_conversion(self._changes):
            click.echo("Encrypting the data.")
            config = str(self._layout.config / BROKER_CONFIG)
            convert = (*services.PROGRAM, "journal", "convert", "--in-place", "--config", config)
            # The data must not need a key that only a process outside the unit can get.
            if problems := Sandbox(self._changes, pwd.getpwnam(USER)).problems(*convert):
                raise NotReadyError(*problems)
        was_running = lock_holder(self._layout.data)
        has_quorum = not self._node.server_id or self._start_zookeeper()
        try:
            if was_running:
                self._reload(has_quorum, may_restart)
        finally:
            run("systemctl", "start", "--no-block", BROKER)
        if presence.exists(FORMER_LOGINS) and not self._awaited_servers():
            cluster = self._changes.config.cluster
            self._wait(BROKER, lambda: zookeeper_password.transfer(FORMER_LOGINS, cluster))
        self._wait_for_answer()
        absent = pending or (self._awaited_servers() if self._health() else [])
        self._check_firewall(needs_others=bool(absent))
        if not absent:
            self._wait(BROKER, lambda: "" if _FOUNDER in (why := self._obstacles()) else why)
            if _FOUNDER not in self._obstacles():
                if self._node.server_id and not self._is_update:
                    self._wait(ZOOKEEPER, self._inbound_obstacles)
                elif self._node.server_id and (obstacles := self._inbound_obstacles()):
                    click.echo(f"warning: {obstacles}", err=True)
                self._check_alarm()
                alarm = self._broker.ask("status").get("alarm")
                state = f"running, but publishers are blocked: {alarm}" if alarm else "ready"
                click.echo(f"{self._node.name} is {state}.")
                return
            absent = [f"{self._bundle.founder}, whose data the cluster starts with"]
        click.echo(f"{self._node.name} is installed, and starts serving when it reaches")
        click.echo("\n".join(f"  {each}" for each in absent))
        click.echo("Install the other machines. If you already have, check the firewall.")

    def _check_alarm(self) -> None:
        if self._rejects_alarm and (advice := self._broker.ask("status").get("alarm_advice")):
            raise NotReadyError(
                f"the new settings raise an alarm, which blocks all publishers. {advice}"
            )

    def _check_firewall(self, *, needs_others: bool) -> None:
        """Fail if a machine blocks some of its ports, or if no machine can be reached."""
        blocking, unreachable = peers.probe_firewalls(self._bundle.peers)
        is_alone = needs_others and len(unreachable) == len(self._bundle.peers)
        is_alone &= self._is_update or not self._bundle.may_be_first()
        if is_alone or (blocking and (needs_others or self._is_first_bundle)):
            advice = "open these ports, or start those machines, and repeat this command"
            raise SetupError(*blocking, *unreachable, f"the node keeps trying: {advice}")
        for line in blocking + unreachable:
            click.echo(f"warning: {line}", err=True)

    def _inbound_obstacles(self) -> str:
        """Name the nodes that cannot reach this machine's ZooKeeper, or return "".

        Behind a firewall, a machine joins through its own connections, but its vote is lost.
        """
        address, reasons = self._node.address(self._node.ports.zookeeper), []
        for peer in self._bundle.peers:
            with (
                suppress(OSError, ValueError),
                ControlClient(self._layout.data, RESPONSE_TIMEOUT_S, peer.name) as client,
            ):
                # This command makes the node survey the servers again.
                client.ask("list_zookeeper_warnings", {})
                status: Any = client.ask("cluster_status", {}).get("result", {})
                reasons += [
                    f"{peer.name} cannot use ZooKeeper on {address} ({server['error']})"
                    for server in status.get("zookeeper", ())
                    if server["address"] == address and server["error"]
                ]
        return "; ".join([*reasons, "check this machine's firewall"]) if reasons else ""

    def _start_zookeeper(self) -> bool:
        """Start or restart the server, and return whether it has joined a quorum."""
        run("systemctl", "restart" if presence.exists(RESTART_MARKER) else "start", ZOOKEEPER)
        RESTART_MARKER.unlink(missing_ok=True)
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

    def _reload(self, has_quorum: bool, may_restart: bool) -> None:
        try:
            self._wait_for_answer()
        except NotReadyError as error:
            # This process has not read the new settings, which may be its repair.
            raise SetupError(*error.args) from None
        try:
            result: dict[str, Any] = request_in(self._layout.data, "reload")
        except BrokerError as error:
            kind = ReloadError if error.code in (BAD_DATA, REFUSED) else NotReadyError
            raise kind(*error.plain_explanation.splitlines()) from None
        self._check_alarm()
        restart, warnings = result["needs_restart"], result.get("warnings")
        restart += [BROKER] if self._broker.has_old_unit() else []
        if "cluster.name" in restart:
            if not has_quorum:
                raise SetupError(
                    f"{self._node.name} keeps serving as a single broker, because a cluster could "
                    "not start yet: install the other machines, and then repeat this command"
                )
            click.echo("Restarting the broker as a cluster node.")
            run("systemctl", "stop", BROKER)
        elif restart and may_restart:
            click.echo("Restarting the broker.")
            self._broker.stop()
        elif restart:
            self.postponed = tuple(restart)
            click.echo(f"Repeat this command with --restart to apply: {', '.join(restart)}")
        for warning in warnings or ():
            click.echo(f"warning: {warning}", err=True)

    def _health(self) -> str | None:
        """Return why the broker is not ready, "" if it is, or None if it does not answer."""
        try:
            result = request_in(self._layout.data, "health")
        except BrokerError:
            return None
        return "" if result["ready"] else str(result["reason"])

    def _connect(self, host: str, port: int) -> ssl.SSLSocket:
        pair, authority = (str(self._layout.config / name) for name in (NODE_PAIR, AUTHORITY))
        context = make_client_context(Tls(certificate=pair, ca_certificates=authority))
        return peers.connect(host, port, context)

    def _server_status(self) -> bytes:
        """Return this machine's ZooKeeper's answer to `srvr`, which is empty if it is down."""
        answer = b""
        with suppress(OSError), self._connect("127.0.0.1", self._node.ports.zookeeper) as tls:
            tls.sendall(b"srvr")
            while chunk := tls.recv(4096):
                answer += chunk
        return answer

    def _awaited_servers(self) -> list[str]:
        """Describe the absent ZooKeeper servers, if they are a majority."""
        absent = []
        for peer in (each for each in self._bundle.peers if each.server_id):
            try:
                self._connect(peer.host, peer.ports.zookeeper).close()
            except OSError as error:
                cause = getattr(error, "verify_message", error.strerror or str(error)).lower()
                absent.append(f"ZooKeeper on {peer.address(peer.ports.zookeeper)} ({cause})")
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
        deadline, printed = time.monotonic() + self._timeout_s, ""
        advice = f"see `journalctl -u {unit}`, and repeat this command"
        while reason := find_reason():
            if not services.is_running(unit):
                kind = NotReadyError if unit == BROKER else SetupError
                raise kind(f"{unit} has failed: {advice}")
            if time.monotonic() > deadline:
                # A node that has joined needs only time, and another restart would set it back.
                if unit == BROKER and self._was_ready and not self._broker.is_member():
                    raise NotReadyError(f"timed out: {reason}", f"raise --timeout, or {advice}")
                raise SetupError(f"timed out: {reason}", f"the node keeps trying: {advice}")
            if reason != printed:
                click.echo(f"Waiting: {reason}")
                printed = reason
            time.sleep(_POLL_S)
