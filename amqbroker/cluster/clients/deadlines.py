"""Times out the requests that wait for a leader, for replicas or for ZooKeeper.

A queue is *stalled* if some member has its messages, but this node has reached no leader for a
while: ZooKeeper is down during a partition, or the restarted replicas wait for a witness
(replication/succession.py). Its clients are treated as if its nodes were silent. They wait until
the queue is *overdue*, and are refused from then on.

A request can also be overdue at a working node, which waits for one that cannot be removed, or for
mirrors that have gone. Such a publish is nacked. The outcome of any other command is unknown, so
its connection is closed.
"""

from collections import deque
from typing import Final, final

from amqbroker.cluster.clients.outgoing import OVERDUE_S, PublishBuffer
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.core.broker import Broker
from amqbroker.errors import UNANSWERED
from amqbroker.queues.queue import Queue
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.remote_sessions import RemoteCommand
from amqbroker.sessions.waits import Wait

# The interval at which the age of requests is measured.
CHECK_INTERVAL_S: Final = 0.5


@final
class Deadlines:
    """All times are on the clock that leaves out this node's own pauses."""

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        # Each peer's incarnation, or 0 if it is unreachable, and the time since which that is so.
        self._peers: dict[str, tuple[int, float]] = {}
        self._ready_since = self._checked_at = self._now()
        # The time, the last publish number and the last synced position at each recent check.
        self._checks: deque[tuple[float, int, int]] = deque()
        # The requests up to this number and this position have waited for the whole timeout.
        self.overdue_number = self.overdue_position = 0
        # The waits of channels, while this node's position does not advance.
        self._waiting_since: dict[Wait, float] = {}

    def tick(self, buffers: dict[str, PublishBuffer], last_number: int) -> bool:
        """End the overdue commands, and return whether the publishes are due for a check."""
        nodes, now, checks = self._nodes, self._now(), self._checks
        if not nodes.is_ready:
            self._ready_since = now
        for node in nodes.election.neighbours:
            incarnation = nodes.incarnation_of(node)
            if node not in self._peers or self._peers[node][0] != incarnation:
                self._peers[node] = (incarnation, now)
        if now - self._checked_at < CHECK_INTERVAL_S:
            return False
        self._checked_at = now
        if self._broker.alarms.reason():
            # The publishers have been told to wait, and a full disk stores nothing.
            checks.clear()
        checks.append((now, last_number, self._broker.journal.synced_position))
        while now - checks[0][0] >= self._timeout_s():
            _, self.overdue_number, self.overdue_position = checks.popleft()
        numbers = [int(each.publishes[0].number) for each in buffers.values() if each.publishes]
        oldest = min(numbers, default=last_number + 1)
        while len(checks) > 3 and checks[0][1] < oldest and self._broker.is_durable(checks[0][2]):
            # Every request up to that check has its answer.
            checks.popleft()
        # Replies are late if those of the check before the last are still due.
        is_late = len(checks) > 2 and not self._broker.is_durable(checks[-3][2])
        earlier, self._waiting_since = self._waiting_since, {}
        for client in list(registry_of(self._broker).clients.values()) if is_late else []:
            for channel in list(client.channels.values()):
                self._check_channel(channel, earlier, checks[-3][0])
        return True

    def _check_channel(self, channel: Channel, earlier: dict[Wait, float], since: float) -> None:
        client, confirms, wait = channel.client, channel.confirms, channel.wait
        oldest = 0 if confirms is None else confirms.oldest_position()
        if confirms and self._broker.confirmable_position() < oldest <= self.overdue_position:
            confirms.nack_pending(client.output, channel.number)
            client.mark_output()
        # The node that runs a forwarded command enforces its timeout.
        if wait is not None and not isinstance(wait, RemoteCommand):
            since = self._waiting_since[wait] = earlier.get(wait, since)
            if self._now() - since >= self._timeout_s() and not client.is_closing():
                client.force_close(UNANSWERED)

    def is_stalled(self, queue: Queue) -> bool:
        return self._outage_s(queue) >= OVERDUE_S

    def is_overdue(self, queue: Queue) -> bool:
        return self._outage_s(queue) >= self._timeout_s()

    def _outage_s(self, queue: Queue) -> float:
        """Return for how long a queue has had no reachable leader, and none of its nodes has come
        or gone.
        """
        nodes, since = self._nodes, self._ready_since
        if nodes.has_running_leader(queue):
            return 0.0
        for node in nodes.holders(queue):
            incarnation, changed_at = self._peers.get(node, (0, since))
            if node != nodes.own_id and incarnation != nodes.incarnation_of(node):
                return 0.0
            since = max(since, changed_at)
        return self._now() - since

    def _timeout_s(self) -> float:
        return self._nodes.election.cut_off_timeout_s() + FAILURE_TIMEOUT_S

    def _now(self) -> float:
        return self._nodes.election.running_time(self._broker.now)
