"""The two headers that hold a stream message's offset and arrival time.

The leader writes them once, as the first entries of the headers table. The journal, segments,
mirrors and backups carry them unchanged, so a delivery edits nothing, and both values can be read
at a fixed distance from the start of the table.
"""

from typing import Final

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64

from amqbroker.message import Entry, Message
from amqbroker.queues.hidden_headers import as_seen_by_links, without_hidden_headers
from amqbroker.wire import properties

OFFSET_HEADER: Final = "x-stream-offset"
TIME_HEADER: Final = "x-stream-time"

# The encoded names of the headers, and the type code of their values (a 64-bit integer).
_OFFSET_NAME: Final = b"\x0fx-stream-offset"
_TIME_NAME: Final = b"\x0dx-stream-time"
_INTEGER_TYPE: Final = 108
# The distance of each value from the start of the table, which begins with its 4-byte size.
_OFFSET_AT: Final = 21
_TIME_AT: Final = 44
_STAMPS_BYTES: Final = 48


def stamp(
    out: BytesWriter, message: Message, offset: i64, time_ms: i64, keeps_link_id: bool
) -> Message:
    """Return the copy of a published message that a stream stores.

    Hidden headers are removed, and so are the stamps of another stream. `out` is a scratch buffer.
    """
    header = message.header
    flags = properties.flags_of(header)
    if flags & properties.HEADERS != 0:
        header = as_seen_by_links(header) if keeps_link_id else without_hidden_headers(header)
        header = _without_stamps(header)
        flags = properties.flags_of(header)
    start = properties.offset_of(header, properties.HEADERS)
    rest = start
    table_bytes: i64 = 0
    if flags & properties.HEADERS != 0:
        table_bytes = i64(read_i32_be(header, start))
        rest += 4
    flags |= properties.HEADERS
    out.truncate(0)
    # The fixed fields are copied as integers, because a slice would need an allocation.
    write_i32_be(out, read_i32_be(header, 0))
    write_i64_be(out, properties.body_size_of(header))
    out.append(int(flags >> 8))
    out.append(int(flags & 0xFF))
    if start > properties.PROPERTIES_OFFSET:
        out.write(header[properties.PROPERTIES_OFFSET : start])
    write_i32_be(out, i32(table_bytes + _STAMPS_BYTES))
    out.write(_OFFSET_NAME)
    out.append(_INTEGER_TYPE)
    write_i64_be(out, offset)
    out.write(_TIME_NAME)
    out.append(_INTEGER_TYPE)
    write_i64_be(out, time_ms)
    out.write(header[rest:])
    return Message(0, message.address, 0, out.getvalue(), message.body, True)


def _without_stamps(header: bytes) -> bytes:
    if properties.has_entry(header, _OFFSET_NAME) or properties.has_entry(header, _TIME_NAME):
        return properties.with_first_entries(header, b"", [OFFSET_HEADER, TIME_HEADER])
    return header


def offset_of(message: Message) -> i64:
    """Return the offset of a stamped message."""
    header = message.header
    return read_i64_be(header, properties.offset_of(header, properties.HEADERS) + _OFFSET_AT)


def time_of(message: Message) -> i64:
    """Return the arrival time of a stamped message, in Unix milliseconds."""
    return time_in(message.header)


def time_in(header: bytes) -> i64:
    """Return the arrival time in the content header of a stamped message."""
    return read_i64_be(header, properties.offset_of(header, properties.HEADERS) + _TIME_AT)


def consecutive_prefix(entries: list[Entry]) -> list[Entry]:
    """Return the leading entries whose indexes and offsets are both consecutive, and whose arrival
    times do not decrease.

    A stream's segment holds only such entries, so its first offset determines all the others, and
    its last message is its newest.
    """
    first_index, first_offset = entries[0].index, offset_of(entries[0].message)
    previous_ms: i64 = 0
    for count, entry in enumerate(entries):
        header = entry.message.header
        table = properties.offset_of(header, properties.HEADERS)
        offset = read_i64_be(header, table + _OFFSET_AT)
        time_ms = read_i64_be(header, table + _TIME_AT)
        if entry.index != first_index + count or offset != first_offset + count:
            return entries[:count]
        if time_ms < previous_ms:
            return entries[:count]
        previous_ms = time_ms
    return entries
