"""Commands that take a node out of service for maintenance, and bring it back.

`drain` and `revive` correspond to RabbitMQ's `rabbitmq-upgrade` commands; `suspend_listeners` and
`resume_listeners` to those of `rabbitmqctl`. Their effects do not survive a restart, but
they do survive when a node reopens its data directory after a disk error.
"""

import logging
from contextlib import suppress
from typing import Any, Final, final

import anyio

from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.replication.critical_queues import (
    awaits_replica,
    depends_on_node,
    is_unreplicated,
    queues_deleted_by_stop,
    queues_depending_on_node,
    queues_with_last_replica_here,
)
from amqbroker.cluster.transport import protocol
from amqbroker.commands.cleanup import wait_for_cleanup
from amqbroker.commands.handlers.node import NodeCommands
from amqbroker.commands.name_lists import format_queue_names
from amqbroker.commands.registry import FAILED, On, Result
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import paced
from amqbroker.server.sockets.late_closes import postpone_closes
from amqbroker.server.sockets.listeners import Listeners, StartError
from amqbroker.sessions.flow.read_ahead import flush_all
from amqbroker.sessions.registry import registry_of

# The close reason sent to clients, as worded by RabbitMQ.
CLOSE_REASON: Final = "Node was put into maintenance mode"

# Handing queue leadership over to other nodes is given up after this long without progress.
HANDOVER_TIMEOUT_S: Final = 30.0
HANDOVER_POLL_S: Final = 0.1
ANNOUNCEMENT_POLL_S: Final = 0.01
ELECTION_TIMEOUT_S: Final = 10.0
# The time that a stopping node spends on handovers, which outlasts the removal of a frozen peer.
STOP_HANDOVERS_S_MAX: Final = 10.0
# After this long without progress, a stopping node checks whether any peer could take over.
SUCCESSOR_CHECK_S: Final = 1.0
# The time allowed for replicas on other nodes to catch up before leadership is handed over.
CATCH_UP_TIMEOUT_S: Final = 240.0
CATCH_UP_POLL_S: Final = 0.25

logger = logging.getLogger("amqbroker")


@final
class MaintenanceCommands:
    """The commands that prepare one broker for maintenance."""

    def __init__(self, runner: Runner, listeners: Listeners, admin: NodeCommands) -> None:
        self._runner = runner
        self._listeners = listeners
        self._admin = admin
        commands = admin.commands
        commands.add(On.NAMED_NODE, self.drain)
        commands.add(On.NAMED_NODE, self.revive)
        if runner.node.cluster is None:
            # Cluster nodes use the implementation in cluster.py.
            commands.add(On.NAMED_NODE, self.cluster_status)
        commands.add(On.NAMED_NODE, self.suspend_listeners)
        commands.add(On.NAMED_NODE, self.resume_listeners)

    async def suspend_listeners(self) -> Result:
        """Refuse new connections. Existing connections stay open."""
        if not self._listeners.are_suspended:
            self._listeners.suspend()
            logger.warning("no client can connect until `amqbroker ctl resume_listeners` or revive")
        return {}

    async def resume_listeners(self) -> Result:
        """Accept new connections again."""
        if self._listeners.are_suspended:
            try:
                await self._listeners.resume()
            except StartError as error:
                raise ManagementError(FAILED, str(error)) from None
            logger.info("clients can connect again")
        return {}

    async def drain(self) -> Result:
        """Refuse new connections, hand queue leadership over, and close all client connections.

        Fail afterwards if the node has the last replica of a replicated queue, unless the whole
        cluster is stopping.
        """
        await self.suspend_listeners()
        set_draining(self._runner, self._admin, is_draining=True)
        await _announce_drain(self._runner)
        await self._wait_for_replicas()
        # A drain that begins after this point waits for the queues that it would halt.
        halts = await _halt_warnings(self._runner)
        self._check_not_revived()
        await _hand_over_leadership(self._runner, self._admin, HANDOVER_TIMEOUT_S)
        await postpone_closes(self._runner)
        self._check_not_revived()
        self._runner.administer(flush_all)
        broker = self._runner.node.broker
        open_ids = [
            client.id for client in registry_of(broker).local_clients() if not client.is_closing()
        ]
        self._runner.administer(lambda _: broker.cleanup.dismiss(open_ids, CLOSE_REASON))
        await wait_for_cleanup(self._runner)
        result: Result = {"connections": len(open_ids)}
        components = broker.cluster
        if isinstance(components, ClusterComponents) and (
            warnings := self._check_leftovers(components) + halts + await self._zookeeper_warnings()
        ):
            for warning in warnings:
                logger.warning("%s", warning)
            result["warnings"] = warnings
        return result

    async def _zookeeper_warnings(self) -> list[str]:
        found: Any = await self._admin.commands.run_locally("list_zookeeper_warnings", {})
        return list(found["warnings"])

    def _check_leftovers(self, components: ClusterComponents) -> list[str]:
        """Return warnings about the queues that still need this node. Raises ManagementError."""
        broker, warnings = self._runner.node.broker, _deletion_warnings(self._runner, components)
        risk = "They are unavailable while it is stopped, and lost without its data directory"
        if last := queues_with_last_replica_here(broker, components.nodes):
            text = (
                f"the node is drained, but has the last in-sync replica of {len(last)} replicated "
                f"queues: {format_queue_names(last)}. {risk}"
            )
            if not all(queue.durable for queue in last):
                text += ". A stop deletes the non-durable ones, so let their consumers empty them"
            if _has_staying_peer(components):
                logger.warning("%s", text)
                raise ManagementError(
                    REFUSED,
                    f"{text}. Start the nodes that are down, or update the policies that name "
                    "removed nodes, and drain again. `amqbroker ctl revive` undoes the drain",
                )
            warnings.append(text)
        named = {queue.id for queue in last}
        needy = queues_depending_on_node(broker, components.nodes, can_change=True)
        if single := [each for each in needy if is_unreplicated(each) and each.id not in named]:
            named.update(queue.id for queue in single)
            names = format_queue_names(single)
            warnings.append(
                f"{len(single)} durable queues exist only on this node: {names}. {risk}"
            )
        if count := len(components.queue_leaders.queues.keys() - named):
            warnings.append(
                f"no other node could take over {count} of this node's replicated queues: "
                "`amqbroker ctl cluster_status` shows which nodes are down or draining"
            )
        return warnings

    def _check_not_revived(self) -> None:
        if not self._admin.under_maintenance:
            raise ManagementError(FAILED, "the drain was cancelled by revive")

    async def _wait_for_replicas(self) -> None:
        """Wait for lagging replicas on other nodes to catch up, so that they can take over."""
        if not await self._count_queues_catching_up():
            return
        logger.info("the drain is waiting for replicas on other nodes to catch up")
        with anyio.move_on_after(CATCH_UP_TIMEOUT_S):
            while self._admin.under_maintenance:
                await anyio.sleep(CATCH_UP_POLL_S)
                if not await self._count_queues_catching_up():
                    break
            return
        logger.warning(
            "the drain continues after %g s, although %d queues still need this node: "
            "`amqbroker ctl check_if_node_is_quorum_critical` and "
            "check_if_node_is_mirror_sync_critical list them",
            CATCH_UP_TIMEOUT_S,
            await self._count_queues_catching_up(),
        )

    async def _count_queues_catching_up(self) -> int:
        """Count the queues that depend on this node while another running node is catching up, or
        will replace an absent or draining one.
        """
        broker = self._runner.node.broker
        if not isinstance(broker.cluster, ClusterComponents):
            return 0
        nodes, may_assign = broker.cluster.nodes, _has_staying_peer(broker.cluster)
        evacuation, count = broker.cluster.placements.evacuation(), 0
        async for queue in paced(broker.all_queues()):
            count += evacuation.is_pending(queue) or (
                depends_on_node(broker, nodes, queue, can_change=True)
                and awaits_replica(broker, nodes, queue, may_assign=may_assign)
            )
        return count

    async def revive(self) -> Result:
        """End maintenance mode and accept connections again."""
        await self.resume_listeners()
        set_draining(self._runner, self._admin, is_draining=False)
        return {}

    async def cluster_status(self) -> Result:
        """Return the status of a single broker in the format of a cluster's status."""
        config = self._runner.node.broker.config
        return {
            "cluster": config.server_properties.cluster_name,
            "node": "",
            "zookeeper": [],
            "state": "draining" if self._admin.under_maintenance else "ready",
            "epoch": 0,
            "coordinator_answers": True,
            "members": [],
        }


async def hand_over_before_stop(runner: Runner, admin: NodeCommands) -> None:
    """Hand over the queues of a stopping cluster node, so that they need no failover."""
    node, components = runner.node, runner.node.broker.cluster
    if not isinstance(components, ClusterComponents):
        return
    for warning in _deletion_warnings(runner, components):
        logger.warning("%s", warning)
    is_impaired = node.broker.journal.broken or components.is_cut_off()
    if _may_find_successor(components) and not is_impaired:
        components.is_draining = True
        with anyio.move_on_after(STOP_HANDOVERS_S_MAX):
            while components.is_draining and _may_find_successor(components):
                try:
                    await _hand_over_leadership(runner, admin, SUCCESSOR_CHECK_S)
                except ManagementError:
                    # The controller is being replaced.
                    await anyio.sleep(HANDOVER_POLL_S)


def _deletion_warnings(runner: Runner, components: ClusterComponents) -> list[str]:
    queues = queues_deleted_by_stop(runner.node.broker, components.nodes)
    text = (
        f"stopping this node deletes {len(queues)} non-durable queues that have messages, or "
        f"consumers on other nodes: {format_queue_names(queues)}. An `ha-mode` policy keeps such "
        "queues while another replica is in sync"
    )
    return [text] if queues else []


async def _halt_warnings(runner: Runner) -> list[str]:
    components = runner.node.broker.cluster
    if not isinstance(components, ClusterComponents):
        return []
    evacuation = components.placements.evacuation()
    if not evacuation.staying or len(evacuation.draining) < 2:
        return []
    queues = [
        queue
        async for queue in paced(runner.node.broker.all_queues())
        if queue.placement is not None
        and components.node_id in queue.placement.in_sync
        and evacuation.shortfall(queue, queue.placement, queue.placement.current()) > 0
    ]
    text = (
        f"{len(queues)} queues accept no publishes once all draining nodes have stopped: "
        f"{format_queue_names(queues)}"
    )
    return [text] if queues else []


async def _announce_drain(runner: Runner) -> None:
    """Wait until the peers know of this drain. Their acknowledgements follow their own statuses,
    so at least one of two simultaneous drains sees the other.
    """
    components = runner.node.broker.cluster
    if not isinstance(components, ClusterComponents):
        return
    connections = components.nodes.connections
    peers, position = list(connections.values()), runner.node.broker.journal.position
    for peer in peers:
        peer.send(protocol.STORAGE_ACK_REQUEST, b"")
    runner.administer(lambda _: components.broadcast_status())
    with anyio.move_on_after(FAILURE_TIMEOUT_S):
        while peers:
            await anyio.sleep(ANNOUNCEMENT_POLL_S)
            peers = [each for each in peers if each.peer_seen_position < position]
            peers = [each for each in peers if connections.get(each.id) is each]


def _may_find_successor(components: ClusterComponents) -> bool:
    """Return whether this node leads a queue with mirrors, and some peer is not stopping too."""
    return _has_staying_peer(components) and components.queue_leaders.has_current_mirrors()


def _has_staying_peer(components: ClusterComponents) -> bool:
    return not all(map(components.placements.is_in_maintenance, components.nodes.connections))


async def _hand_over_leadership(runner: Runner, admin: NodeCommands, timeout_s: float) -> None:
    """Hand over this node's replicated queues, or give up after `timeout_s` without progress."""
    components = runner.node.broker.cluster
    if not isinstance(components, ClusterComponents):
        return
    # The status precedes the requests below on the connection to the controller.
    runner.administer(lambda _: components.broadcast_status())
    leaders = components.queue_leaders
    fewest, has_progressed = len(leaders.queues), False
    with anyio.move_on_after(timeout_s) as scope:
        if not leaders.has_current_mirrors():
            # The controller may just have appointed this node. It must also know of this drain
            # before the next one. A node that has nothing to hand over needs no controller.
            with suppress(ManagementError):
                await admin.commands.run("rebalance", {"only_draining": True})
        while components.is_draining and leaders.has_current_mirrors():
            if components.nodes.connections and not _has_staying_peer(components):
                # The whole cluster is stopping.
                scope.deadline = min(scope.deadline, anyio.current_time() + SUCCESSOR_CHECK_S)
            if not has_progressed:
                try:
                    await _request_handovers(admin)
                except ManagementError:
                    if _has_staying_peer(components):
                        raise
                    # No node could take over, even with a controller.
                    return
            await anyio.sleep(HANDOVER_POLL_S)
            has_progressed = len(leaders.queues) < fewest
            if has_progressed:
                fewest = len(leaders.queues)
                scope.deadline = anyio.current_time() + timeout_s


async def _request_handovers(admin: NodeCommands) -> None:
    """Ask the controller to move this node's queues, even if it is being replaced right now."""
    deadline = anyio.current_time() + ELECTION_TIMEOUT_S
    while True:
        try:
            await admin.commands.run("rebalance", {"only_draining": True})
            return
        except ManagementError as error:
            if not error.retryable or anyio.current_time() >= deadline:
                raise
        await anyio.sleep(HANDOVER_POLL_S)


def set_draining(runner: Runner, admin: NodeCommands, *, is_draining: bool) -> None:
    """Enter or leave maintenance mode. A cluster places no new queues on a draining node."""
    admin.under_maintenance = is_draining
    components = runner.node.broker.cluster
    if isinstance(components, ClusterComponents):
        components.is_draining = is_draining
