"""Construction and parsing of dead-letter headers.

The functions here are pure and work on the encoded content header. A dead letter shares its body
with the original message, and headers that dead-lettering does not affect are copied byte for byte.

`x-death` is an array with one table per queue and reason, newest first. A repeated death increments
the count of its table and moves it to the front. The tables are kept encoded, because a message may
have died in hundreds of queues. A table is decoded only if a publisher or a move has shaped it.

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

from typing import Final, final

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.wire import properties
from amqbroker.wire.addresses import (
    BCC_FIELD,
    CC_FIELD,
    encode_address,
    encode_name,
    extra_routing_keys,
    split_address,
)
from amqbroker.wire.tables import (
    TABLE,
    begin_sized,
    checked_value_end,
    decode_checked_table,
    encode_table,
    end_sized,
    occurs_at,
    text_or_bytes,
    write_sized,
)

REJECTED_REASON: Final = "rejected"

X_DEATH: Final = "x-death"
MOVED_FIELD: Final = "moved"
ATTEMPTS_FIELD: Final = "attempts"
NO_ATTEMPTS: Final = -1
ENCODED_MOVED_FIELD: Final = encode_table({MOVED_FIELD: True})[4:]
# The broker writes this header first in every dead letter, which marks the `x-death` as genuine.
MARKER_HEADER: Final = "x-last-death-reason"
ENCODED_MARKER: Final = bytes([len(MARKER_HEADER)]) + MARKER_HEADER.encode()
# The name with its length prefix.
X_DEATH_FIELD: Final = b"\x07x-death"
LAST_DEATH_NAMES: Final = [MARKER_HEADER, "x-last-death-queue", "x-last-death-exchange"]
FIRST_DEATH_NAMES: Final = ["x-first-death-reason", "x-first-death-queue", "x-first-death-exchange"]
# The headers on which the additions to a dead letter depend.
INPUT_FIELDS: Final = properties.Fields([X_DEATH, "CC", "BCC"])
# The headers that a dead letter loses, by whether this is its first death, and then by whether it
# gets a dead-letter routing key. That key replaces the CC and BCC keys, also for later deaths.
_REMOVED_FIELDS: Final = [
    [properties.Fields([X_DEATH, *LAST_DEATH_NAMES, *first, *keys]) for keys in ([], ["CC", "BCC"])]
    for first in ([], FIRST_DEATH_NAMES)
]
# Encoded keys, each followed by its type code.
_DEATH_KEYS: Final = [
    bytes([len(name)]) + name.encode() + b"S" for name in LAST_DEATH_NAMES + FIRST_DEATH_NAMES
]
X_DEATH_KEY: Final = X_DEATH_FIELD + b"A"
EXPIRATION_KEY: Final = b"\x13original-expirationS"
COUNT_KEY: Final = b"\x05countl"
REASON_KEY: Final = b"\x06reasonS"
QUEUE_KEY: Final = b"\x05queueS"
TIME_KEY: Final = b"\x04timeT"
EXCHANGE_KEY: Final = b"\x08exchangeS"
ROUTING_KEYS_KEY: Final = b"\x0crouting-keysA"
ATTEMPTS_KEY: Final = b"\x08attemptsl"
REJECTED_FIELD: Final = encode_table({"reason": REJECTED_REASON})[4:]
# The fields of an `x-death` entry follow its type code and length.
FIELDS_OFFSET: Final = 5

# In a longer history, searching for a queue's name is cheaper than parsing the entries.
FEW_DEATHS_MAX: Final = 2
# The largest death count that can be incremented without overflowing a signed 64-bit integer.
DEATH_COUNT_MAX: Final = (1 << 63) - 2


@final
class DeathHistory:
    """The death history of a message: the encoded entries of its `x-death`, newest first."""

    __slots__ = ("_acyclic_queue", "entries")

    def __init__(self, entries: list[bytes]) -> None:
        self.entries = entries
        # The last queue that `is_cycle` has cleared. Many dead letters may share one history.
        self._acyclic_queue: str | None = None

    def record(self, death: bytes, queue: bytes, attempts: i64) -> None:
        """Record a death in `queue` as the newest `x-death` entry. If an entry with the same queue
        and reason exists, increment its count and move it to the front instead.
        """
        for position, entry in enumerate(self.entries):
            repeated = _repeated(entry, death, queue, attempts)
            if repeated:
                death = repeated
                del self.entries[position]
                break
        self.entries.insert(0, death)
        self._acyclic_queue = None

    def is_cycle(self, queue_name: str) -> bool:
        """Return whether the message has died in this queue before and has been neither rejected
        nor moved since.
        """
        if queue_name == self._acyclic_queue:
            return False
        is_cycle = self._has_died_in(encode_name(queue_name))
        self._acyclic_queue = None if is_cycle else queue_name
        return is_cycle

    def _has_died_in(self, queue: bytes) -> bool:
        if len(self.entries) > FEW_DEATHS_MAX and not any(queue in e for e in self.entries):
            return False
        for entry in self.entries:
            reason_at, queue_at, time_at, end = _layout_of(entry)
            if end > 0:
                if occurs_at(entry, reason_at, REJECTED_FIELD):
                    return False
                if entry[queue_at + len(QUEUE_KEY) + 4 : time_at] == queue:
                    return True
            elif queue in entry or REJECTED_REASON.encode() in entry:
                table = decode_checked_table(entry, 1)
                if table.get("reason") == REJECTED_REASON or MOVED_FIELD in table:
                    return False
                if table.get("queue") == text_or_bytes(queue):
                    return True
        return False

    def encode(self) -> bytes:
        """Encode the `x-death` header, including its key, as a field of a headers table."""
        return _sized(X_DEATH_KEY, b"".join(self.entries))

    def queues(self) -> list[str]:
        """Return the names of the queues in which the message died, newest first."""
        return [_as_name(decode_checked_table(entry, 1).get("queue")) for entry in self.entries]


def _layout_of(entry: bytes) -> tuple[i64, i64, i64, i64]:
    """Return the offsets of an entry's reason, queue and time, and the end of its routing keys.

    The last is -1 unless the entry has exactly the fields and types that `_encode_death` writes.
    """
    reason_at = _reason_offset(entry)
    queue_at = _skip(entry, reason_at, REASON_KEY)
    time_at = _skip(entry, queue_at, QUEUE_KEY)
    position = _skip(entry, _skip(entry, time_at, TIME_KEY), EXCHANGE_KEY)
    end = _skip(entry, position, ROUTING_KEYS_KEY)
    position += len(ROUTING_KEYS_KEY) + 4
    while 0 <= position < end:
        position = _skip(entry, position, b"S")
    is_regular = position == end and max(_skip(entry, end, ATTEMPTS_KEY), end) == len(entry)
    return reason_at, queue_at, time_at, end if is_regular else -1


def _reason_offset(entry: bytes) -> i64:
    # The first field is optional.
    return _skip(entry, max(_skip(entry, FIELDS_OFFSET, EXPIRATION_KEY), FIELDS_OFFSET), COUNT_KEY)


def _skip(entry: bytes, offset: i64, key: bytes) -> i64:
    """Return the end of the field at `offset`, or -1 unless it has this key and type code."""
    if offset < 0 or not occurs_at(entry, offset, key):
        return -1
    return checked_value_end(entry, offset + len(key) - 1)


def _repeated(entry: bytes, death: bytes, queue: bytes, attempts: i64) -> bytes:
    """Return `entry` with `death` counted in it, or b"" if their queues or reasons differ."""
    reason_at, _, time_at, end = _layout_of(entry)
    if end > 0:
        if not occurs_at(death, _reason_offset(death), entry[reason_at:time_at]):
            return b""
        fields = _begin_entry()
        fields.write(entry[FIELDS_OFFSET : reason_at - 8])
        write_i64_be(fields, min(read_i64_be(entry, reason_at - 8), DEATH_COUNT_MAX) + 1)
        fields.write(entry[reason_at:end])
        return _finish_entry(fields, attempts)
    if queue not in entry:
        return b""
    existing, new = decode_checked_table(entry, 1), decode_checked_table(death, 1)
    if existing.get("queue") != new["queue"] or existing.get("reason") != new["reason"]:
        return b""
    count = existing.get("count")
    # The count may come from a publisher, so it can have any type or value.
    existing["count"] = min(count, DEATH_COUNT_MAX) + 1 if isinstance(count, int) else 1
    existing.pop(MOVED_FIELD, None)
    if attempts != NO_ATTEMPTS:
        existing[ATTEMPTS_FIELD] = int(attempts)
    else:
        existing.pop(ATTEMPTS_FIELD, None)
    return b"F" + encode_table(existing)


def _begin_entry() -> BytesWriter:
    fields = BytesWriter()
    begin_sized(fields, b"F")
    return fields


def _finish_entry(fields: BytesWriter, attempts: i64) -> bytes:
    if attempts != NO_ATTEMPTS:
        fields.write(ATTEMPTS_KEY)
        write_i64_be(fields, attempts)
    end_sized(fields, FIELDS_OFFSET)
    return fields.getvalue()


def _sized(prefix: bytes, raw: bytes) -> bytes:
    out = BytesWriter()
    write_sized(out, prefix, raw)
    return out.getvalue()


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


@final
class _Changes:
    """The changes that a death makes to a message. Messages with the same inputs share them."""

    def __init__(self, message: Message, death: Death, inputs: bytes) -> None:
        header, address = message.header, message.address
        self._death = death
        self._inputs = inputs
        self._source_address = address
        self._is_genuine = has_dead_letter_marker(header)
        self._expiration = properties.property_text(header, properties.EXPIRATION)
        queue, source = encode_name(death.queue), address[1 : 1 + address[0]]
        cc_keys = extra_routing_keys(header, CC_FIELD)
        self._deaths = DeathHistory(history_of(header, death.trust_publisher))
        is_first = not self._deaths.entries
        entry = _encode_death(message, death, queue, source, cc_keys)
        self._deaths.record(entry, queue, death.attempts)
        table, values = BytesWriter(), [death.reason.encode(), queue, source]
        for number in range(6 if is_first else 3):
            write_sized(table, _DEATH_KEYS[number], values[number % 3])
        deaths_at = begin_sized(table, X_DEATH_KEY)
        for entry in self._deaths.entries:
            table.write(entry)
        end_sized(table, deaths_at)
        self._entries = table.getvalue()
        self._removed = _REMOVED_FIELDS[int(is_first)][int(death.key is not None)]
        bcc_keys = extra_routing_keys(header, BCC_FIELD) if death.key is None else []
        own_key = split_address(address)[1] if death.key is None else death.key
        self._keys = [own_key, *cc_keys, *bcc_keys] if death.key is None else [own_key]
        self._has_bcc = bool(bcc_keys)
        self._address = encode_address(death.exchange, own_key)

    def fit(self, message: Message, death: Death, inputs: bytes) -> bool:
        return (
            inputs == self._inputs
            and message.address == self._source_address
            and death.equals(self._death)
            and has_dead_letter_marker(message.header) == self._is_genuine
            and properties.property_text(message.header, properties.EXPIRATION) == self._expiration
        )

    def change_header(self, header: bytes) -> bytes:
        if self._expiration is not None:
            header = properties.without_property(header, properties.EXPIRATION)
        return properties.with_leading_entries(header, self._entries, self._removed)

    def letter(self, message: Message, header: bytes) -> DeadLetter:
        letter = Message(0, self._address, 0, header, message.body, message.persistent)
        return DeadLetter(letter, self._keys, self._deaths, self._has_bcc)


def build_dead_letter(message: Message, details: Death) -> DeadLetter:
    """Build the dead letter for a message."""
    return DeadLetterBuilder().build(message, details)


def _encode_death(
    message: Message, details: Death, queue: bytes, source: bytes, cc_keys: list[str]
) -> bytes:
    """Encode the `x-death` entry of a first death. `source` is the message's exchange."""
    fields = _begin_entry()
    expiration = properties.property_text(message.header, properties.EXPIRATION)
    if expiration is not None:
        write_sized(fields, EXPIRATION_KEY, expiration.encode())
    fields.write(COUNT_KEY)
    write_i64_be(fields, 1)
    write_sized(fields, REASON_KEY, details.reason.encode())
    write_sized(fields, QUEUE_KEY, queue)
    fields.write(TIME_KEY)
    write_i64_be(fields, details.timestamp_s)
    write_sized(fields, EXCHANGE_KEY, source)
    keys_at = begin_sized(fields, ROUTING_KEYS_KEY)
    write_sized(fields, b"S", message.address[len(source) + 2 :])
    for key in cc_keys:
        write_sized(fields, b"S", key.encode())
    end_sized(fields, keys_at)
    return _finish_entry(fields, details.attempts)


@final
class DeadLetterBuilder:
    """Builds dead letters, reusing the previous result where possible.

    Consecutive messages usually have the same history, and are dead-lettered from the same queue
    within the same second. Only the first such message needs its history parsed.
    """

    def __init__(self) -> None:
        self._changes: _Changes | None = None
        # The headers of the previous message and of its dead letter.
        self._header = b""
        self._letter_header = b""

    def build(self, message: Message, death: Death) -> DeadLetter:
        """Build the dead letter for a message. The result's routing keys and death history may be
        shared with other results, so do not modify them.
        """
        header, changes = message.header, self._changes
        inputs = properties.select_entries(header, INPUT_FIELDS)
        if changes is None or not changes.fit(message, death, inputs):
            changes = self._changes = _Changes(message, death, inputs)
            self._header = b""
        if header != self._header:
            self._header, self._letter_header = header, changes.change_header(header)
        return changes.letter(message, self._letter_header)


def has_dead_letter_marker(header: bytes) -> bool:
    """Return whether the broker wrote this message's `x-death`."""
    position = properties.find(header, properties.HEADERS)
    return position >= 0 and occurs_at(header, position + 4, ENCODED_MARKER)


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
    return _sized(b"F", entry[FIELDS_OFFSET:] + ENCODED_MOVED_FIELD)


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
    position = properties.find_entry(header, X_DEATH_FIELD)
    if position < 0 or not occurs_at(header, position, X_DEATH_KEY):
        return entries
    position += len(X_DEATH_KEY)
    end: i64 = position + 4 + (i64(read_i32_be(header, position)) & 0xFFFFFFFF)
    position += 4
    while position < end:
        entry_end = checked_value_end(header, position)
        if i64(header[position]) == TABLE:
            entries.append(header[position:entry_end])
        position = entry_end
    return entries


def _as_name(value: object) -> str:
    """Convert a table value back to a name."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")
    return value if isinstance(value, str) else ""
