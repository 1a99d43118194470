"""The messages that a link has received from its source but not yet acknowledged.

This is the only part of the engine that runs for every message. Headers and bodies stay encoded.

    UNSENT --send--> IN_FLIGHT --ack--> DONE --all earlier slots are DONE--> acknowledged
       ^                 |
       +-- nack, or the destination is lost

A message is acknowledged only after its confirm, and is never returned to the source because of
the destination. It stays in the window and is sent again, so a failing destination does not use up
the source's delivery limit.

After the destination is lost, sending resumes with a slow start: one message at first, and two more
for each confirm. A destination that closes the channel because of one message does not confirm the
messages just before it. If they were always sent together, every attempt would duplicate them.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64, mypyc_attr

from amqbroker.message import MESSAGE_OVERHEAD_BYTES
from amqbroker.queues.link_ids import without_link_id
from amqbroker.transfer.relay.rewriter import Rewriter
from amqbroker.transfer.relay.stream_position import StreamPosition
from amqbroker.wire.commands import Ack, Delivery
from amqbroker.wire.outbox import Outbox
from amqbroker.wire.properties import body_size_of
from amqbroker.wire.writer import write_ack, write_publish

# The channel on which a link consumes and publishes.
MESSAGE_CHANNEL: Final = 2
# The source is not read while the window holds this many bytes.
WINDOW_BYTES_MAX: Final = 8 * 1024 * 1024
# No more messages are encoded while a connection has this many bytes of unsent output.
OUTBOX_BYTES_MAX: Final = 256 * 1024
UNLIMITED: Final = 1 << 62

UNSENT: Final = 0
IN_FLIGHT: Final = 1
DONE: Final = 2


@final
@mypyc_attr(acyclic=True)
class Slot:
    """One message in the window."""

    __slots__ = ("delivery", "sequence", "size", "state", "was_rejected")

    def __init__(self, delivery: Delivery, state: i64) -> None:
        self.delivery = delivery
        self.state: i64 = state
        self.size: i64 = MESSAGE_OVERHEAD_BYTES + len(delivery.header) + len(delivery.body)
        # The sequence number of the latest publish of this message; 0 if it was never sent.
        self.sequence: i64 = 0
        self.was_rejected = False


@final
class Window:
    """The unacknowledged messages of one link, in the order of their delivery."""

    def __init__(self, stream_position: StreamPosition | None = None) -> None:
        self.rewriter = Rewriter(False)
        self._stream_position = stream_position
        # The number of further messages to accept. The others return to the source when it closes.
        self.allowance: i64 = UNLIMITED
        # The number of messages that the destination has ever confirmed.
        self.forwarded: i64 = 0
        # The number of slots that are not DONE, and of those that are IN_FLIGHT.
        self.pending: i64 = 0
        self.in_flight: i64 = 0
        # The number of pending messages that the destination has rejected at least once.
        self.rejected: i64 = 0
        # Whether a nack has stopped all sending until `retry`.
        self.awaits_retry = False
        # The size of a message whose body the parser discarded, or 0. Neither that message nor any
        # later one enters the window, so none of them is acknowledged.
        self.oversized_bytes: i64 = 0
        self._slots: list[Slot] = []
        self._size: i64 = 0
        # The index in `_slots` at which sending continues.
        self._cursor: i64 = 0
        # The publishes starting with the oldest one that has no ack or nack yet, whose sequence
        # number is `_first_sequence`.
        self._published: list[Slot] = []
        self._first_sequence: i64 = 1
        # The number of messages that may be in flight. It grows by one with every confirm.
        self._in_flight_max: i64 = UNLIMITED

    def count(self) -> int:
        """Return the number of unacknowledged messages."""
        return len(self._slots)

    def is_full(self) -> bool:
        """Return whether the source must not be read."""
        return self._size >= WINDOW_BYTES_MAX

    # The source.

    def receive(self, commands: list[object], index: i64) -> i64:
        """Add the deliveries that start at `index`, and return the index of the next command."""
        count: i64 = len(commands)
        while index < count:
            delivery = commands[index]
            if not isinstance(delivery, Delivery):
                break
            index += 1
            if self.allowance == 0:
                continue
            if len(delivery.body) != body_size_of(delivery.header):
                self.oversized_bytes = body_size_of(delivery.header)
                self.allowance = 0
                continue
            slot = Slot(delivery, UNSENT if self.rewriter.rewrite(delivery) else DONE)
            self._slots.append(slot)
            self._size += slot.size
            if slot.state == UNSENT:
                self.pending += 1
                self.allowance -= 1
        return index

    def acknowledge(self, outbox: Outbox) -> None:
        """Write one ack for all messages before the first pending one, and remove them."""
        slots = self._slots
        done: i64 = 0
        while done < len(slots) and slots[done].state == DONE:
            self._size -= slots[done].size
            done += 1
        if done > 0:
            write_ack(outbox, MESSAGE_CHANNEL, slots[done - 1].delivery.tag, True)
            if self._stream_position is not None:
                self._stream_position.move_to(slots[done - 1].delivery.header, True)
            self._slots = slots[done:]
            self._cursor = max(self._cursor - done, 0)

    def acknowledge_before_closing(self, outbox: Outbox) -> None:
        """Acknowledge all confirmed messages, even after a pending one, and clear the window."""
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
            self._stream_position.move_to(boundary.delivery.header, not pending)
        self._slots = []
        self._size = self._cursor = self.pending = self.rejected = 0
        self.allowance = self.oversized_bytes = 0
        self.awaits_retry = False

    # The destination.

    def send(self, outbox: Outbox, payload_size_max: i64, keeps_link_ids: bool) -> None:
        """Publish unsent messages in order, until the outbox is full.

        While a rejected message is pending, no message is sent for the first time.
        """
        if self.awaits_retry:
            return
        is_mandatory = self.rewriter.is_mandatory
        while self._cursor < len(self._slots) and outbox.size() < OUTBOX_BYTES_MAX:
            slot = self._slots[self._cursor]
            if slot.state == UNSENT:
                if self.in_flight >= self._in_flight_max:
                    return
                if slot.sequence == 0 and self.rejected > 0:
                    return
                delivery = slot.delivery
                if not keeps_link_ids:
                    delivery.header = without_link_id(delivery.header)
                write_publish(outbox, MESSAGE_CHANNEL, delivery, is_mandatory, payload_size_max)
                slot.state = IN_FLIGHT
                slot.sequence = self._first_sequence + len(self._published)
                self._published.append(slot)
                self.in_flight += 1
            self._cursor += 1

    def confirm(self, commands: list[object], index: i64) -> i64:
        """Apply the valid acks that start at `index`, and return the index of the next command."""
        count: i64 = len(commands)
        while index < count:
            ack = commands[index]
            if not isinstance(ack, Ack) or ack.channel != MESSAGE_CHANNEL:
                break
            if not self.settle(ack.delivery_tag, ack.multiple, True):
                break
            index += 1
        return index

    def settle(self, sequence: i64, multiple: bool, is_accepted: bool) -> bool:
        """Apply an ack or a nack. Return False if no publish has this sequence number."""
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
            self._in_flight_max += 1
            if slot.was_rejected:
                self.rejected -= 1
        else:
            slot.state = UNSENT
            self.awaits_retry = True
            if not slot.was_rejected:
                slot.was_rejected = True
                self.rejected += 1

    def retry(self) -> None:
        """Resume sending, starting with the rejected messages."""
        self.awaits_retry = False
        self._cursor = 0

    def on_destination_lost(self) -> None:
        """Prepare to send all unconfirmed messages again on a new channel."""
        if self.in_flight > 0:
            self._in_flight_max = 1
        for slot in self._published:
            if slot.state == IN_FLIGHT:
                slot.state = UNSENT
        self._published = []
        self._first_sequence = 1
        self.in_flight = 0
        self.retry()
