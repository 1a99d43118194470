"""The messages that a link has received from its source but not yet acknowledged.

This is the only part of the engine that runs for every message. Headers and bodies stay encoded.

    UNSENT --send--> IN_FLIGHT --ack--> DONE --all earlier slots are DONE--> acknowledged
       ^                 |
       +-- nack, or the destination is lost

A message is acknowledged only after its confirm, and is never returned to the source because of
the destination. It stays in the window and is sent again, so a failing destination does not use up
the source's delivery limit.

Sending begins with a slow start, and does so again after a nack or a new connection: one message at
first, and two more for each confirm. amqbroker keeps the order when it rejects a message
(sessions/publish/confirms.py). Other destinations do not, so after a nack they get one message at a
time.
"""

from collections.abc import Callable
from typing import Final, final, override

from mypy_extensions import i64, mypyc_attr

from amqbroker.message import MESSAGE_OVERHEAD_BYTES
from amqbroker.queues.limits.public import UNLIMITED
from amqbroker.queues.link_ids import without_link_id
from amqbroker.transfer.relay.rewriter import Rewriter
from amqbroker.transfer.relay.screening import Screening
from amqbroker.transfer.relay.stream_position import StreamPosition, landmark_digest
from amqbroker.transfer.relay.traffic import MESSAGE_CHANNEL, OUTBOX_BYTES_MAX, Traffic
from amqbroker.wire.commands import Delivery
from amqbroker.wire.escaped_headers import unescape_headers
from amqbroker.wire.outbox import Outbox
from amqbroker.wire.properties import body_size_of
from amqbroker.wire.writer import write_ack, write_publish

# The source is not read while the window holds this many bytes.
WINDOW_BYTES_MAX: Final = 8 * 1024 * 1024
# A smaller body is never moved to disk.
STORABLE_BYTES_MIN: Final = 64 * 1024

UNSENT: Final = 0
IN_FLIGHT: Final = 1
DONE: Final = 2


@final
class StoredBody:
    """A body in the spool. If `load` returns None, the link is woken when it has been read."""

    def __init__(self, load: Callable[[], bytes | None], close: Callable[[], None]) -> None:
        self.load = load
        self.close = close


@final
@mypyc_attr(acyclic=True)
class Slot:
    """One message in the window."""

    __slots__ = (
        "delivery",
        "digest",
        "is_suspect",
        "sequence",
        "size",
        "source_header",
        "state",
        "stored",
        "was_rejected",
    )

    def __init__(self, delivery: Delivery, source_header: bytes, state: i64) -> None:
        self.delivery = delivery
        self.source_header = source_header
        self.state: i64 = state
        self.size: i64 = MESSAGE_OVERHEAD_BYTES + len(delivery.header) + len(delivery.body)
        # The sequence number of the latest publish of this message; 0 if it was never sent.
        self.sequence: i64 = 0
        self.was_rejected = False
        # Whether the message must be in flight on its own, because it may be refused.
        self.is_suspect = False
        # If this is set, the delivery's body is empty, and a stream's position uses `digest`.
        self.stored: StoredBody | None = None
        self.digest = ""


@final
class Window(Traffic):
    """The unacknowledged messages of one link, in the order of their delivery."""

    def __init__(self, stream_position: StreamPosition | None = None) -> None:
        self.rewriter = Rewriter(False)
        self._stream_position = stream_position
        # The number of further messages to accept. The others return to the source when it closes.
        self.allowance: i64 = UNLIMITED
        # The number of messages that the destination has ever confirmed.
        self.forwarded: i64 = 0
        # How many of those it has returned as unroutable, and the returns whose confirms are due.
        self.dropped: i64 = 0
        self.unconfirmed_returns: i64 = 0
        # The number of slots that are not DONE, and of those that are IN_FLIGHT.
        self.pending: i64 = 0
        self.in_flight: i64 = 0
        # The number of pending messages that the destination has rejected at least once.
        self.rejected: i64 = 0
        # Whether a nack has stopped all sending until `retry`.
        self.awaits_retry = False
        # A message that is too large or malformed. Neither that message nor any later one enters
        # the window, so none of them is acknowledged.
        self.unreadable: Delivery | None = None
        # The number of deliveries so far, and how many of them are still unacknowledged.
        self.received: i64 = 0
        self.unacknowledged: i64 = 0
        self.largest_body: i64 = 0
        # Whether to send one message at a time.
        self.is_serial = False
        # None if the destination confirms all messages before one that it refuses.
        self.screening: Screening | None = None
        # The last tag and the number of the messages that `release` has removed without an ack.
        self._released_tag: i64 = 0
        self._released_count: i64 = 0
        self._mean_size: i64 = 0
        # The next sequence number and `forwarded` at the last call of `limit_in_flight`.
        self._sampled_sequence: i64 = 0
        self._sampled_forwarded: i64 = 0
        self._slots: list[Slot] = []
        self.size: i64 = 0
        # The slots whose bodies may be moved to disk.
        self._storable: dict[Slot, None] = {}
        self.storable_bytes: i64 = 0
        # The index in `_slots` at which sending continues.
        self._cursor: i64 = 0
        # The publishes starting with the oldest one that has no ack or nack yet, whose sequence
        # number is `_first_sequence`.
        self._published: list[Slot] = []
        self._first_sequence: i64 = 1
        # The number of messages that may be in flight. It grows by one with every confirm.
        self._in_flight_max: i64 = 1

    def count(self) -> int:
        """Return the number of messages in the window."""
        return len(self._slots)

    def body_bytes(self) -> int:
        """Return the size of the bodies that are in memory."""
        return sum([len(slot.delivery.body) for slot in self._slots])

    @override
    def is_link(self) -> bool:
        return True

    @override
    def is_full(self) -> bool:
        return self.size >= WINDOW_BYTES_MAX

    def mean_size(self) -> int:
        """Return the moving average of the sizes of recent messages."""
        return self._mean_size

    # Bodies on disk.

    def storable_slots(self) -> list[Slot]:
        return list(self._storable)

    def store(self, slot: Slot, stored: StoredBody) -> None:
        """Replace a body. Once it has been loaded again, it stays in memory until it is sent."""
        self._forget_body(slot)
        slot.digest = landmark_digest(slot.source_header, slot.delivery.body)
        slot.stored, slot.delivery.body = stored, b""

    def _note_storable(self, slot: Slot) -> None:
        if slot.size >= STORABLE_BYTES_MIN and slot not in self._storable:
            self._storable[slot] = None
            self.storable_bytes += slot.size

    def _load(self, slot: Slot, stored: StoredBody) -> bool:
        body = stored.load()
        if body is not None:
            slot.delivery.body = body
            self._forget_body(slot)
        return body is not None

    def _forget_body(self, slot: Slot) -> None:
        if slot.stored is not None:
            slot.stored.close()
            slot.stored = None
        elif self.storable_bytes > 0 and slot in self._storable:
            del self._storable[slot]
            self.storable_bytes -= slot.size

    # The source.

    @override
    def receive(self, commands: list[object], index: i64) -> i64:
        count: i64 = len(commands)
        position = self._stream_position
        is_verifying = position is not None and position.is_verifying
        while index < count:
            delivery = commands[index]
            if not isinstance(delivery, Delivery):
                break
            index += 1
            self.received += 1
            self.unacknowledged += 1
            if self.allowance == 0:
                continue
            header, size = delivery.header, i64(len(delivery.body))
            if len(header) == 0 or size != body_size_of(header):
                self.unreadable = delivery
                self.allowance = 0
                continue
            if is_verifying and position is not None:
                is_new = position.verify(header, delivery.body)
                is_verifying = position.is_verifying
                if not is_new:
                    self._released_tag = delivery.tag
                    self._released_count += 1
                    continue
            slot = Slot(delivery, header, UNSENT if self.rewriter.rewrite(delivery) else DONE)
            self.largest_body = max(self.largest_body, size)
            self._mean_size += (slot.size - self._mean_size) >> 4
            self._slots.append(slot)
            self.size += slot.size
            self._note_storable(slot)
            if slot.state == UNSENT:
                self.pending += 1
                self.allowance -= 1
        return index

    def release(self) -> None:
        """Remove all messages before the first pending one. `acknowledge` sends their ack."""
        slots = self._slots
        done: i64 = 0
        while done < len(slots) and slots[done].state == DONE:
            self.size -= slots[done].size
            self._forget_body(slots[done])
            done += 1
        if done > 0:
            last = slots[done - 1]
            self._released_tag = last.delivery.tag
            self._released_count += done
            if self._stream_position is not None:
                self._stream_position.move_to(
                    last.source_header, last.delivery.body, True, last.digest
                )
            self._slots = slots[done:]
            self._cursor = max(self._cursor - done, 0)

    def can_release(self) -> bool:
        """Return whether `release` would remove a message."""
        return bool(self._slots) and self._slots[0].state == DONE

    def owes_ack(self) -> bool:
        """Return whether any released message has not been acknowledged."""
        return self._released_count > 0

    def acknowledge(self, outbox: Outbox) -> None:
        """Write one ack for all released messages."""
        if self._released_count > 0:
            write_ack(outbox, MESSAGE_CHANNEL, self._released_tag, True)
            self.unacknowledged -= self._released_count
            self._released_count = 0

    def acknowledge_before_closing(self, outbox: Outbox) -> None:
        """Acknowledge all confirmed messages, even after a pending one, and clear the window."""
        self.release()
        self.acknowledge(outbox)
        for slot in self._slots:
            if slot.state == DONE:
                write_ack(outbox, MESSAGE_CHANNEL, slot.delivery.tag, False)
        self.clear()

    def clear(self) -> None:
        """Discard all messages, which the source will redeliver. None may be in flight."""
        assert self.in_flight == 0, self.in_flight
        if self._stream_position is not None and self._slots:
            pending = [slot for slot in self._slots if slot.state != DONE]
            boundary = pending[0] if pending else self._slots[-1]
            self._stream_position.move_to(
                boundary.source_header, boundary.delivery.body, not pending, boundary.digest
            )
        for slot in self._slots:
            self._forget_body(slot)
        self._slots = []
        self.size = self._cursor = self.pending = self.rejected = 0
        self.allowance = self.unacknowledged = self._released_count = 0
        self.unreadable = None
        self.awaits_retry = False

    # The destination.

    def send(self, outbox: Outbox, payload_size_max: i64, is_amqbroker: bool) -> None:
        """Publish unsent messages in order, until the outbox is full.

        While a rejected message is pending, no message is sent for the first time.
        """
        if self.awaits_retry:
            return
        is_mandatory = self.rewriter.is_mandatory
        screening = self.screening
        while self._cursor < len(self._slots) and outbox.size() < OUTBOX_BYTES_MAX:
            slot = self._slots[self._cursor]
            if slot.state == UNSENT:
                if self.in_flight >= self._in_flight_max:
                    return
                if slot.sequence == 0 and self.rejected > 0:
                    return
                if slot.stored is not None and not self._load(slot, slot.stored):
                    return
                delivery = slot.delivery
                if screening is not None and not screening.is_familiar(delivery):
                    if self.in_flight > 0:
                        return
                    slot.is_suspect = True
                if self.in_flight > 0 and (
                    self.is_serial or slot.is_suspect or self._published[-1].is_suspect
                ):
                    return
                if not is_amqbroker:
                    delivery.header = unescape_headers(without_link_id(delivery.header))
                write_publish(outbox, MESSAGE_CHANNEL, delivery, is_mandatory, payload_size_max)
                self._note_storable(slot)
                slot.state = IN_FLIGHT
                slot.sequence = self._first_sequence + len(self._published)
                self._published.append(slot)
                self.in_flight += 1
            self._cursor += 1

    @override
    def settle(self, sequence: i64, multiple: bool, is_accepted: bool) -> bool:
        published = self._published
        first = self._first_sequence
        next_sequence: i64 = first + len(published)
        if sequence == 0 and multiple:
            sequence = next_sequence - 1
        elif sequence < 1 or sequence >= next_sequence:
            return False
        current: i64 = first if multiple else max(sequence, first)
        while current <= sequence:
            if self._is_unanswered(current):
                self._answer(published[current - first], is_accepted)
            current += 1
        current = first
        while current < next_sequence and not self._is_unanswered(current):
            current += 1
        if current > first:
            del published[: current - first]
            self._first_sequence = current
        return True

    @override
    def accept_return(self, exchange: str, routing_key: str) -> bool:
        # A confirm follows, which must not be mistaken for success.
        if self.rewriter.keeps(exchange, routing_key):
            return False
        self.unconfirmed_returns += 1
        return True

    def _is_unanswered(self, sequence: i64) -> bool:
        # A message that was rejected and sent again appears twice in `_published`.
        slot = self._published[sequence - self._first_sequence]
        return slot.state == IN_FLIGHT and slot.sequence == sequence

    def _answer(self, slot: Slot, is_accepted: bool) -> None:
        self.in_flight -= 1
        if is_accepted:
            slot.state = DONE
            self.pending -= 1
            self.forwarded += 1
            if self.unconfirmed_returns > 0:
                self.unconfirmed_returns -= 1
                self.dropped += 1
            self._in_flight_max += 1
            if slot.is_suspect and self.screening is not None:
                self.screening.learn(slot.delivery)
            if slot.was_rejected:
                self.rejected -= 1
        else:
            slot.state = UNSENT
            self.awaits_retry = True
            self._in_flight_max = 1
            if not slot.was_rejected:
                slot.was_rejected = True
                self.rejected += 1

    def limit_in_flight(self) -> None:
        """Send less to a slow destination, so that a stop does not wait long for its confirms.

        If a message has been in flight since the last call, the limit becomes twice the number of
        confirms since then.
        """
        if self.in_flight > 0 and self._first_sequence < self._sampled_sequence:
            self._in_flight_max = max(2 * (self.forwarded - self._sampled_forwarded), 1)
        self._sampled_sequence = self._first_sequence + len(self._published)
        self._sampled_forwarded = self.forwarded

    def blame(self) -> Delivery | None:
        """Return the message for which the destination has closed the channel, if that is known.

        Otherwise each message in flight is sent on its own the next time.
        """
        suspects = [slot for slot in self._published if slot.state == IN_FLIGHT]
        for slot in suspects:
            slot.is_suspect = True
        return suspects[0].delivery if len(suspects) == 1 else None

    def retry(self) -> None:
        """Resume sending, starting with the rejected messages."""
        self.awaits_retry = False
        self._cursor = 0

    def on_destination_lost(self) -> None:
        """Prepare to send all unconfirmed messages again on a new channel."""
        self._in_flight_max = 1
        self._sampled_sequence = self.unconfirmed_returns = 0
        for slot in self._published:
            if slot.state == IN_FLIGHT:
                slot.state = UNSENT
        self._published = []
        self._first_sequence = 1
        self.in_flight = 0
        self.retry()
