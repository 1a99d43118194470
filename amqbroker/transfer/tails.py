"""Keeps copies of the messages that enter a queue or pass an exchange, until `ctl tail` takes them.

A tail is open on every node, and each node sees only its own part: the arrivals in a queue that it
leads, or the messages that it routes. A tail therefore follows a queue to its next leader.
"""

from collections import deque
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.vhost import VirtualHost
from amqbroker.message import Message
from amqbroker.queues.dead_letters.public import origin_of
from amqbroker.queues.taps import Tap, observe_arrivals
from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.transfer.packed_messages import pack_prefix
from amqbroker.transfer.selection import Selection, visible_header

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# The number of tails on a node, and the memory of each. The last message may exceed the latter.
TAILS_MAX: Final = 16
BUFFER_BYTES: Final = 4 * 1024 * 1024
BODY_BYTES_MAX: Final = 1024 * 1024
# The memory that a buffered message takes besides its bytes.
OVERHEAD_BYTES: Final = 80
# The amount after which `take` stops.
TAKE_BYTES: Final = 512 * 1024
# A tail ends this long after its command was last heard from.
EXPIRY_S: Final = 15.0


@final
class Tail(Tap):
    """One command's buffer on one node."""

    def __init__(
        self,
        broker: Broker,
        vhost: VirtualHost,
        name: str,
        is_exchange: bool,
        selection: Selection,
        body_bytes_max: int,
    ) -> None:
        self.vhost = vhost
        self.name = name
        self.is_exchange = is_exchange
        self.selection = selection
        self.used_at = broker.now
        self.buffered_bytes: i64 = 0
        self._context = broker.context
        self._trusts_publishers = broker.config.dead_letters.published_history == "believed"
        self._body_bytes_max = body_bytes_max
        self._messages: deque[bytes] = deque()
        self._times_ms: deque[int] = deque()
        # A full buffer stays closed until it is empty, so all skipped messages follow its last one.
        self._skipped_count: i64 = 0

    @override
    def offer(self, message: Message) -> None:
        if not self.selection.selects_all:
            origin = origin_of(message.header, self._trusts_publishers)
            if not self.selection.matches(message, origin):
                return
        if self._skipped_count > 0 or self.buffered_bytes >= BUFFER_BYTES:
            self._skipped_count += 1
            return
        body = message.body[: self._body_bytes_max]
        packed = pack_prefix(message.address, visible_header(message), len(body)) + body
        self._messages.append(packed)
        self._times_ms.append(self._context.system_ms())
        self.buffered_bytes += len(packed) + OVERHEAD_BYTES

    def take(self) -> tuple[bytes, list[int], int]:
        """Remove the oldest messages. Return them packed, their arrival times, and the number of
        messages that were skipped after them.
        """
        taken: list[bytes] = []
        times_ms: list[int] = []
        remaining_bytes: i64 = max(self.buffered_bytes - TAKE_BYTES, 0)
        while self.buffered_bytes > remaining_bytes:
            packed = self._messages.popleft()
            taken.append(packed)
            times_ms.append(self._times_ms.popleft())
            self.buffered_bytes -= len(packed) + OVERHEAD_BYTES
        skipped: i64 = 0
        if self.buffered_bytes == 0:
            skipped, self._skipped_count = self._skipped_count, 0
        return b"".join(taken), times_ms, int(skipped)


@final
class Tails(TimerTarget):
    """The tails of one node, by virtual host and by the id that their command has chosen."""

    def __init__(self, broker: Broker) -> None:
        self.by_id: dict[tuple[str, str], Tail] = {}
        self._broker = broker
        self._timer: Timer | None = None

    def open(self, tail_id: str, tail: Tail) -> None:
        """Attach a tail. The id must not be in use."""
        vhost = tail.vhost
        self.by_id[vhost.name, tail_id] = tail
        if tail.is_exchange:
            vhost.exchange_taps.add(tail.name, tail)
            vhost.observers_changed()
        else:
            vhost.queue_taps.add(tail.name, tail)
            queue = vhost.queues.get(tail.name)
            if queue is not None:
                observe_arrivals(queue)
        self._set_timer()

    def renew(self, vhost: str, tail_id: str) -> Tail | None:
        """Return a tail and postpone its expiry, or return None if it is not open."""
        tail = self.by_id.get((vhost, tail_id))
        if tail is None or tail.vhost is not self._broker.vhosts.get(vhost):
            self.close(vhost, tail_id)
            return None
        tail.used_at = self._broker.now
        return tail

    def close(self, vhost: str, tail_id: str) -> None:
        tail = self.by_id.pop((vhost, tail_id), None)
        if tail is None:
            return
        if tail.is_exchange:
            tail.vhost.exchange_taps.remove(tail.name, tail)
            tail.vhost.observers_changed()
        else:
            tail.vhost.queue_taps.remove(tail.name, tail)
        self._set_timer()

    @override
    def on_timer(self, kind: int, now: float) -> None:
        self._timer = None
        for key, tail in list(self.by_id.items()):
            if now >= tail.used_at + EXPIRY_S:
                self.close(key[0], key[1])
        self._set_timer()

    def _set_timer(self) -> None:
        timers = self._broker.context.timers
        if self._timer is not None:
            timers.cancel(self._timer)
        deadlines = [tail.used_at + EXPIRY_S for tail in self.by_id.values()]
        self._timer = timers.set(min(deadlines), self, 0) if deadlines else None
