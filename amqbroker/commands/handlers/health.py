"""Liveness and readiness of a node, for orchestrators and load balancers.

A node is live unless it needs a restart. It is ready when it should receive clients. A node that
has just started is not ready until its replicas have caught up, which keeps a rolling upgrade from
stopping the only node that has a queue's messages. A node that starts without replicas may be the
replacement for a machine, so it waits until all queues have their replicas, on whichever nodes.
"""

from collections.abc import Iterator
from typing import Final, final

from amqbroker.auth.users import NO_LIMIT, User
from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.replication.critical_queues import (
    awaits_lost_replica,
    lagging_queues,
)
from amqbroker.commands.handlers.node import NodeCommands
from amqbroker.commands.registry import On, Result
from amqbroker.core.broker import Broker
from amqbroker.core.resources.alarms import Condition
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.findings import kinds
from amqbroker.node import Node
from amqbroker.server.resources.file_limit import has_spare_files
from amqbroker.server.sockets.listeners import Listeners

STARTING: Final = "the node is starting"
# Connections count as failing after this many attempts in a row, over at least this time.
FAILING_ATTEMPTS_MIN: Final = 5
FAILING_MIN_S: Final = 2.0
FAILING_REPORTED_S: Final = 120.0


@final
class HealthCommands:
    """The `health` command."""

    def __init__(self, node: Node, listeners: Listeners, admin: NodeCommands) -> None:
        self._node = node
        self._listeners = listeners
        self._admin = admin
        # Stays True once the replicas have caught up, so that a replica that falls behind later
        # does not take the node out of the load balancer.
        self._has_caught_up = False
        self._started_empty = _holds_no_replica(node)
        node.broker.alarms.checks.append(self._conditions)
        admin.commands.add(On.NAMED_NODE, self.health)

    async def health(self) -> Result:
        """Report whether the node is live and ready, with the reason if it is not."""
        failure = self._admin.failure()
        reason = failure or self._not_serving_reason() or self._catching_up_reason()
        return {"live": not failure, "ready": not reason, "reason": reason}

    def _conditions(self) -> Iterator[Condition]:
        """Report every reason within the node itself for which new clients are refused."""
        broker, config = self._node.broker, self._node.broker.config
        if reason := self._not_serving_reason():
            is_planned = self._admin.under_maintenance or self._listeners.are_suspended
            yield kinds.MAINTENANCE if is_planned else kinds.REFUSING_CLIENTS, "node", reason
            return
        limit = config.limits.connections_max
        for subject, is_met, text in (
            ("listeners", config.listeners or config.tls_listeners, "it has no AMQP listener"),
            ("files", has_spare_files(), "it has no file descriptors left: raise LimitNOFILE"),
            (
                "limits",
                not 0 < limit <= broker.open_connections,
                "limits.connections_max is reached",
            ),
            (
                "access",
                _admits_anybody(broker),
                "no user has access to a virtual host within the connection limits",
            ),
        ):
            if not is_met:
                yield kinds.REFUSING_CLIENTS, subject, text
        # Other causes show only in the outcome. One faulty client on a quiet node looks the same.
        churn = broker.churn
        has_lasted = churn.last_attempt_at - churn.first_attempt_at >= FAILING_MIN_S
        is_recent = broker.now - churn.last_attempt_at < FAILING_REPORTED_S
        if churn.attempt_count >= FAILING_ATTEMPTS_MIN and has_lasted and is_recent:
            text = f"the last {churn.attempt_count} attempts to connect have failed: see the log"
            yield kinds.CONNECTIONS_FAILING, "amqp", text

    def _not_serving_reason(self) -> str:
        components = self._node.broker.cluster
        if not self._node.is_serving:
            return (
                STARTING if components is None else f"{STARTING}: it has not joined its cluster yet"
            )
        if self._admin.under_maintenance:
            return "the node is draining"
        if self._listeners.are_suspended:
            return "the node's listeners are suspended"
        if components is not None and components.is_cut_off():
            return "the node is cut off from its cluster"
        return ""

    def _catching_up_reason(self) -> str:
        broker = self._node.broker
        if self._has_caught_up or not isinstance(broker.cluster, ClusterComponents):
            return ""
        # A replica that waits for disk space was never needed, and may wait for good.
        unfit = broker.cluster.mirrored_queues.disk_budget.waiting_queues
        nodes = broker.cluster.nodes
        behind = [queue for queue in lagging_queues(broker, nodes) if queue.id not in unfit]
        if behind:
            # Omit the queue names, because health probes are unauthenticated.
            return f"the node is catching up: {len(behind):,} of its replicas are not in sync"
        if self._started_empty:
            queues = [queue for queue in broker.queues_by_id.values() if queue.id not in unfit]
            if count := sum(awaits_lost_replica(broker, nodes, queue) for queue in queues):
                return f"the node is new, and {count:,} of the cluster's queues lack a replica"
        self._has_caught_up = True
        return ""


def _admits_anybody(broker: Broker) -> bool:
    if broker.authenticators.has_external_backends():
        return any(map(_has_room, broker.vhosts.values()))
    return any(
        name in broker.vhosts and _has_room(broker.vhosts[name])
        for user in filter(_has_room, broker.users.users.values())
        for name in user.permissions
    )


def _has_room(owner: User | VirtualHost) -> bool:
    limit = owner.max_connections
    return limit == NO_LIMIT or owner.connections + owner.remote_connections < limit


def _holds_no_replica(node: Node) -> bool:
    components = node.broker.cluster
    return components is not None and not any(
        queue.placement is not None and components.node_id in queue.placement.in_sync
        for queue in node.broker.queues_by_id.values()
    )
