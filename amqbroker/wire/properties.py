"""Reads and edits message properties directly in the encoded content header.

`header` is always the payload of a content header frame:

    short     short    longlong    short   properties, in the order of their flags
    +-------+--------+-----------+-------+----------------------------------------------------+
    | class | weight | body size | flags | content_type content_encoding headers ...          |
    +-------+--------+-----------+-------+----------------------------------------------------+

`check_properties` validates a header once, at publish time. All other functions assume a valid
header and do no error checking. Headers that the broker builds (`encode_header`, `with_entries` and
so on) are valid by construction. An edit preserves all other properties byte for byte.

String properties may be invalid UTF-8 and pass through unchanged; `property_text` replaces the
invalid bytes with U+FFFD.

Source: AMQP 0-9-1 section 4.2.6.1; RabbitMQ's `rabbit_framing_amqp_0_9_1` (`decode_properties`),
which rejects trailing bytes and a second flags word.
"""

from datetime import datetime
from typing import Final, final

from librt.strings import BytesWriter, read_i16_be, read_i32_be, read_i64_be
from mypy_extensions import i64, u8
from pamqp.common import FieldTable

from amqbroker.errors import syntax_error
from amqbroker.message import LateTimestamp
from amqbroker.wire.frames import CLASS_BASIC
from amqbroker.wire.tables import (
    LENGTH_PREFIXED,
    PEER_DEPTH,
    SIZES,
    VOID,
    begin_sized,
    checked_value_end,
    container_end,
    decode_checked_table,
    decode_timestamp,
    encode_table,
    end_sized,
    field_end,
    occurs_at,
    unix_seconds,
    write_sized,
)

# Property flags, in wire order.
CONTENT_TYPE: Final = 0x8000
CONTENT_ENCODING: Final = 0x4000
HEADERS: Final = 0x2000
DELIVERY_MODE: Final = 0x1000
PRIORITY: Final = 0x0800
CORRELATION_ID: Final = 0x0400
REPLY_TO: Final = 0x0200
EXPIRATION: Final = 0x0100
MESSAGE_ID: Final = 0x0080
TIMESTAMP: Final = 0x0040
TYPE: Final = 0x0020
USER_ID: Final = 0x0010
APP_ID: Final = 0x0008
CLUSTER_ID: Final = 0x0004
ANOTHER_FLAG_WORD: Final = 0x0001

FLAGS: Final[dict[str, int]] = {
    "content_type": CONTENT_TYPE,
    "content_encoding": CONTENT_ENCODING,
    "headers": HEADERS,
    "delivery_mode": DELIVERY_MODE,
    "priority": PRIORITY,
    "correlation_id": CORRELATION_ID,
    "reply_to": REPLY_TO,
    "expiration": EXPIRATION,
    "message_id": MESSAGE_ID,
    "timestamp": TIMESTAMP,
    "type": TYPE,
    "user_id": USER_ID,
    "app_id": APP_ID,
    "cluster_id": CLUSTER_ID,
}

# Flag mask of the properties that are not short strings.
NON_STRING_FLAGS: Final = HEADERS | DELIVERY_MODE | PRIORITY | TIMESTAMP
ONE_BYTE_FLAGS: Final = DELIVERY_MODE | PRIORITY

BODY_SIZE_OFFSET: Final = 4
FLAGS_OFFSET: Final = 12
PROPERTIES_OFFSET: Final = 14

PERSISTENT: Final = 2
SHORT_STRING_MAX: Final = 255

# The traits of a header, which `check_properties` notes so that nothing has to scan it again.
IS_PERSISTENT: Final = 1
HAS_CC: Final = 2  # a CC or BCC header
# A property that the broker may have to refuse or rewrite: CC, BCC, a header that starts with "x-",
# a user id, a possible direct reply-to, or an expiration that is not obviously valid.
NEEDS_CHECKS: Final = 4

# The first bytes of header names as big-endian integers.
BCC_PREFIX: Final = 0x03424343  # the length 3 and "BCC"
CC_PREFIX: Final = 0x024343  # the length 2 and "CC"
RESERVED_PREFIX: Final = 0x782D  # "x-"
DIRECT_REPLY_TO_LENGTH: Final = 21  # "amq.rabbitmq.reply-to"
# Any expiration with this many digits is below the limit of ten years.
PLAIN_EXPIRATION_DIGITS_MAX: Final = 11
ZERO_DIGIT: Final = 0x30
# The encoded size of an empty string, array or table: a type byte and a 32-bit length.
_EMPTY_VALUE_BYTES: Final = 5


@final
class Fields:
    """A few names of headers, prepared for searches in encoded tables."""

    def __init__(self, names: list[str]) -> None:
        self._encoded = [name.encode() for name in names]
        # A bit for each length of a name rules out most entries.
        self._lengths: i64 = 0
        for name in self._encoded:
            self._lengths |= i64(1) << (i64(len(name)) & 31)

    def has_name_at(self, table: bytes, position: i64) -> bool:
        """Return whether the entry at this offset has one of the names."""
        length: i64 = table[position]
        if self._lengths >> (length & 31) & 1 == 0:
            return False
        for name in self._encoded:
            if len(name) == length and occurs_at(table, position + 1, name):
                return True
        return False


def check_properties(header: bytes) -> i64:
    """Validate a content header from a peer, and return its traits, such as IS_PERSISTENT.

    Raises 502 for a truncated property, trailing bytes or a malformed headers table. The parser has
    already checked the 14-byte fixed part: class, weight and body size.
    """
    size: i64 = len(header)
    flags = flags_of(header)
    if flags & ANOTHER_FLAG_WORD != 0:
        raise syntax_error("content properties have a second flags word")
    traits: i64 = NEEDS_CHECKS if flags & USER_ID != 0 else 0
    position: i64 = PROPERTIES_OFFSET
    remaining: i64 = flags & -CLUSTER_ID
    flag: i64 = CONTENT_TYPE
    while remaining != 0:
        if remaining & flag != 0:
            remaining ^= flag
            if flag == HEADERS:
                end = container_end(header, position, size, PEER_DEPTH)
                traits |= _check_headers(header, position + 4, end)
            else:
                end = _end_of(header, flag, position) if position < size else size + 1
                if end > size:
                    raise syntax_error("content properties are truncated")
                traits |= _traits_of(header, flag, position)
            position = end
        flag >>= 1
    if position != size:
        raise syntax_error(f"{size - position} extra bytes after the last content property")
    return traits


def _check_headers(header: bytes, position: i64, end: i64) -> i64:
    """Validate the entries of the headers table, and return the traits that their names imply."""
    traits: i64 = 0
    while position < end:
        entry_end = field_end(header, position, end, PEER_DEPTH)
        length: i64 = header[position]
        if length >= 2:
            # The length byte and three more bytes. At least a type code follows the name.
            prefix = i64(read_i32_be(header, position))
            if prefix == BCC_PREFIX or prefix >> 8 == CC_PREFIX:
                traits |= HAS_CC | NEEDS_CHECKS
            elif prefix >> 8 & 0xFFFF == RESERVED_PREFIX:
                traits |= NEEDS_CHECKS
        position = entry_end
    return traits


def _traits_of(header: bytes, flag: i64, position: i64) -> i64:
    """Return the traits that a property other than the headers table implies."""
    first: i64 = header[position]
    if flag == DELIVERY_MODE:
        return IS_PERSISTENT if first == PERSISTENT else 0
    if flag == REPLY_TO:
        return NEEDS_CHECKS if first == DIRECT_REPLY_TO_LENGTH else 0
    if flag == EXPIRATION:
        return NEEDS_CHECKS if _plain_expiration(header, position) < 0 else 0
    return 0


def _plain_expiration(header: bytes, position: i64) -> i64:
    """Return the expiration at `position` if it is a short string of digits, or else -1."""
    length: i64 = header[position]
    if length == 0 or length > PLAIN_EXPIRATION_DIGITS_MAX:
        return -1
    value: i64 = 0
    end: i64 = position + length
    while position < end:
        position += 1
        digit: i64 = i64(header[position]) - ZERO_DIGIT
        if digit < 0 or digit > 9:
            return -1
        value = value * 10 + digit
    return value


def expiration_ms(header: bytes) -> i64:
    """Return the expiration, which basic.publish has validated, or -1 if it is absent."""
    position = find(header, EXPIRATION)
    if position < 0:
        return -1
    value = _plain_expiration(header, position)
    return value if value >= 0 else int(property_text(header, EXPIRATION) or "0")


def flags_of(header: bytes) -> i64:
    """Return the property flags, which say which properties are present."""
    return i64(read_i16_be(header, FLAGS_OFFSET)) & 0xFFFF


def body_size_of(header: bytes) -> i64:
    """Return the body size in bytes."""
    return read_i64_be(header, BODY_SIZE_OFFSET)


def priority_of(header: bytes, default: i64 = 0) -> i64:
    """Return the priority, or `default` if it is absent."""
    position = find(header, PRIORITY)
    return i64(header[position]) if position >= 0 else default


def headers_of(header: bytes) -> FieldTable | None:
    """Return the decoded headers table, or None if it is absent."""
    position = find(header, HEADERS)
    return decode_checked_table(header, position) if position >= 0 else None


def property_text(header: bytes, flag: i64) -> str | None:
    """Return the string property with this flag, or None if it is absent."""
    position = find(header, flag)
    if position < 0:
        return None
    start: i64 = position + 1
    return header[start : start + i64(header[position])].decode(errors="replace")


def property_as_text(header: bytes, name: str) -> str | None:
    """Return the string or timestamp property `name` as a string, or None if it is absent.

    `name` is a key of FLAGS. A timestamp is formatted as seconds in decimal.
    """
    flag = FLAGS[name]
    if flag != TIMESTAMP:
        return property_text(header, flag)
    position = find(header, TIMESTAMP)
    return str(read_i64_be(header, position)) if position >= 0 else None


def find(header: bytes, flag: i64) -> i64:
    """Return the offset of a property, or -1 if it is absent."""
    if flags_of(header) & flag == 0:
        return -1
    return offset_of(header, flag)


def offset_of(header: bytes, wanted: i64) -> i64:
    """Return the offset at which a property starts, or would start if it were present."""
    preceding: i64 = flags_of(header) & -(wanted << 1)
    position: i64 = PROPERTIES_OFFSET
    flag: i64 = CONTENT_TYPE
    while preceding != 0:
        if preceding & flag != 0:
            preceding ^= flag
            position = _end_of(header, flag, position)
        flag >>= 1
    return position


def _end_of(header: bytes, flag: i64, position: i64) -> i64:
    """Return the end offset of the property that starts at `position`."""
    if flag & NON_STRING_FLAGS == 0:
        return position + 1 + i64(header[position])
    if flag & ONE_BYTE_FLAGS != 0:
        return position + 1
    if flag == TIMESTAMP:
        return position + 8
    return position + 4 + (i64(read_i32_be(header, position)) & 0xFFFFFFFF)


def with_edited_headers(header: bytes, changes: FieldTable, removed: list[str]) -> bytes:
    """Return the header with `changes` prepended to its headers table.

    All existing entries with a key in `changes` or `removed` are deleted, including duplicates. The
    other entries are preserved byte for byte.
    """
    return with_first_entries(header, encode_table(changes)[4:], [*changes, *removed])


def with_first_entries(header: bytes, entries: bytes, removed: list[str]) -> bytes:
    """Return a copy of `header` with table `entries` prepended and `removed` keys deleted."""
    return with_leading_entries(header, entries, Fields(removed))


def with_leading_entries(header: bytes, entries: bytes, removed: Fields) -> bytes:
    """Like `with_first_entries`, for a caller that has prepared the names."""
    table_at, out = offset_of(header, HEADERS), BytesWriter()
    position, end = entries_span(header)
    entries_at = begin_sized(out, header[:table_at])
    out[FLAGS_OFFSET] = u8(i64(header[FLAGS_OFFSET]) | HEADERS >> 8)
    out.write(entries)
    kept = position
    while position < end:
        entry_end = checked_value_end(header, position + 1 + i64(header[position]))
        if removed.has_name_at(header, position):
            if kept < position:
                out.write(header[kept:position])
            kept = entry_end
        position = entry_end
    if kept < end:
        out.write(header[kept:end])
    end_sized(out, entries_at)
    out.write(header[max(table_at, end) :])
    return out.getvalue()


def with_last_entries(header: bytes, moved: list[str]) -> bytes:
    """Return the header with the entries named in `moved` shifted to the end of its table."""
    fields = Fields(moved)
    others = with_leading_entries(header, b"", fields)
    return with_appended_entries(others, select_entries(header, fields))


def with_appended_entries(header: bytes, entries: bytes) -> bytes:
    """Return a copy of `header` with table `entries` appended."""
    start, end = entries_span(header)
    return with_entries(header, header[start:end] + entries)


def without_entry(header: bytes, start: i64, end: i64, keeps_empty_table: bool) -> bytes:
    """Return a copy of `header` without the table entry between these offsets."""
    first, last = entries_span(header)
    entries = header[first:start] + header[end:last]
    if entries or keeps_empty_table:
        return with_entries(header, entries)
    return without_property(header, HEADERS)


def entries_span(header: bytes) -> tuple[i64, i64]:
    """Return the start and end offsets of the headers table's entries; (0, 0) if it is absent."""
    position = find(header, HEADERS)
    if position < 0:
        return 0, 0
    return position + 4, _end_of(header, HEADERS, position)


def has_entry(header: bytes, field: bytes) -> bool:
    """Return whether an entry of the headers table begins with `field`, a length-prefixed name.

    The header may be the empty one of an evicted message.
    """
    return len(header) > 0 and find_entry(header, field) >= 0


def find_entry(header: bytes, prefix: bytes) -> i64:
    """Return the offset of the first entry of the headers table with this prefix, or -1."""
    position, end = entries_span(header)
    while position < end:
        length: i64 = header[position]
        if length == i64(prefix[0]) and occurs_at(header, position, prefix):
            return position
        position = checked_value_end(header, position + 1 + length)
    return -1


def find_header(header: bytes, name: str) -> i64:
    """Return the offset of the type byte of the first header with this name, or -1 if absent."""
    position, end = entries_span(header)
    encoded = name.encode() if position < end else b""
    while position < end:
        length: i64 = header[position]
        if length == len(encoded) and occurs_at(header, position + 1, encoded):
            return position + 1 + length
        position = checked_value_end(header, position + 1 + length)
    return -1


def find_value(header: bytes, name: str) -> i64:
    """Return the offset of a header's value, or -1 if it is missing, null or empty."""
    offset = find_header(header, name) if flags_of(header) & HEADERS != 0 else -1
    if offset < 0 or i64(header[offset]) == VOID:
        return -1
    is_sized = i64(SIZES[header[offset]]) == LENGTH_PREFIXED
    return (
        -1
        if is_sized and checked_value_end(header, offset) == offset + _EMPTY_VALUE_BYTES
        else offset
    )


def select_headers(header: bytes, names: dict[bytes, int]) -> bytes:
    """Return the encoded entries of the headers table whose names are keys of `names`."""
    position = find(header, HEADERS)
    if position < 0:
        return b""
    end = _end_of(header, HEADERS, position)
    position += 4
    selected: list[bytes] = []
    while position < end:
        key_end: i64 = position + 1 + i64(header[position])
        entry_end = checked_value_end(header, key_end)
        if header[position + 1 : key_end] in names:
            selected.append(header[position:entry_end])
        position = entry_end
    return selected[0] if len(selected) == 1 else b"".join(selected)


def select_entries(header: bytes, fields: Fields) -> bytes:
    """Return the encoded entries of the headers table that have one of these names."""
    position, end = entries_span(header)
    selected = b""
    others: list[bytes] | None = None
    while position < end:
        entry_end = checked_value_end(header, position + 1 + i64(header[position]))
        if fields.has_name_at(header, position):
            if len(selected) == 0:
                selected = header[position:entry_end]
            else:
                others = others or [selected]
                others.append(header[position:entry_end])
        position = entry_end
    return selected if others is None else b"".join(others)


def with_entries(header: bytes, entries: bytes) -> bytes:
    """Return a copy of `header` whose headers table consists of these entries."""
    start, out = offset_of(header, HEADERS), BytesWriter()
    write_sized(out, header[:start], entries)
    out[FLAGS_OFFSET] = u8(i64(header[FLAGS_OFFSET]) | HEADERS >> 8)
    out.write(header[max(start, entries_span(header)[1]) :])
    return out.getvalue()


def with_reply_to(header: bytes, reply_to: str) -> bytes:
    """Return the header with its reply_to property replaced."""
    return _with_property(header, REPLY_TO, _short_string(reply_to))


def with_properties(header: bytes, values: FieldTable) -> bytes:
    """Return the header with the given properties replaced. Their names are keys of FLAGS."""
    for name, value in values.items():
        header = _with_property(header, FLAGS[name], _encode_property(name, FLAGS[name], value))
    return header


def without_property(header: bytes, flag: i64) -> bytes:
    """Return the header with one property removed."""
    return _with_property(header, flag, None)


def _with_property(header: bytes, flag: i64, value: bytes | None) -> bytes:
    """Return the header with one property set to the encoded `value`, or removed if it is None."""
    flags = flags_of(header)
    start = offset_of(header, flag)
    end = _end_of(header, flag, start) if flags & flag != 0 else start
    out = BytesWriter()
    out.write(header[:FLAGS_OFFSET])
    flags = flags & ~flag if value is None else flags | flag
    out.append(int(flags >> 8))
    out.append(int(flags & 0xFF))
    out.write(header[PROPERTIES_OFFSET:start])
    if value is not None:
        out.write(value)
    out.write(header[end:])
    return out.getvalue()


def decode_properties(header: bytes) -> FieldTable:
    """Return all properties that are present, keyed by their names in FLAGS."""
    found: FieldTable = {}
    flags = flags_of(header)
    position: i64 = PROPERTIES_OFFSET
    for name, flag in FLAGS.items():
        if flags & flag == 0:
            continue
        end = _end_of(header, flag, position)
        if flag & NON_STRING_FLAGS == 0:
            found[name] = header[position + 1 : end].decode(errors="replace")
        elif flag == HEADERS:
            found[name] = decode_checked_table(header, position)
        elif flag == TIMESTAMP:
            found[name] = decode_timestamp(header, position)
        else:
            found[name] = header[position]
        position = end
    return found


def encode_header(body_size: int, properties: FieldTable) -> bytes:
    """Encode a content header for a message that the broker creates.

    The property names are the keys of FLAGS. Raises ValueError or TypeError for an unknown name or
    an invalid value.
    """
    unknown = [name for name in properties if name not in FLAGS]
    if unknown:
        raise ValueError(f"no such message property: {unknown[0]}")
    flags = 0
    values = BytesWriter()
    for name, flag in FLAGS.items():
        if name in properties:
            flags |= flag
            values.write(_encode_property(name, flag, properties[name]))
    out = BytesWriter()
    out.write(CLASS_BASIC.to_bytes(2, "big"))
    out.write(b"\0\0")
    out.write(body_size.to_bytes(8, "big"))
    out.write(flags.to_bytes(2, "big"))
    out.write(values.getvalue())
    return out.getvalue()


def _encode_property(name: str, flag: int, value: object) -> bytes:
    if flag == HEADERS and isinstance(value, dict):
        return encode_table(value)
    if flag == TIMESTAMP:
        if isinstance(value, datetime):
            return unix_seconds(value).to_bytes(8, "big")
        if isinstance(value, LateTimestamp):
            return value.seconds.to_bytes(8, "big")
        if isinstance(value, int):
            return value.to_bytes(8, "big")
    if flag & ONE_BYTE_FLAGS and isinstance(value, int):
        return bytes([value])
    if flag & NON_STRING_FLAGS == 0 and isinstance(value, str):
        return _short_string(value)
    raise TypeError(f"the message property {name} cannot be a {type(value).__name__}")


def _short_string(text: str) -> bytes:
    encoded = text.encode()
    if len(encoded) > SHORT_STRING_MAX:
        raise ValueError(f"{text!r} is longer than {SHORT_STRING_MAX} bytes")
    return bytes([len(encoded)]) + encoded
