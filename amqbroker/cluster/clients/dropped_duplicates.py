"""Publishes a dropped duplicate of a unique job after all, if the job's worker was falling silent.

The worker may have acknowledged the job before the duplicate was published. That acknowledgement
would arrive later, and end the new request too. A silence shows only after SILENCE_S, so the leader
remembers the last duplicate of each job until it has heard from all other members again. Once the
job is reserved, the queue accepts a duplicate by itself (queues/deduplication/until_finished.py).
"""

from collections.abc import Callable
from typing import Final, final

from amqbroker.cluster.clients.session_messages import RemoteSessions
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.slow_disks import SILENCE_S
from amqbroker.core.broker import Broker
from amqbroker.message import Message
from amqbroker.queues.queue import Queue

# By then, a silence that had begun before a duplicate was dropped has shown.
REMEMBER_S: Final = 2 * SILENCE_S
# A longer gap between two ticks is a pause of this node, in which it could hear nobody.
OWN_PAUSE_S: Final = SILENCE_S / 3


@final
class DroppedDuplicates:
    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        sessions: RemoteSessions,
        publish: Callable[[Queue, Message], None],
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._sessions = sessions
        self._publish = publish
        # The duplicate, when it was dropped, and whether its worker was silent then. Keyed by the
        # queue, line id and index of the original.
        self.recent: dict[tuple[Queue, int, int], tuple[Message, float, bool]] = {}
        self._ran_at = 0.0
        # The end and the length of this node's latest pause.
        self._woke_at = self._paused_s = 0.0
        broker.context.on_duplicate_job = self._remember

    def _remember(self, queue: Queue, line_id: int, index: int, message: Message) -> None:
        if queue.unacked_count > 0:
            self._note_own_pause(self._broker.now)
            is_due = self._has_silent_worker(queue, line_id, index)
            self.recent[queue, line_id, index] = (message, self._broker.now, is_due)

    def _note_own_pause(self, now: float) -> None:
        if now - self._ran_at > OWN_PAUSE_S:
            self._woke_at, self._paused_s = now, now - self._ran_at
        self._ran_at = now

    def _listened_s(self, since: float) -> float:
        """Return the time that has passed, without this node's latest pause."""
        return self._broker.now - since - (self._paused_s if since < self._woke_at else 0.0)

    def _has_silent_worker(self, queue: Queue, line_id: int, index: int) -> bool:
        for node, link in self._nodes.connections.items():
            if self._listened_s(link.last_received_at) > SILENCE_S:
                for proxy in self._sessions.proxies_of(node):
                    for channel in proxy.channels.values():
                        if channel.unacked.has_message(line_id, index):
                            return True
        holders = self._broker.context.holders.external
        return any(each.may_have_settled(queue, line_id, index) for each in holders)

    def tick(self, now: float) -> None:
        self._note_own_pause(now)
        if not self.recent:
            return
        heard_at = now
        for node in self._nodes.members():
            link = self._nodes.connection_to(node)
            if node != self._nodes.own_id:
                heard_at = min(heard_at, 0.0 if link is None else link.last_received_at)
        recent, self.recent = self.recent, {}
        for key, dropped in recent.items():
            queue, line_id, index = key
            message, dropped_at, is_due = dropped
            if queue.deleted:
                continue
            if is_due or self._has_silent_worker(queue, line_id, index):
                self._publish(queue, message)
            elif dropped_at >= heard_at and self._listened_s(dropped_at) <= REMEMBER_S:
                self.recent[key] = dropped
