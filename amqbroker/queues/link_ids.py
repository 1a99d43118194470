"""Link ids, which let a shovel or federation link move each message exactly once.

A link that misses a confirm publishes the message again. With the option `link-ids`, the source
queue gives every message an id, and the destination queue drops a message whose id it has already
seen (cache.py). The id is a header, so it is stored and replicated with the message:

    x-link-id   byte array   one byte of flags, then a 16-byte id

A header with this name but another type or length is an ordinary header.

Only consumers that pass CONSUMER_ARGUMENT receive the header. Other clients must not, because a
message that they republished would be dropped as a duplicate. A link does not receive the stored id
either, but a digest of that id and the queue's id. A message therefore has a new id after every
hop, and can pass through the same queue twice:

    queue A stores   a                 sends   b = digest(a, A)
    queue B stores   b, remembers b    sends   c = digest(b, B)
    queue A stores   c, remembers c

Queue indexes cannot serve as ids, because a crash can give an index to a second message.
"""

from hashlib import blake2b
from random import Random
from typing import Final, final

from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.wire import properties

# The boolean argument of basic.consume that requests link ids.
CONSUMER_ARGUMENT: Final = "x-link-ids"

ID_BYTES: Final = 16
# The encoded table entry up to its value: the key, the type and the length.
ENTRY_PREFIX: Final = b"\x09x-link-idx" + (1 + ID_BYTES).to_bytes(4, "big")
FLAGS_OFFSET: Final = 15
ID_OFFSET: Final = 16
ENTRY_BYTES: Final = 32

# Set if the id arrived over a link. A queue need not remember the ids that it has assigned itself.
RECEIVED: Final = 1
# Set if the message was published without a headers table, so that consumers receive none.
TABLE_ADDED: Final = 2
# Set by the link of a federated queue or a home, and by a local shovel, for one hop. Such links can
# bring a message back, so the destination may remember the publisher's id of one that has left it.
# To carry this flag, the link adds an id even if neither queue has the option `link-ids`.
FEDERATED: Final = 4
# Set by a shovel that keeps the `redelivered` flag of its messages, for one hop.
REDELIVERED: Final = 8


@final
class LinkIdGenerator:
    """The source of a node's link ids: eight random bytes, followed by a counter."""

    __slots__ = ("_count", "_prefix", "_random")

    def __init__(self, random: Random | None) -> None:
        """`random` may be None only for queues outside a node, whose ids need not be unique."""
        self._random = random
        self._prefix = b""
        self._count = 0

    def stamp(self, message: Message) -> Message:
        """Return a copy of the message with a new id, or the message itself if it has an id."""
        if _find_entry(message.header) >= 0:
            return message
        return message.with_header(self._with_new_id(message.header, 0))

    def mark_as_federated(self, header: bytes) -> bytes:
        """Return the header with the flag FEDERATED in its link id, which is added if necessary."""
        if properties.flags_of(header) & properties.HEADERS == 0:
            # The message has no publisher's id, so no queue can mistake it for a duplicate.
            return header
        return self._with_flag(header, FEDERATED)

    def mark_as_redelivered(self, header: bytes) -> bytes:
        """Return the header with the flag REDELIVERED in its link id, adding one if necessary."""
        return self._with_flag(header, REDELIVERED)

    def _with_flag(self, header: bytes, flag: i64) -> bytes:
        start = _find_entry(header)
        if start < 0:
            return self._with_new_id(header, flag)
        flags = i64(header[start + FLAGS_OFFSET]) | flag
        return header[: start + FLAGS_OFFSET] + bytes([flags]) + header[start + ID_OFFSET :]

    def _with_new_id(self, header: bytes, flags: i64) -> bytes:
        if not self._prefix:
            self._prefix = bytes(8) if self._random is None else self._random.randbytes(8)
        self._count += 1
        if properties.flags_of(header) & properties.HEADERS == 0:
            flags |= TABLE_ADDED
        entry = _encode_entry(flags, self._prefix + self._count.to_bytes(8, "big"))
        # The entry is appended, because the first header marks a dead letter
        # (queues/dead_letters/headers.py).
        return properties.with_appended_entries(header, entry)


def may_have_link_id(header: bytes) -> bool:
    """Return whether the header has a link id."""
    return properties.has_entry(header, ENTRY_PREFIX)


def received_link_id(header: bytes) -> bytes:
    """Return the id with which a message arrived over a link, or b"" if there is none.

    The result includes the key, so it cannot equal a publisher's deduplication id, which starts
    with a type byte.
    """
    start = _find_entry(header)
    if start < 0 or i64(header[start + FLAGS_OFFSET]) & RECEIVED == 0:
        return b""
    flags = i64(header[start + FLAGS_OFFSET])
    if flags & REDELIVERED != 0:
        # A duplicate differs from its original in this flag.
        return _encode_entry(flags ^ REDELIVERED, header[start + ID_OFFSET : start + ENTRY_BYTES])
    return header[start : start + ENTRY_BYTES]


def with_outgoing_link_id(header: bytes, queue_id: i64) -> bytes:
    """Return the header with its stored id replaced by the id that this queue sends to links."""
    start = _find_entry(header)
    if start < 0:
        return header
    end = start + ENTRY_BYTES
    material = header[start + ID_OFFSET : end] + int(queue_id).to_bytes(8, "big")
    digest = blake2b(material, digest_size=ID_BYTES).digest()
    flags = (i64(header[start + FLAGS_OFFSET]) & TABLE_ADDED) | RECEIVED
    return header[:start] + _encode_entry(flags, digest) + header[end:]


def may_be_returning(header: bytes) -> bool:
    """Return whether federation may have brought the message back to a queue that it has left."""
    start = _find_entry(header)
    return start >= 0 and i64(header[start + FLAGS_OFFSET]) & FEDERATED != 0


def was_delivered_elsewhere(header: bytes) -> bool:
    """Return whether the message had the `redelivered` flag in the source of its shovel."""
    start = _find_entry(header)
    return start >= 0 and i64(header[start + FLAGS_OFFSET]) & REDELIVERED != 0


def without_link_id(header: bytes) -> bytes:
    """Return the header without its link id."""
    start = _find_entry(header)
    if start < 0:
        return header
    keeps_table = i64(header[start + FLAGS_OFFSET]) & TABLE_ADDED == 0
    return properties.without_entry(header, start, start + ENTRY_BYTES, keeps_table)


def _encode_entry(flags: i64, link_id: bytes) -> bytes:
    return ENTRY_PREFIX + bytes([flags]) + link_id


def _find_entry(header: bytes) -> i64:
    """Return the offset of the link id's table entry, or -1 if there is none."""
    return properties.find_entry(header, ENTRY_PREFIX) if len(header) > 0 else -1
