"""The two headers of a delayed message, read and edited without decoding its headers table.

While a message waits, `x-delay` is negated and `x-delayed-until` holds the end of the delay. They
are the first entries of the table, or the last ones if the message is a dead letter.
"""

from typing import Final

from librt.strings import BytesWriter, read_i64_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64

from amqbroker.exchanges.delayed import delay_in
from amqbroker.queues.dead_letters.headers import has_dead_letter_marker
from amqbroker.wire import properties
from amqbroker.wire.tables import LONG, checked_value_end, decode_checked_value

# The internal header with the end of the delay, in Unix milliseconds. Clients never see it.
DEADLINE_HEADER: Final = "x-delayed-until"

# The names as they are encoded in a table.
_DELAY_NAME: Final = b"\x07x-delay"
_DEADLINE_NAME: Final = b"\x0fx-delayed-until"
# The size of each entry with a 64-bit integer as its value.
_DELAY_BYTES: Final = 17
_DEADLINE_BYTES: Final = 25
_TABLE_SIZE_BYTES: Final = 4


def requested_delay_ms(header: bytes) -> i64:
    """Return the delay that a publisher asks for, or 0 if there is none or it is invalid."""
    position = _find_value(header, _DELAY_NAME)
    return 0 if position < 0 else delay_in(decode_checked_value(header, position))


def original_delay_ms(header: bytes) -> i64:
    """Return the whole delay of a waiting message."""
    return -_integer(header, _DELAY_NAME)


def deadline_ms(header: bytes) -> i64:
    """Return the end of a waiting message's delay, or 0 if the message has no deadline."""
    return _integer(header, _DEADLINE_NAME)


def has_only_delay(header: bytes) -> bool:
    """Return whether `x-delay` is the message's only header, so that no other need be sought."""
    start, end = properties.entries_span(header)
    return (
        start < end and _has_name(header, start, _DELAY_NAME) and _entry_end(header, start) == end
    )


def with_deadline(header: bytes, delay_ms: i64, until_ms: i64) -> bytes:
    """Return the header that a message has while it waits. A publisher's deadline is removed."""
    start, end = properties.entries_span(header)
    others = _other_entries(header, start, end)
    # The dead-letter marker must remain the first header.
    are_last = len(others) > 0 and has_dead_letter_marker(header)
    out = BytesWriter()
    out.write(header[: start - _TABLE_SIZE_BYTES])
    write_i32_be(out, i32(len(others) + _DELAY_BYTES + _DEADLINE_BYTES))
    if are_last:
        out.write(others)
    _write_entry(out, _DELAY_NAME, -delay_ms)
    _write_entry(out, _DEADLINE_NAME, until_ms)
    if not are_last:
        out.write(others)
    out.write(header[end:])
    return out.getvalue()


def without_deadline(header: bytes) -> bytes:
    """Return a waiting message's header without its deadline."""
    position = _find_value(header, _DEADLINE_NAME)
    if position < 0:
        return header
    start, end = properties.entries_span(header)
    entry_start = position - len(_DEADLINE_NAME)
    entry_end = checked_value_end(header, position)
    out = BytesWriter()
    out.write(header[: start - _TABLE_SIZE_BYTES])
    write_i32_be(out, i32(end - start - (entry_end - entry_start)))
    out.write(header[start:entry_start])
    out.write(header[entry_end:])
    return out.getvalue()


def _write_entry(out: BytesWriter, name: bytes, value: i64) -> None:
    out.write(name)
    out.append(LONG)
    write_i64_be(out, value)


def _integer(header: bytes, name: bytes) -> i64:
    """Return the value of a header that `with_deadline` has written, or 0 if it is absent."""
    position = _find_value(header, name)
    return read_i64_be(header, position + 1) if position >= 0 and header[position] == LONG else 0


def _find_value(header: bytes, name: bytes) -> i64:
    """Return the offset of the type code of the first header with this name, or -1."""
    position, end = properties.entries_span(header)
    while position < end:
        if _has_name(header, position, name):
            return position + len(name)
        position = _entry_end(header, position)
    return -1


def _other_entries(header: bytes, start: i64, end: i64) -> bytes:
    """Return the entries between two offsets, without any copy of the two headers."""
    kept = BytesWriter()
    position = start
    while position < end:
        entry_end = _entry_end(header, position)
        if _has_name(header, position, _DELAY_NAME) or _has_name(header, position, _DEADLINE_NAME):
            if start < position:
                kept.write(header[start:position])
            start = entry_end
        position = entry_end
    if start < end:
        kept.write(header[start:end])
    return kept.getvalue()


def _entry_end(header: bytes, position: i64) -> i64:
    return checked_value_end(header, position + 1 + i64(header[position]))


def _has_name(header: bytes, position: i64, name: bytes) -> bool:
    """Return whether the entry at `position` has this name, whose size is a multiple of 8."""
    if header[position] != name[0]:
        return False
    offset: i64 = 0
    while offset < len(name):
        if read_i64_be(header, position + offset) != read_i64_be(name, offset):
            return False
        offset += 8
    return True
