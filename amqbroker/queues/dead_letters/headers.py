"""Construction and parsing of dead-letter headers.

The functions here are pure and work on the encoded content header. A dead letter shares its body
with the original message, and headers that dead-lettering does not affect are copied byte for byte.

`x-death` is an array with one table per queue and reason, newest first. A repeated death increments
the count of its table and moves it to the front. The tables are kept encoded, because a message may
have died in hundreds of queues and only the table for the current queue needs decoding.

With retries or a delivery limit, a table also has `attempts`: how often the message was delivered
from that queue before its latest death.

When an administrator moves a message, each table gets the field `moved`. Such a table still shows
where the message came from, but does not count towards a cycle. The next death in that queue for
that reason removes the field.

Publishers may send their own `x-death`, usually when they republish a message they received. As in
RabbitMQ 3.13 it is trusted by default, because clients use it to limit retries. If the broker is
configured to ignore it, clients cannot forge a history: a dead letter created by the broker has
MARKER_HEADER as its first header, and a published message is never stored with that header in that
position.

Source: RabbitMQ 3.13's `mc:record_death`, `mc:is_death_cycle`, `mc_amqpl` (`death_table`).
"""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Final, final

from librt.strings import read_i32_be
from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.wire import properties
from amqbroker.wire.addresses import (
    BCC_FIELD,
    CC_FIELD,
    encode_address,
    extra_routing_keys,
    split_address,
)
from amqbroker.wire.tables import (
    ARRAY,
    EPOCH,
    TABLE,
    checked_value_end,
    decode_checked_table,
    encode_table,
    text_or_bytes,
)

if TYPE_CHECKING:
    from pamqp.common import FieldTable

REJECTED_REASON: Final = "rejected"

X_DEATH: Final = "x-death"
MOVED_FIELD: Final = "moved"
ATTEMPTS_FIELD: Final = "attempts"
NO_ATTEMPTS: Final = -1
ENCODED_MOVED_FIELD: Final = encode_table({MOVED_FIELD: True})[4:]
# The broker writes this header first in every dead letter, which marks the `x-death` as genuine.
MARKER_HEADER: Final = "x-last-death-reason"
ENCODED_MARKER: Final = bytes([len(MARKER_HEADER)]) + MARKER_HEADER.encode()
FIRST_DEATH_HEADERS: Final = (
    "x-first-death-exchange",
    "x-first-death-queue",
    "x-first-death-reason",
)
LAST_DEATH_HEADERS: Final = ("x-last-death-exchange", "x-last-death-queue", MARKER_HEADER)

# The largest death count that can be incremented without overflowing a signed 64-bit integer.
DEATH_COUNT_MAX: Final = (1 << 63) - 2


@final
class DeathHistory:
    """The death history of a message: the encoded entries of its `x-death`, newest first."""

    __slots__ = ("entries",)

    def __init__(self, entries: list[bytes]) -> None:
        self.entries = entries

    def record(self, death: FieldTable) -> None:
        """Record a death as the newest `x-death` entry. If an entry with the same queue and reason
        exists, increment its count and move it to the front instead.
        """
        queue = death["queue"]
        encoded_name = queue.encode() if isinstance(queue, str) else queue
        assert isinstance(encoded_name, bytes)
        for position, entry in enumerate(self.entries):
            if encoded_name in entry:
                existing = decode_checked_table(entry, 1)
                if existing.get("queue") == queue and existing.get("reason") == death["reason"]:
                    count = existing.get("count")
                    # The count may come from a publisher, so it can have any type or value.
                    existing["count"] = (
                        min(count, DEATH_COUNT_MAX) + 1 if isinstance(count, int) else 1
                    )
                    existing.pop(MOVED_FIELD, None)
                    if ATTEMPTS_FIELD in death:
                        existing[ATTEMPTS_FIELD] = death[ATTEMPTS_FIELD]
                    else:
                        existing.pop(ATTEMPTS_FIELD, None)
                    death = existing
                    del self.entries[position]
                    break
        self.entries.insert(0, bytes([TABLE]) + encode_table(death))

    def is_cycle(self, queue_name: str) -> bool:
        """Return whether the message has died in this queue before and has been neither rejected
        nor moved since.
        """
        queue = name_to_field(queue_name)
        encoded_name = queue_name.encode("utf-8", "surrogateescape")
        rejected = REJECTED_REASON.encode()
        for entry in self.entries:
            if encoded_name not in entry and rejected not in entry:
                continue
            table = decode_checked_table(entry, 1)
            if table.get("reason") == REJECTED_REASON or MOVED_FIELD in table:
                return False
            if table.get("queue") == queue:
                return True
        return False

    def encode(self) -> bytes:
        """Encode the `x-death` header, including its key, as a field of a headers table."""
        entries = b"".join(self.entries)
        key = bytes([len(X_DEATH)]) + X_DEATH.encode()
        return key + bytes([ARRAY]) + len(entries).to_bytes(4, "big") + entries

    def queues(self) -> list[str]:
        """Return the names of the queues in which the message died, newest first."""
        return [_as_name(decode_checked_table(entry, 1).get("queue")) for entry in self.entries]


@final
class DeadLetterOrigin:
    """The queue and reason of a message's last death, and the exchange and routing key through
    which it had reached that queue.
    """

    __slots__ = ("exchange", "queue", "reason", "routing_key")

    def __init__(self, queue: str, reason: str, exchange: str, routing_key: str) -> None:
        self.queue = queue
        self.reason = reason
        self.exchange = exchange
        self.routing_key = routing_key


@final
class DeadLetter:
    """A dead letter with its routing keys and death history. `has_bcc` is true if the keys include
    BCC keys.
    """

    __slots__ = ("deaths", "has_bcc", "keys", "message")

    def __init__(
        self, message: Message, keys: list[str], deaths: DeathHistory, has_bcc: bool
    ) -> None:
        self.message = message
        self.keys = keys
        self.deaths = deaths
        self.has_bcc = has_bcc


@final
class Death:
    """The circumstances of a message's death. `seconds` is a Unix timestamp.

    `exchange` is the dead-letter exchange. `key` is the dead-letter routing key, or None to keep
    the message's own keys, including CC. `trust_publisher` is true if a publisher's `x-death` is
    trusted. `attempts` is the number of deliveries, or NO_ATTEMPTS to omit it.
    """

    __slots__ = ("attempts", "exchange", "key", "queue", "reason", "timestamp_s", "trust_publisher")

    def __init__(
        self,
        queue: str,
        reason: str,
        seconds: i64,
        exchange: str,
        key: str | None,
        trust_publisher: bool,
        attempts: i64 = NO_ATTEMPTS,
    ) -> None:
        self.attempts: i64 = attempts
        self.queue = queue
        self.reason = reason
        self.timestamp_s: i64 = seconds
        self.exchange = exchange
        self.key = key
        self.trust_publisher = trust_publisher

    def equals(self, other: Death) -> bool:
        """Return whether all fields are equal."""
        return (
            self.timestamp_s == other.timestamp_s
            and self.queue == other.queue
            and self.reason == other.reason
            and self.exchange == other.exchange
            and self.key == other.key
            and self.attempts == other.attempts
            and self.trust_publisher == other.trust_publisher
        )


def build_dead_letter(message: Message, details: Death) -> DeadLetter:
    """Build the dead letter for a message."""
    reason = details.reason
    header = message.header
    source, own_key = split_address(message.address)
    own_keys = [own_key, *extra_routing_keys(header, CC_FIELD)]
    bcc_keys = extra_routing_keys(header, BCC_FIELD)
    death: FieldTable = {}
    expiration = properties.property_text(header, properties.EXPIRATION)
    if expiration is not None:
        death["original-expiration"] = expiration
        header = properties.without_property(header, properties.EXPIRATION)
    name = name_to_field(details.queue)
    from_exchange = name_to_field(source)
    death["count"] = 1
    death["reason"] = reason
    death["queue"] = name
    death["time"] = EPOCH + timedelta(seconds=int(details.timestamp_s))
    death["exchange"] = from_exchange
    death["routing-keys"] = [name_to_field(key) for key in own_keys]
    if details.attempts != NO_ATTEMPTS:
        death[ATTEMPTS_FIELD] = int(details.attempts)
    deaths = DeathHistory(history_of(header, details.trust_publisher))
    new_headers: FieldTable = {
        MARKER_HEADER: reason,
        "x-last-death-queue": name,
        "x-last-death-exchange": from_exchange,
    }
    removed = [X_DEATH, *LAST_DEATH_HEADERS]
    if not deaths.entries:
        new_headers["x-first-death-reason"] = reason
        new_headers["x-first-death-queue"] = name
        new_headers["x-first-death-exchange"] = from_exchange
        removed.extend(FIRST_DEATH_HEADERS)
    deaths.record(death)
    keys = own_keys + bcc_keys
    if details.key is not None:
        keys = [details.key]
        # The dead-letter routing key replaces the CC and BCC keys. Remove those headers, so that
        # they do not apply if the message is dead-lettered again.
        removed.extend(("CC", "BCC"))
    first = encode_table(new_headers)[4:] + deaths.encode()
    header = properties.with_first_entries(header, first, removed)
    address = encode_address(details.exchange, keys[0])
    letter = Message(0, address, 0, header, message.body, message.persistent)
    return DeadLetter(letter, keys, deaths, bool(bcc_keys) and details.key is None)


@final
class DeadLetterBuilder:
    """Builds dead letters, reusing the previous result where possible.

    Consecutive messages usually have the same properties and are dead-lettered from the same queue
    within the same second. Only the first such message needs its header parsed.
    """

    def __init__(self) -> None:
        self._death = Death("", "", 0, "", None, False)
        # The previous message and its dead letter. The cache is empty while `_keys` is empty.
        self._address = b""
        self._header = b""
        self._keys: list[str] = []
        self._deaths = DeathHistory([])
        self._has_bcc = False
        self._letter_address = b""
        self._letter_header = b""

    def build(self, message: Message, death: Death) -> DeadLetter:
        """Build the dead letter for a message. The result's routing keys and death history may be
        shared with other results, so do not modify them.
        """
        header = message.header
        if (
            not self._keys
            or message.address != self._address
            or not death.equals(self._death)
            or header[properties.FLAGS_OFFSET :] != self._header[properties.FLAGS_OFFSET :]
        ):
            letter = build_dead_letter(message, death)
            self._death = death
            self._address = message.address
            self._header = header
            self._keys = letter.keys
            self._deaths = letter.deaths
            self._has_bcc = letter.has_bcc
            self._letter_address = letter.message.address
            self._letter_header = letter.message.header
            return letter
        letter_header = self._letter_header
        if header != self._header:
            # Only the body size differs.
            letter_header = (
                header[: properties.FLAGS_OFFSET] + letter_header[properties.FLAGS_OFFSET :]
            )
        letter_message = Message(
            0, self._letter_address, 0, letter_header, message.body, message.persistent
        )
        return DeadLetter(letter_message, self._keys, self._deaths, self._has_bcc)


def has_dead_letter_marker(header: bytes) -> bool:
    """Return whether the broker wrote this message's `x-death`."""
    position = properties.find(header, properties.HEADERS)
    return position >= 0 and header.startswith(ENCODED_MARKER, int(position) + 4)


def demote_marker(header: bytes) -> bytes:
    """Move MARKER_HEADER to the end of a published message's headers, so that the message is not
    mistaken for a dead letter created by the broker.

    If the marker is the only header it stays first, which is harmless because there is no
    `x-death`.
    """
    return properties.with_last_entries(header, [MARKER_HEADER])


def history_of(header: bytes, trust_publisher: bool) -> list[bytes]:
    """Return the encoded `x-death` entries of a message.

    Entries sent by a publisher are kept only if they are trusted and well-formed. At most one
    entry is kept for each pair of queue and reason.
    """
    if has_dead_letter_marker(header):
        return x_death_entries(header)
    entries: dict[tuple[object, str], bytes] = {}
    for entry in x_death_entries(header) if trust_publisher else []:
        death = decode_checked_table(entry, 1)
        queue, reason = death.get("queue"), death.get("reason")
        is_well_formed = isinstance(queue, (str, bytes)) and isinstance(reason, str)
        if is_well_formed and isinstance(death.get("count"), int):
            entries.setdefault((queue, str(reason)), entry)
    return list(entries.values())


def with_new_history(header: bytes) -> bytes:
    """Return the header of a moved message, whose earlier deaths no longer form a cycle."""
    entries = x_death_entries(header)
    if not entries:
        return header
    deaths = DeathHistory([_marked_as_moved(entry) for entry in entries]).encode()
    if not has_dead_letter_marker(header):
        return properties.with_first_entries(header, deaths, [X_DEATH])
    marker_start = properties.entries_span(header)[0]
    marker = header[marker_start : checked_value_end(header, marker_start + len(ENCODED_MARKER))]
    return properties.with_first_entries(header, marker + deaths, [MARKER_HEADER, X_DEATH])


def _marked_as_moved(entry: bytes) -> bytes:
    if ENCODED_MOVED_FIELD in entry and MOVED_FIELD in decode_checked_table(entry, 1):
        return entry
    fields = entry[5:] + ENCODED_MOVED_FIELD
    return bytes([TABLE]) + len(fields).to_bytes(4, "big") + fields


def origin_of(header: bytes, trust_publisher: bool) -> DeadLetterOrigin | None:
    """Return a message's last death, or None if the message is not a dead letter.

    A dead letter that a shovel brought from another broker has a publisher's `x-death`, so it has
    an origin only with `trust_publisher`.
    """
    entries = history_of(header, trust_publisher)
    if not entries:
        return None
    death = decode_checked_table(entries[0], 1)
    keys = death.get("routing-keys")
    return DeadLetterOrigin(
        _as_name(death.get("queue")),
        _as_name(death.get("reason")),
        _as_name(death.get("exchange")),
        _as_name(keys[0]) if isinstance(keys, list) and keys else "",
    )


def x_death_entries(header: bytes) -> list[bytes]:
    """Return the encoded tables in the `x-death` array, skipping values of other types."""
    entries: list[bytes] = []
    position = properties.find_header(header, X_DEATH)
    if position < 0 or i64(header[position]) != ARRAY:
        return entries
    position += 1
    end: i64 = position + 4 + (i64(read_i32_be(header, position)) & 0xFFFFFFFF)
    position += 4
    while position < end:
        entry_end = checked_value_end(header, position)
        if i64(header[position]) == TABLE:
            entries.append(header[position:entry_end])
        position = entry_end
    return entries


def name_to_field(name: str) -> str | bytes:
    """Convert a name to a table value: a string, or bytes if it is not valid UTF-8."""
    return text_or_bytes(name.encode("utf-8", "surrogateescape"))


def _as_name(value: object) -> str:
    """Convert a table value back to a name."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")
    return value if isinstance(value, str) else ""
