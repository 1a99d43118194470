"""Limits the memory that partly received message bodies use on a node.

A connection counts once it holds more than LARGE_BYTES of them. Such connections share a *pool*,
and are read freely while it has room. Pausing all of them when it is full would be a deadlock,
because only a complete message can leave memory. Instead they wait, in order, for a *reservation*
of their bodies' announced size. A connection with a reservation leaves the pool, and is read until
it has completed a message.

At least two connections get a reservation, so one stalled sender delays nobody for long. Several
could, so a sender that does not use its reservation while others wait is disconnected.

A reservation also waits while it would not fit into the machine beside the memory that is in use.
The queues page out meanwhile. A huge read from disk waits in the same way, and goes first.
So does an import (transfer/imports.py), which has no connection, and asks for one body at a time.

A memory alarm must not stop the messages that cause it. A reservation that precedes the alarm
therefore comes with *credit*, the bytes that the connection may publish during the alarm. If
messages in transit still sustain the alarm, one more connection at a time gets credit.
"""

from typing import TYPE_CHECKING, Final, final, override

from amqbroker.errors import RESOURCE_ERROR, ConnectionException
from amqbroker.message import HUGE_BODY_BYTES, Message
from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.sessions.flow.blocking import block_publisher
from amqbroker.sessions.registry import registry_of

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.sessions.client import Client

# The size of one socket read, which a connection can make the broker hold in any case.
LARGE_BYTES: Final = 256 * 1024
# The fractions of the memory watermark for the pool and for the reservations.
POOL_DIVISOR: Final = 16
RESERVED_DIVISOR: Final = 8
# Bodies up to this fraction may fill the pool twice over, so that larger ones do not hold them up.
MEDIUM_DIVISOR: Final = 128
RESERVATIONS_MIN: Final = 2
CHECK_INTERVAL_S: Final = 1.0
# A sender has stalled if it takes this many checks to send LARGE_BYTES.
STALLED_CHECKS: Final = 10
# Credit exceeds the reservation by this factor, because other channels may interleave messages.
CREDIT_FACTOR: Final = 2
# The copies of a body that exist while it is joined or recovered from the journal, or while it is
# encrypted. Reading a huge body from a segment needs one less, which leaves room for later queues.
COPIES: Final = 2
ENCRYPTED_COPIES: Final = 3
# Reservations and reads from disk leave this fraction of the machine's memory free.
MARGIN_DIVISOR: Final = 8
# A read then risks the machine's limit, because an upload may be too slow ever to finish.
READ_WAIT_S_MAX: Final = 60.0
# A body stops waiting for memory after this many measurements without an upload or paging.
IDLE_MEASUREMENTS_MAX: Final = 3


@final
class Upload:
    """The partly received bodies of one connection. They are in the pool if `reserved` is 0."""

    __slots__ = (
        "checked_size",
        "is_waiting",
        "reserved",
        "resumed_size",
        "size",
        "size_max",
        "slow_checks",
    )

    def __init__(self, size_max: int) -> None:
        self.size = 0
        # The limit for one body when the upload began. It may have fallen since.
        self.size_max = size_max
        self.reserved = 0
        self.is_waiting = False
        # The size at the last check that found progress, and the number of checks since.
        self.checked_size = 0
        self.slow_checks = 0
        # The size at which it last got credit during an alarm.
        self.resumed_size = 0


@final
class LargeBodies(TimerTarget):
    """The pool and the reservations of one node."""

    def __init__(self) -> None:
        self.received_bytes = 0
        # The size of the bodies that the machine's memory can hold, with their copies.
        self.capacity_bytes: int = 1 << 60
        # The memory beside an empty node, and the part that its queues and connections now take.
        self._free_bytes: int = COPIES << 60
        self._object_bytes: int = 0
        self._copies = COPIES
        # The size of all messages at the last measurement, and of the last body completed since.
        self._measured_bytes = self._completed_bytes = 0
        self._idle_measurements = 0
        self._sustains_alarm = self._has_waiting_read = False
        self._pooled_bytes = 0
        self._reserved_bytes = 0
        self._admitted: dict[Client, Upload] = {}
        self._waiting: dict[Client, Upload] = {}
        # The bodies of imports, which wait in this order until they have a reservation.
        self._imports: list[Upload] = []
        self._timer: Timer | None = None

    def limit_to(self, free_bytes: int, is_encrypted: bool) -> None:
        """Derive the capacity from the memory that an empty node has left."""
        self._copies = ENCRYPTED_COPIES if is_encrypted else COPIES
        self._free_bytes = free_bytes
        self.exclude(self._object_bytes)

    def exclude(self, object_bytes: int) -> None:
        """Deduct the memory that paging cannot free from the capacity.

        At most half is deducted. Beyond that, the memory alarm makes publishers wait.
        """
        self._object_bytes = object_bytes
        left = max(self._free_bytes - object_bytes, self._free_bytes // 2)
        self.capacity_bytes = left // self._copies

    def limit_size(self, client: Client) -> None:
        """Have a connection refuse the messages that could not be read back.

        Its limit never rises, because the parser may have discarded a body that exceeded it.
        """
        if client.message_size_max > self.capacity_bytes:
            client.message_size_max = client.parser.message_size_max = self.capacity_bytes

    def update(self, client: Client) -> ConnectionException | None:
        """Account for input that was just parsed. Return an error if the connection must close."""
        broker, size = client.broker, int(client.parser.partial_bytes)
        if client.is_closing():
            self.discard(client)
            return None
        if client.upload is not None and size < client.upload.size:
            # A message is complete. The next one waits behind those of other connections.
            self._completed_bytes = client.upload.size
            self._remove(client)
        watermark = int(broker.alarms.memory_watermark)
        if size <= LARGE_BYTES or watermark < 0 or client.is_draining():
            return None
        if client.vhost is None:
            # Only a client that has logged in may use the pool, or make others wait.
            return ConnectionException(RESOURCE_ERROR, "a large message precedes connection.open")
        upload = client.upload = client.upload or Upload(client.message_size_max)
        self.limit_size(client)
        growth, upload.size = size - upload.size, size
        self.received_bytes += growth
        # Backpressure must begin before the message is complete and takes all of its memory.
        client.has_published = True
        _block_during_alarm(client)
        if upload.reserved == 0:
            self._pooled_bytes += growth
            pool = watermark // POOL_DIVISOR
            if self._pooled_bytes > 2 * pool or (
                self._pooled_bytes > pool
                and client.parser.announced_bytes() > watermark // MEDIUM_DIVISOR
            ):
                upload.is_waiting = True
                self._waiting[client] = upload
                self._admit()
        if size > upload.size_max and self.received_bytes > watermark:
            # A reservation cannot bound a sender that keeps starting messages on more channels.
            return ConnectionException(
                RESOURCE_ERROR, f"no memory for {size} bytes of interleaved message bodies"
            )
        return None

    def discard(self, client: Client) -> None:
        """Free the bodies of a connection that will publish nothing more."""
        client.parser.discard_bodies()
        self._remove(client)

    def _remove(self, client: Client) -> None:
        upload, client.upload = client.upload, None
        if upload is None:
            return
        # During an alarm, the completed message still needs the credit.
        if not client.broker.alarm_reason:
            client.alarm_credit = 0
        self.received_bytes -= upload.size
        self._reserved_bytes -= upload.reserved
        self._waiting.pop(client, None)
        if self._admitted.pop(client, None) is None:
            self._pooled_bytes -= upload.size
        self._admit()

    def _admit(self) -> None:
        while self._waiting:
            client = next(iter(self._waiting))
            broker = client.broker
            if self._next_import() is not None or not self._fits(broker, _size_to_reserve(client)):
                self._schedule_check(broker)
                return
            upload = self._waiting[client]
            self._reserve(client, upload)
            if not broker.alarm_reason:
                client.alarm_credit = CREDIT_FACTOR * upload.reserved

    def reserve_for_import(self, broker: Broker, upload: Upload) -> bool:
        """Try to reserve `upload.size_max` bytes. Ask again until it is True, or `end_import`."""
        if upload not in self._imports:
            self._imports.append(upload)
        if upload is not self._next_import() or not self._fits(broker, upload.size_max):
            self._schedule_check(broker)
            return False
        self._idle_measurements = 0
        upload.reserved = upload.size_max
        self._reserved_bytes += upload.reserved
        return True

    def end_import(self, upload: Upload) -> None:
        if upload in self._imports:
            self._imports.remove(upload)
            self._reserved_bytes -= upload.reserved
            self._completed_bytes = upload.reserved or self._completed_bytes
            self._admit()

    def _next_import(self) -> Upload | None:
        return next((each for each in self._imports if each.reserved == 0), None)

    def _has_waiting(self) -> bool:
        return bool(self._waiting) or self._next_import() is not None

    def _fits(self, broker: Broker, size: int) -> bool:
        """Return whether a reservation can be granted now."""
        uploads = [*self._admitted.values(), *self._imports]
        sizes = [each.reserved for each in uploads if each.reserved > 0]
        limit: int = broker.alarms.memory_watermark // RESERVED_DIVISOR
        if len(sizes) < RESERVATIONS_MIN:
            limit = self.capacity_bytes
        if self._has_waiting_read or (sizes and self._reserved_bytes + size > limit):
            return False
        return not self._awaits_memory(broker, sizes, size)

    def _awaits_memory(self, broker: Broker, reserved: list[int], wanted: int) -> bool:
        alarms = broker.alarms
        needed = int(broker.memory.bytes) + self._pooled_bytes
        for size in [*reserved, self._completed_bytes, wanted]:
            is_copied = size < HUGE_BODY_BYTES or self._copies > COPIES
            needed += size * self._copies if is_copied else size
        # Memory that was freed after the measurement may still be resident.
        growth = max(needed - self._measured_bytes, wanted)
        total = int(alarms.memory_total_bytes)
        if int(alarms.memory_bytes) + growth <= total - total // MARGIN_DIVISOR:
            return False
        broker.memory.is_scarce = True
        return self._idle_measurements < IDLE_MEASUREMENTS_MAX

    def delays_read(self, broker: Broker, size: int, resident_bytes: int, waited_s: float) -> bool:
        """Return whether a huge read lacks memory that may be freed. Ask again until it is False.

        Uploads pause while its copies exist, and must then still fit beside its message.
        """
        memory, total = broker.memory, int(broker.alarms.memory_total_bytes)
        rest = self._reserved_bytes + self._pooled_bytes - self.received_bytes
        needed = resident_bytes + size + max(size * (self._copies - 1), rest)
        is_short = needed > total - total // MARGIN_DIVISOR
        memory.is_scarce |= is_short
        is_writing = broker.is_disk_behind() and not broker.journal.broken
        may_free = self._reserved_bytes > 0 or is_writing or broker.output_budgets.must_spool()
        may_free &= waited_s < READ_WAIT_S_MAX and not memory.is_disk_low
        # It waits at least once, so that paging can begin and the heap is trimmed.
        self._has_waiting_read = is_short and (may_free or waited_s == 0)
        return self._has_waiting_read

    def memory_measured(self, broker: Broker) -> None:
        """Grant the reservations that fit now."""
        memory = broker.memory
        self._measured_bytes = int(memory.bytes) + self.received_bytes
        self._completed_bytes = 0
        memory.is_scarce &= (
            self._has_waiting() or self._reserved_bytes > 0 or self._has_waiting_read
        )
        is_paging = memory.blocks_publishers() and not broker.journal.broken
        is_idle = self._has_waiting() and not (self._reserved_bytes > 0 or is_paging)
        self._idle_measurements = self._idle_measurements + 1 if is_idle else 0
        self._admit()

    def _reserve(self, client: Client, upload: Upload) -> None:
        self._waiting.pop(client, None)
        self._admitted[client] = upload
        self._idle_measurements = 0
        upload.is_waiting, upload.checked_size = False, upload.size
        upload.reserved = _size_to_reserve(client)
        self._pooled_bytes -= upload.size
        self._reserved_bytes += upload.reserved

    def _schedule_check(self, broker: Broker) -> None:
        if self._timer is None:
            self._timer = broker.timers.set(broker.now + CHECK_INTERVAL_S, self, 0)

    def relieve_alarm(self, broker: Broker, link_bytes: int) -> None:
        """Let a blocked message proceed, if the memory alarm would end without those in transit.

        Call this after each measurement. `link_bytes` is the size of the bodies that links hold.
        """
        self._sustains_alarm = False
        if not broker.alarms.is_low_only_on_memory():
            return
        clients = registry_of(broker).clients.values()
        complete = [each for each in clients if _blocked_bytes(each) > LARGE_BYTES]
        complete_bytes = sum([_blocked_bytes(each) for each in complete])
        if not broker.alarms.would_clear_without(self.received_bytes + link_bytes + complete_bytes):
            return
        if complete:
            _resume(complete[0], _blocked_bytes(complete[0]))
            return
        self._sustains_alarm = broker.alarms.would_clear_without(self.received_bytes)
        self._schedule_check(broker)
        for client in list(self._admitted) + list(registry_of(broker).clients.values()):
            upload = client.upload
            # Pass over a sender that has sent nothing since it was resumed.
            if upload is not None and (client.reading_blocked or upload.size > upload.resumed_size):
                if upload.reserved == 0:
                    self._reserve(client, upload)
                upload.resumed_size = upload.size
                _resume(client, CREDIT_FACTOR * upload.reserved)
                return

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Disconnect the stalled senders for whom others wait."""
        self._timer = None
        for client in self._waiting:
            _block_during_alarm(client)
        # An alarm alone closes only a sender that sends nothing at all.
        progress_min = LARGE_BYTES if self._has_waiting() else 1
        for client, upload in list(self._admitted.items()):
            if client.parser.partial_bytes < upload.size:
                # Its channel has closed.
                self._remove(client)
            elif upload.size - upload.checked_size >= progress_min:
                upload.checked_size, upload.slow_checks = upload.size, 0
            elif (self._has_waiting() or self._sustains_alarm) and not _is_held_back(client):
                upload.slow_checks += 1
                if upload.slow_checks >= STALLED_CHECKS:
                    text = "stalled in a large message while other publishers wait for its memory"
                    client.close(ConnectionException(RESOURCE_ERROR, text))
        self._admit()


def use_credit(client: Client, message: Message) -> bool:
    """Return whether a message may be published in spite of the alarm, and charge it if so."""
    if not _has_credit(client):
        return False
    is_last = len(message.body) > LARGE_BYTES and (client.upload is None or client.reading_blocked)
    client.alarm_credit = 0 if is_last else max(0, client.alarm_credit - message.cost)
    return True


def _resume(client: Client, credit: int) -> None:
    client.alarm_credit, client.reading_blocked = credit, False
    client.pending_commands.schedule()


def _has_credit(client: Client) -> bool:
    return client.alarm_credit > 0 and client.broker.alarms.is_low_only_on_memory()


def _size_to_reserve(client: Client) -> int:
    return max(int(client.parser.announced_bytes()), LARGE_BYTES)


def _blocked_bytes(client: Client) -> int:
    """Return the size of the complete body with which a connection waits for an alarm, or 0."""
    commands = client.pending_commands.commands[:1] if client.reading_blocked else []
    return sum([len(each.body) for each in commands if isinstance(each, Message)])


def _block_during_alarm(client: Client) -> None:
    if client.upload is not None and client.upload.reserved > 0 and _has_credit(client):
        return
    # After a journal failure, the message must arrive in order to be refused.
    broker = client.broker
    if broker.alarm_reason and not broker.journal.broken and not client.is_draining():
        block_publisher(client)


def _is_held_back(client: Client) -> bool:
    """Return whether the broker is not reading a connection, through no fault of the client."""
    if client.broker.context.is_cut_off or client.pending_commands.commands or client.is_draining():
        return True
    if client.blocked_notice_sent and client.broker.alarm_reason:
        return True  # It may be waiting for connection.unblocked.
    return client.must_hold_input() and not client.ignores_replies()
