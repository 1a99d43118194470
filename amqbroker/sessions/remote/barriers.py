"""Delays a reply until the command's effects are visible on every node.

A client that has a reply may act on it through any node. Most commands run on the node that they
affect, so their reply follows their effect. The exceptions need a barrier:

- basic.recover, and a basic.qos that lowers or removes the channel's limit, affect several leaders;
- basic.cancel may delete an auto-delete queue, which is the controller's job;
- a close may do both (closes.py).

A command takes effect whether or not its barrier is reached, so the reply waits only for a limited
time, and not at all for a node whose connection is lost.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.shared_prefetch import share_prefetch
from amqbroker.sessions.waits import Wait
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.sessions.channel import Channel

# The longest delay of a reply. Client libraries commonly wait 10 s or more for a close-ok.
BARRIER_TIMEOUT_S: Final = 5.0


class Barrier(TimerTarget):
    """Waits for a durable journal position, an applied deletion and a number of answers, and then
    calls `on_end` once.
    """

    def __init__(self, broker: Broker, position: i64, deletion: i64 = 0) -> None:
        self._broker = broker
        self._registry = registry_of(broker)
        self.position: i64 = position
        self._deletion: i64 = deletion
        self._awaited = 0
        self._timer: Timer | None = None
        self.has_ended = False
        if not self.is_stored():
            self.expect()
            self._registry.barriers_awaiting_journal[self] = None

    def is_stored(self) -> bool:
        """Return whether both positions are reached on all nodes, or never will be."""
        broker = self._broker
        is_reached = broker.is_durable(self.position) and broker.is_applied(self._deletion)
        return is_reached or broker.journal.broken

    def expect(self) -> None:
        """Wait for one more call of `on_answer`."""
        self._awaited += 1

    def start(self, deadline: float = 0.0) -> None:
        """Begin to wait, or end at once if nothing is awaited."""
        if self._awaited == 0:
            self.end()
        else:
            deadline = deadline or self._broker.now + BARRIER_TIMEOUT_S
            self._timer = self._broker.timers.set(deadline, self, 0)

    def on_answer(self) -> None:
        self._awaited -= 1
        if self._awaited == 0:
            self.end()

    @override
    def on_timer(self, kind: int, now: float) -> None:
        self._timer = None
        self.end()

    def end(self) -> None:
        """Stop waiting."""
        if not self.has_ended:
            self.cancel()
            self.on_end()

    def cancel(self) -> None:
        """Stop waiting, without calling `on_end`."""
        self.has_ended = True
        self._registry.barriers_awaiting_journal.pop(self, None)
        if self._timer is not None:
            self._broker.timers.cancel(self._timer)
            self._timer = None

    def on_end(self) -> None:
        raise NotImplementedError


def on_journal_progress(broker: Broker) -> None:
    """Answer the barriers whose position has become durable."""
    waiting = registry_of(broker).barriers_awaiting_journal
    for barrier in [each for each in waiting if each.is_stored()]:
        waiting.pop(barrier, None)
        barrier.on_answer()


@final
class LeadersWait(Wait):
    """The wait of a channel for the leaders of its queues.

    With `holds_deliveries`, the deliveries that arrive meanwhile follow the reply. Without it, they
    precede the reply, because the leaders made them under the previous prefetch limit.
    """

    __slots__ = ("holds_deliveries", "is_answered")

    def __init__(self, holds_deliveries: bool) -> None:
        super().__init__(is_for_messages=True)
        self.holds_deliveries = holds_deliveries
        self.is_answered = False


@final
class CommandBarrier(Barrier):
    """A barrier that suspends a channel, and sends `reply` unless that is None."""

    def __init__(self, channel: Channel, wait: Wait, deletion: i64, reply: Frame | None) -> None:
        super().__init__(channel.client.broker, 0, deletion)
        self._channel = channel
        self._wait = wait
        self._reply = reply
        channel.suspend(wait)

    @override
    def on_end(self) -> None:
        channel, wait = self._channel, self._wait
        if channel.wait is not wait:
            return
        if self._reply is not None:
            channel.send(self._reply)
        if isinstance(wait, LeadersWait):
            wait.is_answered = True
            channel.pass_barrier()
            channel.release_prefetch(0)
        channel.resume(wait)


def reply_after_deletion(channel: Channel, position: i64, reply: Frame | None) -> None:
    """Reply once all nodes have applied the deletion of a queue at `position`."""
    CommandBarrier(channel, Wait(is_for_messages=True), position, reply).start()


def reply_after_leaders(channel: Channel, reply: Frame, *, holds_deliveries: bool) -> None:
    """Reply once the leaders of the channel's queues have executed its commands so far.

    Each is sent a channel.flow that changes nothing, and answers with flow-ok.
    """
    number = int(channel.number)
    sessions = [
        session
        for session in channel.client.remote_sessions.values()
        if number in session.channels and session.channels[number].is_source
    ]
    if not sessions:
        channel.send(reply)
        share_prefetch(channel)
        return
    barrier = CommandBarrier(channel, LeadersWait(holds_deliveries), 0, reply)
    share_prefetch(channel)
    if holds_deliveries:
        for consumer in channel.consumers.values():
            consumer.awaits_barrier = True
    for session in sessions:
        session.channels[number].barriers.append(barrier)
        barrier.expect()
        session.send_method(number, m.ChannelFlow(True))
    barrier.start()
