"""The publishers and consumers of a benchmark, which account for every message.

A body begins with a stamp: the time at which the message was sent, then its publisher's number and
its sequence number. A consumer acknowledges a message only after its confirm, because a broker need
not store a message that is acknowledged first. Times are in nanoseconds.
"""

import math
from typing import Final, final, override

from librt.strings import read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.transfer.relay.traffic import MESSAGE_CHANNEL, OUTBOX_BYTES_MAX, Traffic
from amqbroker.wire.commands import Delivery
from amqbroker.wire.outbox import Outbox
from amqbroker.wire.properties import encode_header
from amqbroker.wire.writer import write_ack, write_publish

STAMP_BYTES: Final = 16
SEQUENCE_BITS: Final = 48
SEQUENCE_MASK: Final = (1 << SEQUENCE_BITS) - 1
# Each bucket of latencies is 1% wider than the last. The last one is beyond ten hours.
BUCKETS_PER_E: Final = 100.0
BUCKET_COUNT: Final = 3200


@final
class Latencies:
    """A histogram of durations."""

    def __init__(self) -> None:
        self.longest: i64 = 0
        self._counts = [0] * BUCKET_COUNT
        # Consecutive messages usually have the same latency, because they travel in batches.
        self._last: i64 = 1
        self._bucket: i64 = 0

    def add(self, duration: i64) -> None:
        if duration != self._last:
            self._last, self.longest = duration, max(self.longest, duration)
            bucket = int(math.log(float(max(duration, 1))) * BUCKETS_PER_E)
            self._bucket = min(bucket, BUCKET_COUNT - 1)
        self._counts[self._bucket] += 1

    def percentile(self, percent: float) -> float | None:
        """Return the duration that this share did not exceed, or None if there is no duration."""
        remaining = sum(self._counts) * percent / 100
        for bucket, count in enumerate(self._counts):
            remaining -= count
            if count and remaining <= 0:
                return min(math.exp((bucket + 0.5) / BUCKETS_PER_E), float(self.longest))
        return None


@final
class Meter:
    """The clock and the counts that the publishers and consumers of a run share."""

    def __init__(self, body_bytes: int) -> None:
        self.body_bytes: i64 = body_bytes
        self.now: i64 = 0
        self.confirmed: i64 = 0
        self.refused: i64 = 0
        self.received: i64 = 0
        self.duplicates: i64 = 0
        # The deliveries whose size or stamp no publisher has sent.
        self.damaged: i64 = 0
        self.confirm_latencies = Latencies()
        self.delivery_latencies = Latencies()


@final
class Publisher(Traffic):
    """Publishes persistent messages with confirms, numbered from 1."""

    def __init__(self, meter: Meter, number: int, unconfirmed_max: int, interval: float) -> None:
        """`interval` is the time between two messages, or 0 for no limit."""
        self.sent: i64 = 0
        # The time at which each unconfirmed message was sent.
        self.unconfirmed: dict[int, int] = {}
        self.refused: set[int] = set()
        self._meter = meter
        self._number: i64 = number
        self._unconfirmed_max: i64 = unconfirmed_max
        self._interval = interval
        self._started_at: i64 = 0
        # All messages up to this one have an ack or a nack.
        self._answered: i64 = 0
        # Whether the broker has delayed a message that was due.
        self._is_held_up = False
        # The frames of a message, before and after its stamp.
        self._before = b""
        self._after = b""

    def start(self, queue: str, payload_size_max: int, first_at: int) -> None:
        """Encode the frames that all messages share."""
        size, mark = self._meter.body_bytes, b"\xff" * STAMP_BYTES
        address = bytes([0, len(queue)]) + queue.encode()
        header = encode_header(size, {"delivery_mode": 2})
        message, outbox = Delivery(0, False, address, header, mark.ljust(size, b".")), Outbox([])
        write_publish(outbox, MESSAGE_CHANNEL, message, True, payload_size_max)
        self._before, _, self._after = b"".join(outbox.take()).rpartition(mark)
        self._started_at = first_at

    def due_at(self) -> i64:
        """Return the time at which the next message is due."""
        return self._started_at + int(float(self.sent) * self._interval)

    def publish(self, outbox: Outbox, last: i64) -> None:
        """Write the messages that are due, up to the sequence number `last`.

        A message that the broker has held up counts as sent when it was due. Otherwise a stall
        would show in the latency of only those messages that were already in flight.
        """
        now, out, unconfirmed = self._meter.now, outbox.frame_buffer, self.unconfirmed
        last = min(last, self.sent + self._unconfirmed_max - len(unconfirmed))
        while (due_at := self.due_at()) <= now:
            if self.sent >= last or outbox.size() >= OUTBOX_BYTES_MAX:
                self._is_held_up = self._interval > 0
                return
            self.sent += 1
            sent_at = due_at if self._is_held_up else now
            unconfirmed[self.sent] = sent_at
            out.write(self._before)
            write_i64_be(out, sent_at)
            write_i64_be(out, self._number << SEQUENCE_BITS | self.sent)
            out.write(self._after)
        self._is_held_up = False

    @override
    def settle(self, sequence: i64, multiple: bool, is_accepted: bool) -> bool:
        if sequence == 0 and multiple:
            sequence = self.sent
        elif sequence < 1 or sequence > self.sent:
            return False
        meter = self._meter
        current: i64 = self._answered + 1 if multiple else sequence
        while current <= sequence:
            sent_at = self.unconfirmed.pop(current, None)
            if sent_at is not None and is_accepted:
                meter.confirmed += 1
                meter.confirm_latencies.add(meter.now - sent_at)
            elif sent_at is not None:
                meter.refused += 1
                self.refused.add(current)
            current += 1
        if multiple:
            self._answered = max(self._answered, sequence)
        return True


@final
class Arrivals:
    """The messages of one publisher that have arrived, in any order."""

    def __init__(self, publisher: Publisher) -> None:
        self.publisher = publisher
        self.highest: i64 = 0
        self._skipped: set[int] = set()

    def add(self, sequence: i64) -> bool:
        """Note a message, and return whether it is new."""
        if sequence > self.highest:
            if sequence > self.highest + 1:
                self._skipped.update(range(self.highest + 1, sequence))
            self.highest = sequence
            return True
        is_new = sequence in self._skipped
        self._skipped.discard(sequence)
        return is_new

    def missing(self) -> int:
        """Return the number of confirmed messages that have not arrived."""
        publisher = self.publisher
        excused = publisher.refused.union(publisher.unconfirmed)
        count = len(self._skipped) + publisher.sent - self.highest
        return count - sum([each > self.highest or each in self._skipped for each in excused])


@final
class Consumer(Traffic):
    """Checks deliveries. The consumers of a queue share `arrivals`; those of a stream do not."""

    def __init__(self, meter: Meter, arrivals: list[Arrivals]) -> None:
        self._meter = meter
        self._arrivals = arrivals
        self._unacknowledged: list[Delivery] = []

    @override
    def receive(self, commands: list[object], index: i64) -> i64:
        meter = self._meter
        while index < len(commands):
            delivery = commands[index]
            if not isinstance(delivery, Delivery):
                break
            index += 1
            self._unacknowledged.append(delivery)
            arrivals = self._arrivals_of(delivery.body)
            if arrivals is None:
                meter.damaged += 1
            elif arrivals.add(_sequence_of(delivery.body)):
                meter.received += 1
                meter.delivery_latencies.add(meter.now - read_i64_be(delivery.body, 0))
            else:
                meter.duplicates += 1
        return index

    def acknowledge(self, outbox: Outbox) -> None:
        """Write one ack for the deliveries before the first one that awaits its confirm."""
        count: i64 = 0
        for delivery in self._unacknowledged:
            arrivals = self._arrivals_of(delivery.body)
            if arrivals and _sequence_of(delivery.body) in arrivals.publisher.unconfirmed:
                break
            count += 1
        if count > 0:
            write_ack(outbox, MESSAGE_CHANNEL, self._unacknowledged[count - 1].tag, True)
            del self._unacknowledged[:count]

    def _arrivals_of(self, body: bytes) -> Arrivals | None:
        """Return the record of a body's publisher, or None if nobody has sent the body."""
        if len(body) != self._meter.body_bytes:
            return None
        number = read_i64_be(body, 8) >> SEQUENCE_BITS
        if number < 0 or number >= len(self._arrivals):
            return None
        arrivals = self._arrivals[number]
        return arrivals if 0 < _sequence_of(body) <= arrivals.publisher.sent else None


def _sequence_of(body: bytes) -> i64:
    return read_i64_be(body, 8) & SEQUENCE_MASK
