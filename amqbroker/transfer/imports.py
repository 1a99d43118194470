"""Publishes a batch of saved messages to one queue, on the node that leads it.

The messages keep their exchange and routing key, but are not routed. Like a move, an import never
makes a queue drop a message, passes a deduplication window, and skips a unique job that the queue
has already.
"""

from io import BytesIO
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.cluster_api import Publisher
from amqbroker.errors import AmqpError
from amqbroker.message import MOVED, Message
from amqbroker.queues.dead_letters.public import (
    demote_marker,
    has_dead_letter_marker,
    history_of,
)
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.feature import FROM_LINK, REFUSED
from amqbroker.queues.hidden_headers import may_have_hidden_headers
from amqbroker.queues.limits.public import NEVER, fits, verdict
from amqbroker.queues.link_ids import without_link_id
from amqbroker.queues.queue import Queue
from amqbroker.sessions.flow.large_bodies import LARGE_BYTES, Upload
from amqbroker.sessions.publish.publishing import check_expiration
from amqbroker.transfer.packed_messages import (
    SIZES,
    SIZES_BYTES,
    last_message,
    packed_size,
    unpack_at,
)
from amqbroker.wire import properties
from amqbroker.wire.escaped_headers import escape_headers
from amqbroker.wire.frames import CLASS_BASIC

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# The most messages, and about the most bytes, that one turn publishes.
STEP_COUNT: Final = 500
STEP_BYTES: Final = 256 * 1024
# The most that a batch may have before its large body.
SMALL_PARTS_BYTES_MAX: Final = 8 * 1024 * 1024
# How long a batch waits for the end of a memory alarm, which its predecessor may have caused.
ALARM_WAIT_S: Final = 30.0
FRAME_OVERHEAD_BYTES: Final = 8
HEADER_START: Final = bytes([0, CLASS_BASIC, 0, 0])


@final
class Parts:
    """The parts of a batch so far. Only its last message can be large.

    That message is assembled in place once its size is known and reserved, or else discarded.
    """

    def __init__(self, body_bytes_max: int) -> None:
        self.body_bytes_max = body_bytes_max
        self.count = 0
        self.packed = b""
        # The reservation that the large body needs.
        self.upload: Upload | None = None
        self._prefix = self._start = b""
        self._body: BytesIO | None = None
        self._size = self._missing = 0

    def add(self, data: bytes, *, more: bool) -> None:
        """Add a part. `upload` must have its reservation, if it is set. Raises ValueError."""
        self.count += 1
        if self._size:
            self._missing -= len(data)
            if self._missing < 0 or not (more or self._missing == 0):
                raise ValueError("a packed message is malformed")
            if self.upload is not None:
                if self._body is None:
                    # BytesIO copies neither a value that only it refers to, nor its final value.
                    self._body = BytesIO(bytes(self._size))
                    self._body.write(self._start)
                self._body.write(data)
            return
        self.packed += data
        if not more:
            return
        if len(self.packed) > SMALL_PARTS_BYTES_MAX:
            raise ValueError("the batch is too large")
        start, body, end = last_message(self.packed)
        if body <= len(self.packed) < end and end - body > LARGE_BYTES:
            self._prefix, self._start = self.packed[start:body], self.packed[body:]
            self._size, self._missing = end - body, end - len(self.packed)
            self.packed = self.packed[:start]
            if self._size <= self.body_bytes_max:
                self.upload = Upload(self._size)

    def large_message(self) -> Message | None:
        """Return the large message of a complete batch. A discarded body is empty."""
        if not self._size:
            return None
        prefix, body = self._prefix, b"" if self._body is None else self._body.getvalue()
        header = SIZES_BYTES + SIZES.unpack_from(prefix)[0]
        self._body = None
        return Message(0, prefix[SIZES_BYTES:header], 0, prefix[header:], body, False)


@final
class Import(Publisher):
    """One batch. It ends at the first message that is invalid or refused, and sets `error`."""

    def __init__(self, broker: Broker, queue: Queue, parts: Parts) -> None:
        super().__init__(0, 0)
        # The number of messages that the queue has taken, or that were skipped as duplicates.
        self.count = 0
        # The positions of those duplicates in the batch.
        self.duplicates: list[int] = []
        self.error = ""
        self.is_invalid = False
        # The position of the first message that was taken, but then not confirmed; or -1.
        self.first_unconfirmed = -1
        self._broker = broker
        self._queue = queue
        self._packed = parts.packed
        self._large = parts.large_message()
        self._body_bytes_max = parts.body_bytes_max
        # A memory alarm must not stop the message that causes it.
        self._has_credit = parts.upload is not None
        self._began_at = broker.now
        self._offset: i64 = 0
        self._position: i64 = 0
        self._deferred: dict[int, bool] = {}
        # Whether the cluster has yet to pass the last message to the queue.
        self._is_held_up = False
        # The last header as it was given and as it is stored. Most messages have the same one.
        self._given_header = b""
        self._header = b""
        self._is_persistent = False

    def is_published(self) -> bool:
        return self.error != "" or (self._offset >= i64(len(self._packed)) and self._large is None)

    def is_confirmed(self) -> bool:
        """Return whether each message so far is durable, or is known to be unconfirmed."""
        return not self._deferred and self._broker.is_durable(self._position)

    def step(self) -> None:
        """Publish the next messages, unless the disks or the other nodes are behind."""
        broker, queue = self._broker, self._queue
        if queue.deleted:
            self.error = f"queue '{queue.name}' was deleted"
        elif not queue.is_served():
            self.error = f"queue '{queue.name}' has moved to another node"
        elif broker.alarm_reason and not (
            self._has_credit and broker.alarms.is_low_only_on_memory()
        ):
            self.error = alarm_error(broker, self._began_at)
            return
        if broker.is_disk_behind() or (self._is_held_up and not self.is_confirmed()):
            return
        self._is_held_up = False
        first, end = self.count, self._offset + STEP_BYTES
        while self.count < first + STEP_COUNT and self._offset < end and not self.is_published():
            try:
                given = self._next_message()
                message = self._checked(given)
            except (AmqpError, ValueError) as error:
                self.error = error.explanation if isinstance(error, AmqpError) else str(error)
                self.is_invalid = True
                break
            self._publish(message)
            if self._is_held_up:
                break
        broker.budget.charge(self.count - first)

    def _next_message(self) -> Message:
        large = self._large
        if large is not None and self._offset == i64(len(self._packed)):
            self._large = None
            return large
        message = unpack_at(self._packed, self._offset)
        self._offset += packed_size(message)
        return message

    def _checked(self, given: Message) -> Message:
        """Return the message to store. Raises AmqpError or ValueError."""
        address, header = given.address, given.header
        key_at = 1 + address[0] if address else 0
        is_whole = len(header) >= properties.PROPERTIES_OFFSET
        size = int(properties.body_size_of(header)) if is_whole else -1
        if size > self._body_bytes_max:
            limit = self._body_bytes_max
            raise ValueError(f"the body has {size:,} bytes, but the limit is {limit:,}")
        if not (
            key_at < len(address)
            and key_at + 1 + address[key_at] == len(address)
            and size == len(given.body)
        ):
            raise ValueError("a packed message is malformed")
        if header != self._given_header:
            self._header = self._checked_header(header)
            self._given_header = header
        return Message(0, address, MOVED, self._header, given.body, self._is_persistent)

    def _checked_header(self, header: bytes) -> bytes:
        if not header.startswith(HEADER_START):
            raise ValueError("a packed message is malformed")
        frame_max = self._broker.config.limits.frame_max
        is_too_large = 0 < frame_max < len(header) + FRAME_OVERHEAD_BYTES
        try:
            traits = properties.check_properties(header)
        except AmqpError:
            header = escape_headers(header, True)
            traits = properties.check_properties(header)
        self._is_persistent = traits & properties.IS_PERSISTENT != 0
        if is_too_large:
            raise ValueError(f"the properties do not fit into a frame of {frame_max:,} bytes")
        if traits & properties.NEEDS_CHECKS == 0:
            return header
        expiration = properties.property_text(header, properties.EXPIRATION)
        if expiration is not None:
            check_expiration(expiration)
        if has_dead_letter_marker(header):
            # The broker relies on the form of its own history, which an edit may have broken.
            demoted = demote_marker(header)
            if history_of(header, True) != history_of(demoted, True):
                header = demoted
        if may_have_hidden_headers(header):
            self._queue.enable_header_hiding()
        return without_link_id(header)

    def _publish(self, message: Message) -> None:
        queue, cluster = self._queue, self._broker.cluster
        if (cache := deduplication_of(queue)) is not None and cache.refuses_move(message):
            self.duplicates.append(self.count)
            self.count += 1
            return
        if queue.rules.has_length_limit():
            self.error = _why_full(queue, message)
            if self.error:
                return
        if properties.flags_of(message.header) & properties.EXPIRATION != 0:
            queue.enable_expiry_checks()
        arrived_count = queue.traffic.published
        if cluster is None or queue.is_sole_replica():
            position = queue.publish(message, 0, FROM_LINK)
        else:
            position = cluster.publish(queue, message, 0, self, self.count + 1)
        if position == REFUSED:
            self.error = f"queue '{queue.name}' is being deleted, or has too few running replicas"
            return
        self.count += 1
        self._position = max(self._position, position)
        # The checks above would not account for this message.
        self._is_held_up = queue.traffic.published == arrived_count

    # The `Publisher` interface.

    @override
    def defer_confirm(self, sequence: i64) -> None:
        self._deferred[sequence] = True

    @override
    def on_accepted(self, sequence: i64) -> None:
        self._deferred.pop(sequence, None)

    @override
    def on_refused(self, sequence: i64) -> None:
        self._deferred.pop(sequence, None)
        if self.first_unconfirmed < 0 or sequence <= self.first_unconfirmed:
            self.first_unconfirmed = int(sequence) - 1
        self.error = f"queue '{self._queue.name}' is full, or its nodes are unreachable"
        self.is_invalid = False


def alarm_error(broker: Broker, waiting_since: float) -> str:
    """Return why an alarm ends an import, or "" if the import should wait."""
    may_wait = broker.alarms.is_low_only_on_memory() and broker.now < waiting_since + ALARM_WAIT_S
    if may_wait or not broker.alarm_reason:
        return ""
    return f"publishers are blocked: the broker is {broker.alarm_reason}"


def _why_full(queue: Queue, message: Message) -> str:
    """Return why a message would be refused or would displace another one, or "" if it fits."""
    if not fits(queue, message, True):
        # Pending deliveries and expiry may make room.
        queue.catch_up()
        if verdict(queue, message, 0, 0) == NEVER:
            return f"the body is larger than the size limit of queue '{queue.name}'"
        if not fits(queue, message, True):
            return f"queue '{queue.name}' is full"
    return ""
