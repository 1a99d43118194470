"""Tracks a channel's publisher confirms by journal position.

A publish is confirmed once the journal batch that contains it is durable. Confirms are sent in
publish order, so a single basic.ack with `multiple` covers all publishes that became durable
together. A publish that writes nothing to the journal waits only for the publishes before it.
Consecutive publishes in one batch share a `Run`, so a publish costs three comparisons and no
allocation. A rejected publish keeps its place in the order and gets a basic.nack.

In a cluster, a publish may be waiting for a slow or unreachable node. Such a publish is "held": it
is confirmed individually and does not delay later ones. While any publish is held, the channel does
not use `multiple`.

Source: RabbitMQ's `rabbit_channel` (confirms may be batched, and `multiple` never covers a pending
tag).
"""

from __future__ import annotations

from bisect import insort
from typing import final

from mypy_extensions import i64

from amqbroker.wire.outbox import Outbox
from amqbroker.wire.writer import write_ack, write_nack


@final
class Run:
    """Consecutive publishes, up to sequence number `last`, that wait for one journal position."""

    __slots__ = ("last", "position")

    def __init__(self, position: i64, last: i64) -> None:
        self.position: i64 = position
        self.last: i64 = last


@final
class Confirms:
    """The unconfirmed publishes of a channel in confirm mode."""

    __slots__ = ("_confirmed", "_held", "_late", "_refused", "_runs", "first_nacked", "publish_seq")

    def __init__(self) -> None:
        # The sequence number of the last publish.
        self.publish_seq: i64 = 0
        # All publishes up to this sequence number have been acked or nacked, except held ones.
        self._confirmed: i64 = 0
        # `_held` maps each held publish to the number of queues it is waiting for. `_late` maps
        # each formerly held publish whose result has not been sent yet to True (ack) or False
        # (nack).
        self._held: dict[int, int] = {}
        self._late: dict[int, bool] = {}
        self._runs: list[Run] = []
        # The sequence numbers to nack, in ascending order.
        self._refused: list[int] = []
        # The lowest sequence number that was nacked, or 0.
        self.first_nacked: i64 = 0

    def add(self, position: i64) -> None:
        """Add a publish that waits for `position`. Pass 0 for no wait, or REFUSED to nack it."""
        seq = self.publish_seq + 1
        self.publish_seq = seq
        if position < 0:
            position = 0
            self._refused.append(seq)
            self._held.pop(seq, None)
        runs = self._runs
        if runs:
            last = runs[-1]
            if position <= last.position:
                last.last = seq
                return
        runs.append(Run(position, seq))

    def refuse(self, seq: i64) -> None:
        """Nack a publish that another node has rejected."""
        is_held = self._held.pop(seq, 0) > 0
        if seq > self._confirmed:
            if seq not in self._refused:
                insort(self._refused, int(seq))
        elif is_held:
            self._late[seq] = False

    def hold(self, seq: i64) -> None:
        """Hold a publish for one more queue, so that it is confirmed individually.

        `seq` may belong to the next publish, which has not been added yet.
        """
        self._held[seq] = self._held.get(seq, 0) + 1

    def release(self, seq: i64) -> None:
        """Record that one of the queues a held publish was waiting for has accepted it."""
        count = self._held.get(seq, 0)
        if count > 1:
            self._held[seq] = count - 1
        elif count == 1:
            del self._held[seq]
            if seq <= self._confirmed:
                self._late[seq] = True

    def last_position(self) -> i64:
        """Return the journal position that the latest publish is waiting for, or 0."""
        return self._runs[-1].position if self._runs else 0

    def has_pending_nacks(self) -> bool:
        """Return whether any rejected publish is waiting to be nacked."""
        return bool(self._refused)

    def has_pending(self) -> bool:
        """Return whether any publish is still unconfirmed."""
        return self._confirmed < self.publish_seq or bool(self._held) or bool(self._late)

    def completed_count(self) -> i64:
        """Return the number of publishes that have been acked or nacked."""
        unsent: i64 = len(self._late)
        for seq in self._held:
            if seq <= self._confirmed:
                unsent += 1
        return self._confirmed - unsent

    def pending_count(self) -> i64:
        """Return the number of unconfirmed publishes."""
        return self.publish_seq - self.completed_count()

    def flush(self, out: Outbox, channel: i64, synced_position: i64) -> bool:
        """Write the confirms that are due at `synced_position`. Return whether any were due."""
        runs = self._runs
        done: i64 = 0
        upto = self._confirmed
        while done < len(runs) and runs[done].position <= synced_position:
            upto = runs[done].last
            done += 1
        if self._late:
            self._write_late(out, channel)
        elif done == 0:
            return False
        if done == len(runs):
            self._runs = []
        else:
            del runs[:done]
        if self._held:
            self._write_individually(out, channel, upto)
        if self._refused:
            self._nack_refused(out, channel, upto)
        if upto > self._confirmed:
            write_ack(out, channel, upto, upto - self._confirmed > 1)
            self._confirmed = upto
        return True

    def _nack_refused(self, out: Outbox, channel: i64, upto: i64) -> None:
        """Nack the rejected publishes up to `upto`, and ack the publishes that precede each of
        them.
        """
        refused = self._refused
        count: i64 = len(refused)
        index: i64 = 0
        while index < count and refused[index] <= upto:
            first: i64 = refused[index]
            last = first
            index += 1
            while index < count and refused[index] <= upto and refused[index] == last + 1:
                last += 1
                index += 1
            if first - 1 > self._confirmed:
                write_ack(out, channel, first - 1, first - 1 - self._confirmed > 1)
            self._record_nack(first)
            write_nack(out, channel, last, last > first)
            self._confirmed = last
        del refused[:index]

    def _record_nack(self, seq: i64) -> None:
        if self.first_nacked == 0 or seq < self.first_nacked:
            self.first_nacked = seq

    def _write_late(self, out: Outbox, channel: i64) -> None:
        """Write the acks and nacks of formerly held publishes whose result is now known."""
        for seq, is_ack in self._late.items():
            if is_ack:
                write_ack(out, channel, seq, False)
            else:
                self._record_nack(seq)
                write_nack(out, channel, seq, False)
        self._late = {}

    def _write_individually(self, out: Outbox, channel: i64, upto: i64) -> None:
        """Ack or nack each publish up to `upto` individually, skipping held ones."""
        refused = dict.fromkeys(self._refused)
        seq = self._confirmed + 1
        while seq <= upto:
            if seq in refused:
                self._record_nack(seq)
                write_nack(out, channel, seq, False)
            elif seq not in self._held:
                write_ack(out, channel, seq, False)
            seq += 1
        self._refused = [seq for seq in self._refused if seq > upto]
        self._confirmed = upto

    def nack_pending(self, out: Outbox, channel: i64) -> None:
        """Nack all unconfirmed publishes after a disk failure."""
        if self.has_pending():
            self._record_nack(min([*self._held, self._confirmed + 1]))
            is_multiple = bool(self._held) or self.publish_seq - self._confirmed > 1
            write_nack(out, channel, self.publish_seq, is_multiple)
            self._held = {}
            self._late = {}
            self._confirmed = self.publish_seq
            self._runs = []
            self._refused = []
