"""Runs a broker as a cluster node, tying together its peers, its coordinator and its commands.

At start-up the node reads its id from the data directory (identity.py) and binds the cluster port.
It then reads the register (coordination.py), connects to the other nodes (peers.py) and receives
the cluster's definitions. Only then does it accept clients. The node that founds a cluster supplies
the initial definitions.
"""

import logging
import socket
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Final, final

import anyio

from amqbroker import presence
from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.join import Identity, new_incarnation
from amqbroker.cluster.membership.coordinator import Coordinator, CoordinatorError
from amqbroker.cluster.membership.register import Member, Register
from amqbroker.commands.dispatch import CommandDispatcher
from amqbroker.commands.encryption_watch import EncryptionWatch
from amqbroker.commands.handlers.cluster import ClusterCommands
from amqbroker.commands.registry import (
    Commands,
)
from amqbroker.config import Cluster, Config
from amqbroker.config.clusters import advertised_address
from amqbroker.core.events.audit import node_event
from amqbroker.lifecycle.file_definitions import FileDefinitions
from amqbroker.server import installation
from amqbroker.server.cluster import namespaces
from amqbroker.server.cluster.coordination import Coordination
from amqbroker.server.cluster.credentials import (
    PeerCredentials,
    certificate_problem,
    load_credentials,
)
from amqbroker.server.cluster.ensemble import EnsembleWatch
from amqbroker.server.cluster.identity import node_id
from amqbroker.server.cluster.peers import Peers
from amqbroker.server.cluster.reachability import Reachability, find_duplicate
from amqbroker.server.definitions_file import check_file, import_file
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.ipv6 import has_ipv6
from amqbroker.server.sockets.listeners import StartConfigError, StartError, socket_error_reason
from amqbroker.server.tls.certificates import TlsError
from amqbroker.store.io.files import DataDirectory

logger = logging.getLogger("amqbroker.cluster")


# From high to low bits, a connection id holds the node number, the low 12 bits of the number of
# this run's first journal file, and a counter.
NODE_NUMBER_SHIFT: Final = 44
RUN_SHIFT: Final = 32
RUN_MASK: Final = 0xFFF
# A starting node waits this long for its file's edits to be applied, before it accepts clients.
FILE_EDITS_WAIT_S: Final = 5.0


def first_connection_id(node_number: int, first_file_number: int) -> int:
    """Return the id of a node's first connection in this run."""
    return (node_number << NODE_NUMBER_SHIFT | (first_file_number & RUN_MASK) << RUN_SHIFT) + 1


class Environment:
    """The source of a node's clocks, coordinator and peer connections. Tests use a subclass."""

    # The monotonic clock of a single broker, in seconds.
    clock: Callable[[], float] = staticmethod(time.monotonic)
    # The wall clock, in seconds since the epoch.
    wall_time: Callable[[], float] = staticmethod(time.time)

    def on_start(self, runner: Runner, commands: Commands) -> None:
        """Do nothing. Tests override this hook to access the broker before it starts serving."""

    def coordinator(self, cluster: Cluster, peers: Peers) -> Coordinator:
        """Create the coordinator that stores the cluster's register."""
        # Imported lazily, because a standalone node does not need the ZooKeeper client.
        from amqbroker.server.cluster.zookeeper import ZooKeeper, settings_of

        return ZooKeeper(settings_of(cluster, peers.access), peers.resolver)

    def peers(self, runner: Runner, access: PeerCredentials) -> Peers:
        """Create the manager of the connections to other nodes."""
        return Peers(runner, access)


@final
class LocalNode:
    """The identity, credentials and bound port with which a node joins its cluster."""

    def __init__(self, config: Config, data_dir: Path, directory: DataDirectory) -> None:
        """Check the cluster settings and bind the port. Raises StartError or DiskError."""
        cluster = config.cluster
        if problem := namespaces.pod_problem():
            raise StartConfigError(problem)
        try:
            self.access = load_credentials(cluster)
        except TlsError as error:
            raise StartConfigError(str(error)) from None
        if config.definitions.file:
            problems, _ = check_file(config)
            if problems:
                raise StartConfigError("\n".join(problems))
        own_id = node_id(data_dir, directory.recovered)
        self.bound_socket = _bind(cluster)
        address = advertised_address(cluster, self.bound_socket.getsockname()[1])
        member = Member(own_id, cluster.node, address, 0)
        self.identity = Identity(member, new_incarnation(SystemRandom()))
        self.first_file_number = directory.first_file_number


def _bind(cluster: Cluster) -> socket.socket:
    """Bind the cluster port without listening on it yet."""
    host, port = cluster.bind.host, cluster.bind.port
    if host == "::" and not has_ipv6():
        host = "0.0.0.0"
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        bound = socket.socket(family, kind, protocol)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if host == "::":
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        bound.bind(address)
    except OSError as error:
        reason = socket_error_reason(error)
        raise StartError(
            f"cannot listen for other nodes on {cluster.bind} (cluster.bind): {reason}"
        ) from None
    return bound


@final
class ClusterService:
    """Joins the cluster and keeps the node connected to its peers and the coordinator."""

    def __init__(
        self,
        runner: Runner,
        commands: Commands,
        config: Config,
        local_node: LocalNode,
        environment: Environment,
    ) -> None:
        cluster, components = runner.node.cluster, runner.node.broker.cluster
        assert cluster is not None
        assert isinstance(components, ClusterComponents)
        self._runner = runner
        self._config = config
        self._local_node = local_node
        self._environment = environment
        self._cluster = cluster
        self._peers = environment.peers(runner, local_node.access)
        self._coordination = Coordination(
            runner,
            cluster,
            environment.coordinator(config.cluster, self._peers),
            config.cluster.name,
            self.apply_register,
            partial(find_duplicate, self._peers),
            self._check_first_join,
        )
        self.reachability = Reachability(self._peers, self._coordination)
        self._ensemble = EnsembleWatch(self._coordination)
        runner.node.broker.alarms.checks += [
            self._ensemble.conditions,
            self.reachability.conditions,
        ]
        self._dispatcher = CommandDispatcher(runner, commands, components)
        is_encrypted = runner.node.broker.journal.format.keyring is not None
        self._encryption = EncryptionWatch(cluster.nodes, commands, is_encrypted=is_encrypted)
        ClusterCommands(
            runner,
            commands,
            cluster,
            components,
            self._coordination,
            self._encryption,
            self.reachability,
            self._ensemble,
        )
        self.file_definitions = FileDefinitions(runner, commands, cluster.election)
        self._joined = anyio.Event()
        self.cancel_scope = anyio.CancelScope()  # Cancelling it ends `run`.
        # A copy that is cheap enough to read in every turn.
        self._has_joined = False
        self._components = components
        self._join_refusal = ""
        self._logged_members = ""
        runner.after_turn_callback = self._on_turn_end

    async def run(self) -> None:
        """Accept peers, synchronize the register and watch the other nodes until cancelled."""
        try:
            self._peers.listen(self._local_node.bound_socket)
            async with anyio.create_task_group() as tasks:
                self.cancel_scope = tasks.cancel_scope
                tasks.start_soon(self._encryption.run)
                tasks.start_soon(self.reachability.run)
                tasks.start_soon(self._ensemble.run)
                tasks.start_soon(self._follow_file)
                await self._coordination.run()
        finally:
            self._runner.after_turn_callback = None
            self._peers.close()

    async def _check_first_join(self, register: Register | None) -> None:
        """Raise CoordinatorError if this empty node must not join, or create, the cluster."""
        data = Path(self._config.data_dir)
        if register is None and presence.exists(data / installation.REJOIN_FILE):
            raise CoordinatorError(
                "this node has started with a blank disk, and ZooKeeper has no cluster to rejoin: "
                "start a node that has the data, or see `amqbroker restore`. To create a new, "
                f"empty cluster instead, delete {data / installation.REJOIN_FILE}"
            )
        is_plain = self._runner.node.broker.journal.format.keyring is None
        if register and is_plain and presence.exists(data / installation.CHECK_ENCRYPTION_FILE):
            from amqbroker.lifecycle.plaintext_join import require_plaintext_cluster

            await require_plaintext_cluster(self._config, register)

    async def _follow_file(self) -> None:
        await self._joined.wait()
        if not self._join_refusal:
            await self.file_definitions.run()

    def reload_refusal(self, access: PeerCredentials) -> str:
        """Return the problem if `access` would replace a usable certificate with a useless one."""
        return "" if certificate_problem(self._peers.access) else certificate_problem(access)

    async def check_connections(self) -> list[str]:
        """Return a warning for each reason why a new connection to a peer or ZooKeeper fails."""
        await self.reachability.check_credentials()
        return self.reachability.credential_warnings() + await self._coordination.check_switch()

    @property
    def access(self) -> PeerCredentials:
        """The credentials for new connections."""
        return self._peers.access

    def reconfigure(self, cluster: Cluster, access: PeerCredentials) -> None:
        """Use reloaded settings for new connections."""
        old, new = self.access.zookeeper, access.zookeeper
        is_unchanged = cluster.zookeeper == self._runner.node.broker.config.cluster.zookeeper
        if is_unchanged and (old and old.files) == (new and new.files):
            self._peers.access = access._replace(zookeeper=old)
        else:
            self._peers.access = access
            self._coordination.switch_to(self._environment.coordinator(cluster, self._peers))

    async def join(self, stop: anyio.Event) -> bool:
        """Wait until the node can serve clients. Return False if `stop` is set first.

        Raises StartError if the node cannot join the cluster.
        """
        async with anyio.create_task_group() as tasks:

            async def wait_for_stop() -> None:
                await stop.wait()
                tasks.cancel_scope.cancel()

            tasks.start_soon(wait_for_stop)
            await self._joined.wait()
            with anyio.move_on_after(0 if self._join_refusal else FILE_EDITS_WAIT_S):
                await self.file_definitions.first_attempt.wait()
            tasks.cancel_scope.cancel()
        if self._coordination.is_superseded:
            installation.begin_again(Path(self._config.data_dir))
            raise installation.SupersededError
        if self._join_refusal:
            raise StartError(self._join_refusal)
        if self._joined.is_set():
            installation.note_join(Path(self._config.data_dir))
        return not stop.is_set()

    def apply_register(self, register: Register, now: float) -> None:
        """Apply a register that was read from the coordinator, and log membership changes."""
        cluster = self._cluster
        cluster.on_register_read(register, now)
        if cluster.has_founded_cluster:
            cluster.has_founded_cluster = False
            if self._config.definitions.file:
                # Import the definitions in the same journal batch that creates the cluster, so that
                # a crash cannot leave a cluster without them.
                import_file(self._runner.node.broker, self._config.definitions.file)
        register = cluster.election.register or register
        names = sorted(member.name for member in register.members.values())
        summary = (
            f"{', '.join(names)}; the controller is {register.members[register.controller].name}"
        )
        if summary != self._logged_members:
            self._logged_members = summary
            logger.info("nodes of the cluster: %s", summary)
            if register.controller == cluster.nodes.own_id:
                self._record("members_changed", {"text": f"running nodes: {summary}"})

    def _record(self, action: str, details: dict[str, object]) -> None:
        self._runner.node.broker.events.record(node_event(action, details))

    def _on_turn_end(self) -> None:
        if self._has_joined and not (self._runner.refuses_clients or self._components.has_news()):
            self._peers.flush()
            return
        self._dispatcher.flush()
        self._peers.flush()
        self._coordination.wake_if_needed()
        self._has_joined = self._joined.is_set()
        if self._has_joined:
            self._check_isolation()
            return
        self._join_refusal = self._cluster.refusal_reason or self._coordination.join_error
        if self._join_refusal:
            self._joined.set()
        elif self._cluster.nodes.is_ready and self._cluster.election.is_member():
            number, run = (
                self._cluster.election.own_member.number,
                self._local_node.first_file_number,
            )
            self._runner.set_next_connection_id(first_connection_id(number, run))
            self._joined.set()

    def _check_isolation(self) -> None:
        """Close and refuse client connections while this node is cut off from the cluster.

        The clients then fail over to other nodes.
        """
        runner = self._runner
        if self._cluster.refusal_reason and self._cluster.refusal_reason != self._join_refusal:
            self._join_refusal = self._cluster.refusal_reason
            logger.error("the other nodes of the cluster refuse this node: %s", self._join_refusal)
        must_close = self._cluster.election.must_close_clients(runner.now)
        if must_close == runner.refuses_clients:
            return
        runner.refuses_clients = must_close
        self._record("node_cut_off" if must_close else "node_rejoined", {})
        if must_close:
            logger.error(
                "this node is cut off from the cluster and refuses clients until it rejoins: "
                "`amqbroker ctl cluster_status` shows why it cannot reach the others or ZooKeeper"
            )
            runner.node.shut_down("cut off from the cluster", runner.now, is_stopping=False)
            runner.end_turn()
        else:
            logger.info("this node has rejoined the cluster and accepts clients again")
