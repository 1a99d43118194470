"""Delays close-ok, and the broker's own channel.close, until the close has taken effect everywhere.

The leaders must have removed the channel's consumers, requeued its deliveries, and received its
settlements and publishes. All nodes must have deleted the auto-delete and exclusive queues. Until
then, deliveries in flight from a leader are still relayed, as if they had been in the socket.

connection.close also waits for the commands that precede it. A single broker has executed those,
but in a cluster they may be deferred behind a command that runs on another node. If that takes too
long, deferred publishes outlive the connection, as they do after a disconnect (flow/read_ahead.py).
"""

from typing import TYPE_CHECKING, final, override

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.runtime import log
from amqbroker.runtime.scheduler import MustWait, Signal
from amqbroker.sessions.flow.read_ahead import has_deferred_publishes, on_input_closed
from amqbroker.sessions.remote import remote_sessions
from amqbroker.sessions.remote.barriers import BARRIER_TIMEOUT_S, Barrier
from amqbroker.sessions.remote.settlement_waits import SettlementWait
from amqbroker.wire import shared_frames

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client


@final
class CloseBarrier(Barrier):
    """The barrier of a closed channel, or of the connection's exclusive queues if `number` is 0."""

    def __init__(self, closes: Closes, number: int, position: i64, deletion: i64) -> None:
        super().__init__(closes.client.broker, position, deletion)
        self._closes = closes
        self.number = number
        self.frames: list[Frame] = []

    @override
    def on_end(self) -> None:
        self._closes.on_barrier_end(self)


@final
class SettlingClose(SettlementWait):
    """A close that waits for the leaders of its channel's `awaited_queues`."""

    def __init__(self, channel: Channel, barrier: Barrier) -> None:
        super().__init__(channel)
        self._barrier = barrier

    @override
    def has_given_up(self) -> bool:
        return self._barrier.has_ended

    @override
    def finish(self) -> None:
        self._barrier.on_answer()


@final
class EarlierCommands(Barrier):
    """The wait of a connection.close for its channels' deferred commands."""

    def __init__(self, client: Client) -> None:
        super().__init__(client.broker, 0)
        self.deadline = client.broker.now + BARRIER_TIMEOUT_S
        self.ended = Signal()
        self._client = client
        # Whether close-ok has been sent before the end of this wait.
        self.is_answered = False
        for channel in client.channels.values():
            if channel.wait is not None and not channel.is_committing():
                self.expect()
                channel.defer(LastCommand(channel, self))

    @override
    def on_timer(self, kind: int, now: float) -> None:
        client = self._client
        if has_deferred_publishes(client) and not client.proxy_for:
            self.is_answered = True
            client.send(0, shared_frames.CONNECTION_CLOSE_OK)
            if not client.is_draining():
                on_input_closed(client, [], has_socket=True)
            return
        self._broker.log(
            log.WARNING,
            f"connection {client.name} is closing, and a command has had no answer for "
            f"{BARRIER_TIMEOUT_S:.0f} s: its channel's later commands are discarded",
            connection=client.name,
        )
        super().on_timer(kind, now)

    @override
    def on_end(self) -> None:
        self.ended.notify()


@final
class LastCommand:
    """The marker that follows a channel's deferred commands when its connection closes."""

    def __init__(self, channel: Channel, barrier: Barrier) -> None:
        self._channel = channel
        self._barrier = barrier

    def execute(self) -> None:
        if self._channel.wait is None:
            self._barrier.on_answer()
        else:
            self._channel.defer(self)


@final
class Closes:
    """The unfinished closes of a client or a proxy."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self._barriers: dict[int, CloseBarrier] = {}
        self._earlier_commands: EarlierCommands | None = None
        # The number of connection.close methods that await their reply.
        self._unanswered_closes = 0

    def on_channel_closed(self, channel: Channel, frame: Frame | None) -> None:
        """Wait for the effects of a channel's teardown, and then send `frame` unless it is None."""
        number = int(channel.number)
        frames = [] if frame is None else [frame]
        if number in self._barriers:
            self._barriers[number].frames.extend(frames)
            return
        state = channel.in_cluster()
        barrier = CloseBarrier(self, number, state.effects_position, state.deletion_position)
        barrier.frames = frames
        for session in self.client.remote_sessions.values():
            closing = session.closing_channels.get(number)
            if closing and closing[-1].is_source and closing[-1].close_barrier is None:
                closing[-1].close_barrier = barrier
                barrier.expect()
        if state.awaited_queues and SettlingClose(channel, barrier).ask_leaders():
            barrier.expect()
        state.effects_position = state.deletion_position = 0
        state.awaited_queues = None
        self._start(barrier)

    def is_delayed(self, number: int) -> bool:
        return number in self._barriers

    def on_channel_open(self, number: int) -> None:
        """Send a delayed close-ok now, because the client has reused the channel without it."""
        if number in self._barriers:
            self._barriers[number].end()

    def await_earlier_commands(self) -> None:
        """Raise MustWait until the commands before connection.close have been executed."""
        if self._earlier_commands is None:
            self._earlier_commands = EarlierCommands(self.client)
            self._earlier_commands.start()
        if not self._earlier_commands.has_ended:
            raise MustWait(self._earlier_commands.ended)

    def reply_to_connection_close(self, position: i64) -> None:
        """Send connection.close-ok when all barriers have ended, and `position` is applied."""
        self._unanswered_closes += 1
        if 0 not in self._barriers:
            self._start(CloseBarrier(self, 0, 0, position))

    def _start(self, barrier: CloseBarrier) -> None:
        self._barriers[barrier.number] = barrier
        barrier.start(0.0 if self._earlier_commands is None else self._earlier_commands.deadline)

    def on_barrier_end(self, barrier: CloseBarrier) -> None:
        client = self.client
        del self._barriers[barrier.number]
        if client.is_done():
            return
        for frame in barrier.frames:
            client.send(barrier.number, frame)
        while self._unanswered_closes > 0 and not self._barriers:
            self._unanswered_closes -= 1
            remote_sessions.close_sessions(client)
            earlier = self._earlier_commands
            if earlier is not None and earlier.is_answered:
                client.finish()
            else:
                client.send_close_ok()

    def cancel(self) -> None:
        """Abandon all replies, because the socket or the broker has closed the connection."""
        for barrier in self._barriers.values():
            barrier.cancel()
        self._barriers = {}
        if self._earlier_commands is not None:
            self._earlier_commands.end()
