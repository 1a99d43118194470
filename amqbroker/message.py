"""`Message`, a published message, and `Entry`, its position in a queue.

The parser creates a `Message`, each queue creates an `Entry` for it, and the store writes both.
These objects exist for every message in memory, so they hold only raw bytes and native integers.

The module also defines the AMQP field values that have no Python equivalent.
"""

from typing import Final, final, override

from mypy_extensions import i64, mypyc_attr

# Flags in Message.bits.
MANDATORY: Final = 1
IMMEDIATE: Final = 2
# Set if an administrator moved the message from another queue.
MOVED: Final = 4
# Set by the parser if the headers contain neither CC nor BCC.
WITHOUT_CC: Final = 8
# Set by the parser if basic.publish need not validate or rewrite any property.
PLAIN_PROPERTIES: Final = 16
# Set if the message is a direct reply whose requester was found.
REPLIED: Final = 32

# Values of Entry.state, which tracks the entry's progress through the journal.
VOLATILE: Final = 0  # never journaled: a transient message, or a queue that is not durable
PENDING: Final = 1  # waiting for the next batch
WRITTEN: Final = 2  # taken for writing, so its settlement must be journaled too
SETTLED: Final = 3  # never journaled, because it was settled or paged out before the write
REPLACED: Final = 4  # settled, but kept on disk until the messages that replace it are stored

# The Entry.file of an entry that is stored in a queue segment instead of a journal file.
IN_SEGMENT: Final = -1
# The Entry.file of a delivery from a queue that another node leads.
ON_REMOTE_NODE: Final = -3
# The Entry.file of a delivery from a stream. Its index is the message's offset.
IN_STREAM: Final = -4

# In a cluster, the low 40 bits of an index count the messages within a leader's term, and the
# higher bits hold the term (queues/replication/replica.py).
TERM_BITS: Final = 40

# The number of body bytes that the checksum in a message's ref covers (transfer/selection.py).
REF_BODY_BYTES: Final = 4096
# From this size, glibc maps each allocation separately. It accepts no higher threshold.
HUGE_BODY_BYTES: Final = 32 * 1024 * 1024

# Per-object memory overhead, measured on CPython 3.11 with compiled classes.
MESSAGE_OVERHEAD_BYTES: Final = 190
ENTRY_OVERHEAD_BYTES: Final = 150


@final
@mypyc_attr(acyclic=True)
class Message:
    """A published message in its wire encoding.

    `channel` is the channel number of the publish. `address` is the exchange and the routing key as
    two AMQP short strings, including their length bytes; it serves as the route cache key and as
    the tail of every basic.deliver. `bits` holds flags such as MANDATORY. `header` is the payload
    of the content header frame (class 60, weight, body size, property flags, properties). `body` is
    the whole body. `persistent` means delivery_mode = 2.

    `cost` is the message's memory footprint in bytes, and `holders` is the number of queue entries
    that refer to it.
    """

    __slots__ = ("address", "bits", "body", "channel", "cost", "header", "holders", "persistent")

    def __init__(
        self, channel: i64, address: bytes, bits: i64, header: bytes, body: bytes, persistent: bool
    ) -> None:
        self.channel: i64 = channel
        self.address = address
        self.bits: i64 = bits
        self.header = header
        self.body = body
        self.persistent = persistent
        self.cost: i64 = MESSAGE_OVERHEAD_BYTES + i64(len(header)) + i64(len(body))
        self.holders: i64 = 0

    def with_header(self, header: bytes) -> Message:
        """Return a copy with another content header, or this message if the header is its own."""
        if header is self.header:
            return self
        return Message(self.channel, self.address, self.bits, header, self.body, self.persistent)

    def is_evicted(self) -> bool:
        """Return whether this is a placeholder for a paged-out message, which has no header."""
        return len(self.header) == 0

    def body_bytes(self) -> i64:
        """Return the body size, even if the message is paged out."""
        return self.channel if len(self.header) == 0 else i64(len(self.body))


def evicted_message(body_bytes: i64) -> Message:
    """Return a placeholder for a paged-out message. Its `channel` field holds the body size."""
    return Message(body_bytes, b"", 0, b"", b"", False)


# Replaces the message of a settled entry that is still referenced, so that the body can be freed.
RELEASED_MESSAGE: Final = evicted_message(0)


@mypyc_attr(acyclic=True)
class Entry:
    """A message's position in one queue.

    `queue_id` is the id of the entry's line. A queue has one line, or one per priority, and the
    store deals only with lines.

    `index` increases with every message in the queue and is never reused. It restores the order of
    a requeued entry and identifies the message on disk. Once `state` is WRITTEN, `file` is the
    number of the journal file that holds the entry, or IN_SEGMENT.

    `expires_at` is a wall-clock time in milliseconds, or 0 for never. `deliveries` counts how often
    the entry was delivered and requeued. Both are persisted.
    """

    __slots__ = (
        "deliveries",
        "expires_at",
        "file",
        "index",
        "message",
        "queue_id",
        "redelivered",
        "state",
    )

    def __init__(self, message: Message, queue_id: i64, index: i64) -> None:
        self.message = message
        self.queue_id: i64 = queue_id
        self.index: i64 = index
        self.state: i64 = VOLATILE
        self.file: i64 = 0
        self.redelivered = False
        self.expires_at: i64 = 0
        self.deliveries: i64 = 0


def index_of(entry: Entry) -> int:
    """Return the entry's index, for use as a sort key."""
    return entry.index


@final
class LateTimestamp:
    """A timestamp beyond the range of `datetime` (the year 9999), in seconds since the epoch.

    Clients that use milliseconds send such values. It is deliberately not an `int`, so that it
    cannot be mistaken for an integer field.
    """

    __slots__ = ("seconds",)

    def __init__(self, seconds: int) -> None:
        self.seconds = seconds

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, LateTimestamp) and self.seconds == other.seconds

    @override
    def __hash__(self) -> int:
        return hash(self.seconds)

    @override
    def __repr__(self) -> str:
        return f"LateTimestamp({self.seconds})"

    @override
    def __str__(self) -> str:
        return str(self.seconds)
