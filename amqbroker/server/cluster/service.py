"""A broker as one node of a cluster: what is around it besides its clients and its disk.

A start: the data folder says which node this is (identity.py) and the port for nodes is taken; then
the node reads the register (coordination.py), meets the others (peers.py) and gets the definitions
that hold. Clients come in when it has them. The first node of all brings its own.
"""

from __future__ import annotations

import logging
import socket
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, TypeVar, final

import anyio

from amqbroker.admin.commands.cluster import ClusterCommands
from amqbroker.admin.dispatch import CommandDispatcher
from amqbroker.admin.registry import (
    Commands,
)
from amqbroker.cluster.gateway import ClusterGateway
from amqbroker.cluster.join import Identity
from amqbroker.cluster.membership.coordinator import Coordinator
from amqbroker.cluster.membership.register import Member, Register
from amqbroker.config import Cluster, Config, NodeTls, Tls
from amqbroker.config.clusters import address_of
from amqbroker.core.apply_config import differences
from amqbroker.core.definitions import KeyReader
from amqbroker.server.cluster.coordination import Coordination
from amqbroker.server.cluster.identity import node_id
from amqbroker.server.cluster.peers import PeerAccess, Peers
from amqbroker.server.definitions_file import check_file, import_file
from amqbroker.server.listeners import ConfiguredError, StartError, reason_of
from amqbroker.server.runner import Runner
from amqbroker.server.tls import TlsError, make_client_context, make_node_contexts
from amqbroker.store.files import DataFolder

logger = logging.getLogger("amqbroker.cluster")

T = TypeVar("T")

# Connection ids: the node's number, the last bits of its life, and a number of its own.
NUMBER_BITS: Final = 44
LIFE_BITS: Final = 32
LIFE_MASK: Final = 0xFFF


class Environment:
    """The clock and the coordinator of a node. Brokers in tests have others."""

    # Seconds that only go forward, for a broker without a cluster.
    clock: Callable[[], float] = staticmethod(time.monotonic)

    def began(self, runner: Runner, commands: Commands) -> None:
        """The broker is there, and about to serve."""

    def wall(self) -> float:
        """The time of day."""
        return time.time()

    def coordinator(self, cluster: Cluster) -> Coordinator:
        """The coordinator that keeps the cluster's register."""
        # Imported when it is needed: a single node has no use for it.
        from amqbroker.cluster.membership.zookeeper import ZooKeeper, ZooKeeperAccess

        zookeeper = cluster.zookeeper
        return ZooKeeper(
            ZooKeeperAccess(
                ",".join(str(host) for host in zookeeper.hosts),
                f"/amqbroker/{cluster.name}",
                zookeeper.user,
                zookeeper.password,
                partial(make_client_context, _tls(zookeeper.tls))
                if zookeeper.tls.ca_certificates
                else None,
            )
        )

    def peers(self, runner: Runner, access: PeerAccess) -> Peers:
        """The sockets to other nodes."""
        return Peers(runner, access)


@final
class Place:
    """The properties of a node before it has heard of others: its disk, its life and its port."""

    def __init__(self, config: Config, data_dir: Path, folder: DataFolder) -> None:
        """Raises StartError or DiskError."""
        cluster = config.cluster
        self.access = _access(cluster)
        if config.definitions.file:
            problems, _ = check_file(config)
            if problems:
                raise ConfiguredError("\n".join(problems))
        is_damaged = bool(folder.recovered.problems)
        own_id = node_id(data_dir, is_damaged=is_damaged)
        self.bound = _bind(cluster)
        address = address_of(cluster, self.bound.getsockname()[1])
        self.identity = Identity(Member(own_id, cluster.node, address, 0), folder.began_file)


def _access(cluster: Cluster) -> PeerAccess:
    secret, tls = cluster.secret.encode(), cluster.tls
    if cluster.zookeeper.tls.ca_certificates:
        _checked("cluster.zookeeper.tls", make_client_context, cluster.zookeeper.tls)
    if not tls.certificate:
        return PeerAccess(cluster.name, secret)
    return PeerAccess(cluster.name, secret, *_checked("cluster.tls", make_node_contexts, tls))


def _checked(key: str, make: Callable[[Tls], T], tls: NodeTls) -> T:
    """Make a TLS context of these settings. Raises ConfiguredError."""
    try:
        return make(_tls(tls))
    except TlsError as error:
        text = "; ".join(f"{key}.{name}: {what}" for name, what in error.problems)
        raise ConfiguredError(text) from None


def _tls(tls: NodeTls) -> Tls:
    return Tls(
        certificate=tls.certificate,
        key=tls.key,
        key_password=tls.key_password,
        ca_certificates=tls.ca_certificates,
        client_certificates="required",
    )


def _bind(cluster: Cluster) -> socket.socket:
    """The port for other nodes, where nobody listens yet."""
    host, port = cluster.bind.host, cluster.bind.port
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        bound = socket.socket(family, kind, protocol)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind(address)
    except OSError as error:
        reason = reason_of(error).partition(":")[0]
        raise StartError(
            f"cannot listen for other nodes on {cluster.bind} (cluster.bind): {reason}"
        ) from None
    return bound


@final
class ClusterService:
    """One node's life among others."""

    def __init__(
        self, runner: Runner, commands: Commands, config: Config, place: Place, outside: Environment
    ) -> None:
        cluster, others = runner.node.cluster, runner.node.broker.others
        assert cluster is not None
        assert isinstance(others, ClusterGateway)
        self._runner = runner
        self._config = config
        self._place = place
        self._cluster = cluster
        self._peers = outside.peers(runner, place.access)
        self._coordination = Coordination(
            runner, cluster, outside.coordinator(config.cluster), config.cluster.name, self.read
        )
        self._everywhere = CommandDispatcher(runner, commands, others)
        ClusterCommands(runner, commands, cluster, others, self._coordination)
        self._joined = anyio.Event()
        self._refusal = ""
        self._shown = ""
        runner.after_turn = self._turn_ended

    async def run(self) -> None:
        """Live among them until cancelled."""
        try:
            await self._peers.listen(self._place.bound)
            await self._coordination.run()
        finally:
            self._runner.after_turn = None
            self._peers.close()

    async def join(self, stop: anyio.Event) -> bool:
        """Return once clients can be served; False if the broker is to stop before that. Raises
        StartError if this node cannot be in the cluster."""
        async with anyio.create_task_group() as tasks:

            async def wait_for_stop() -> None:
                await stop.wait()
                tasks.cancel_scope.cancel()

            tasks.start_soon(wait_for_stop)
            await self._joined.wait()
            tasks.cancel_scope.cancel()
        if self._refusal:
            raise StartError(self._refusal)
        return not stop.is_set()

    def read(self, register: Register, now: float) -> None:
        """The coordinator has this register."""
        cluster = self._cluster
        cluster.register_read(register, now)
        if cluster.has_founded:
            cluster.has_founded = False
            if self._config.definitions.file:
                # In the same batch of the journal: both are there after a crash, or neither.
                import_file(self._runner.node.broker, self._config.definitions.file)
        register = cluster.election.register or register
        others = sorted(member.name for member in register.members.values())
        shown = (
            f"{', '.join(others)}; the controller is {register.members[register.controller].name}"
        )
        if shown != self._shown:
            self._shown = shown
            logger.info("nodes of the cluster: %s", shown)

    def _turn_ended(self) -> None:
        self._everywhere.flush()
        self._peers.flush()
        self._coordination.look()
        if self._joined.is_set():
            self._look_after_clients()
            return
        self._refusal = self._cluster.refusal or self._coordination.objection
        if self._refusal:
            self._joined.set()
        elif self._cluster.nodes.is_ready and self._cluster.election.is_member():
            member, life = self._cluster.election.me, self._place.identity.life
            first = (member.number << NUMBER_BITS) | ((life & LIFE_MASK) << LIFE_BITS)
            self._runner.number_connections(first + 1)
            self._compare_configuration()
            self._joined.set()

    def _compare_configuration(self) -> None:
        """The cluster's users and virtual hosts hold, whatever this node's file says."""
        found = [KeyReader(key).name() for key, _ in differences(self._runner.node.broker)]
        if found:
            logger.warning(
                "the configuration file differs from the cluster in these users and virtual hosts: "
                "%s. Those of the cluster are used. `amqbroker ctl reload` applies the file",
                ", ".join(found),
            )

    def _look_after_clients(self) -> None:
        """A node that others had to leave behind sends its clients to them."""
        runner = self._runner
        if self._cluster.refusal and self._cluster.refusal != self._refusal:
            self._refusal = self._cluster.refusal
            logger.error("the other nodes of the cluster refuse this node: %s", self._refusal)
        must_close = self._cluster.election.must_close(runner.now)
        if must_close == runner.turns_away:
            return
        runner.turns_away = must_close
        if must_close:
            logger.error(
                "this node is cut off from the cluster, and sends its clients away until it is "
                "back: check the network to the other nodes and to ZooKeeper"
            )
            runner.node.shut_down("cut off from the cluster", runner.now)
            runner.end_turn()
        else:
            logger.info("this node is back in the cluster, and serves clients again")
