"""Stores the headers that RabbitMQ accepts but `tables.py` does not.

These are headers with a name that is not UTF-8, at any depth, and headers that are nested deeper
than DEPTH_MAX. The parser replaces each with an ordinary header in the same position:

    x-escaped-header   byte array   the original table entry: name, type and value

Every release can store, edit and replicate such a message. Consumers receive the original bytes.
"""

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from amqbroker.errors import AmqpError
from amqbroker.wire import properties
from amqbroker.wire.tables import (
    ARRAY,
    DEPTH_MAX,
    PEER_DEPTH,
    TABLE,
    checked_value_end,
    container_end,
    field_end,
    malformed_table_error,
    value_end,
)

# The encoded table entry up to the length of its value.
ENTRY_PREFIX: Final = b"\x10x-escaped-headerx"
VALUE_OFFSET: Final = 22


def escape_headers(header: bytes, allows_any_depth: bool) -> bytes:
    """Escape the unsupported headers in a content header that `check_properties` has refused.

    Raises 502 if the headers table is malformed. The caller must check the result again.
    """
    size: i64 = len(header)
    flags = properties.flags_of(header)
    if flags & properties.HEADERS == 0:
        return header
    start: i64 = properties.PROPERTIES_OFFSET
    for flag in (properties.CONTENT_TYPE, properties.CONTENT_ENCODING):
        if flags & flag != 0:
            if start >= size:
                return header
            start += 1 + i64(header[start])
    if start > size:
        return header
    end = container_end(header, start, size, 0)
    entries = BytesWriter()
    position: i64 = start + 4
    while position < end:
        entry_end = _lenient_field_end(header, position, end, allows_any_depth)
        try:
            field_end(header, position, end, PEER_DEPTH)
        except AmqpError:
            entries.write(ENTRY_PREFIX + int(entry_end - position).to_bytes(4, "big"))
        entries.write(header[position:entry_end])
        position = entry_end
    return header[:start] + len(entries).to_bytes(4, "big") + entries.getvalue() + header[end:]


def may_have_escaped_headers(header: bytes) -> bool:
    """Return whether the header has an entry that looks like an escaped header."""
    return properties.has_entry(header, ENTRY_PREFIX)


def unescape_headers(header: bytes) -> bytes:
    """Return the header as it was published."""
    if not may_have_escaped_headers(header):
        return header
    start, end = properties.entries_span(header)
    if start == end:
        return header
    entries = BytesWriter()
    position = start
    while position < end:
        entry_end = checked_value_end(header, position + 1 + i64(header[position]))
        if _is_escaped(header, position, entry_end):
            position += VALUE_OFFSET
        entries.write(header[position:entry_end])
        position = entry_end
    table = len(entries).to_bytes(4, "big") + entries.getvalue()
    return header[: start - 4] + table + header[end:]


def _is_escaped(header: bytes, start: i64, end: i64) -> bool:
    """Return whether an entry is an escaped header.

    A publisher can set a header with the same name. Its value must not reach consumers as a
    malformed entry, nor as an ordinary one that has bypassed the checks of basic.publish.
    """
    if not header.startswith(ENTRY_PREFIX, int(start)) or start + VALUE_OFFSET == end:
        return False
    try:
        if _lenient_field_end(header, start + VALUE_OFFSET, end, True) != end:
            return False
    except AmqpError:
        return False
    try:
        field_end(header, start + VALUE_OFFSET, end, PEER_DEPTH)
    except AmqpError:
        return True
    return False


def _lenient_field_end(data: bytes, position: i64, limit: i64, allows_any_depth: bool) -> i64:
    """Check only the lengths and types of a table entry, and return its end. Raises 502."""
    # The end offsets and the type codes of the containers around `position`.
    ends: list[int] = [limit]
    kinds: list[int] = [TABLE]
    while True:
        end: i64 = ends[-1]
        if kinds[-1] == TABLE:
            position += 1 + i64(data[position])
            if position >= end:
                raise malformed_table_error("a field is truncated")
        kind = data[position]
        if kind in (TABLE, ARRAY):
            depth: i64 = 0 if allows_any_depth else min(PEER_DEPTH + len(ends), DEPTH_MAX)
            ends.append(container_end(data, position + 1, end, depth))
            kinds.append(kind)
            position += 5
        else:
            position = value_end(data, position, end)
        while len(ends) > 1 and position == ends[-1]:
            ends.pop()
            kinds.pop()
        if len(ends) == 1:
            return position
