"""Clears up after a channel or a connection that is closed. A turn does what it has time for, the
next ones do the rest.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from amqbroker.core.work import TurnOver, Work
from amqbroker.message import HELD_ELSEWHERE
from amqbroker.sessions.settling import SETTLED_AT_ONCE
from amqbroker.sessions.transactions import carry_out

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client


@final
class Deliveries(Work):
    """Returns the outstanding messages of a closed channel to their queues. A commit that had begun
    is carried out first. But it acknowledges nothing if its publishes are not safe yet."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def go_on(self) -> None:
        """Return as many messages as the turn has time for."""
        channel = self._channel
        broker = channel.client.broker
        turn = broker.turn
        work_max = turn.share()
        try:
            if channel.transaction is not None:
                if not carry_out(channel, channel.transaction):
                    channel.unacked.restore(channel.transaction.taken())
                channel.transaction = None
        except TurnOver:
            pass
        else:
            while channel.unacked.count > 0 and turn.work < work_max:
                entries = channel.unacked.take_first(SETTLED_AT_ONCE)
                own = [entry for entry in entries if entry.file != HELD_ELSEWHERE]
                channel.requeue(own, True)
        if channel.transaction is not None or channel.unacked.count > 0:
            broker.leaving[id(channel)] = channel
            broker.works.append(self)
        else:
            broker.leaving.pop(id(channel), None)


@final
class ExclusiveQueues(Work):
    """Deletes the exclusive queues of a closed connection. `queues` are those that are left,
    `position` is the journal position to wait for."""

    def __init__(self, broker: Broker, vhost: VirtualHost, owner: int) -> None:
        self._broker = broker
        self._vhost = vhost
        self.position = 0
        self.queues = list(broker.exclusive.get(owner, {}).values())
        self.queues.reverse()

    def are_gone(self, owner: Client) -> bool:
        """Whether the queues are gone on all nodes; if not, the owner is asked again later. Raises
        TurnOver while this node has some."""
        if self.queues:
            raise TurnOver
        if self._broker.is_durable(self.position) or self._broker.journal.broken:
            return True
        self._broker.parting.append(owner)
        return False

    def go_on(self) -> None:
        """Delete as many queues as the turn has time for."""
        turn = self._broker.turn
        work_max = turn.share()
        while self.queues:
            if turn.work >= work_max:
                self._broker.works.append(self)
                return
            queue = self.queues.pop()
            if not queue.deleted:
                # What came back from the channels may have expired meanwhile, and dies before it.
                queue.catch_up()
                _, position = self._broker.delete_queue(self._vhost, queue)
                self.position = max(self.position, position)
