"""Reads a time from a message's header."""

from datetime import UTC, datetime, timedelta
from typing import Final

from librt.strings import read_i64_be
from mypy_extensions import i64

from amqbroker.wire.properties import find_entry, find_value
from amqbroker.wire.tables import (
    BINARY,
    DATETIME_SECONDS_MAX,
    EPOCH,
    LONG_STRING,
    TIMESTAMP,
    VOID,
    checked_value_end,
    decode_checked_value,
)

NO_TIME: Final = 0
UNREADABLE: Final = -1
MILLISECOND: Final = timedelta(milliseconds=1)
# The type and the length precede the text of a string.
STRING_OFFSET: Final = 5
TEXT_BYTES_MAX: Final = 128
# The header with which RabbitMQ 4.4 delays a message in a quorum queue, and its encoded name.
DELIVERY_TIME_HEADER: Final = "x-opt-delivery-time"
DELIVERY_TIME_FIELD: Final = bytes([len(DELIVERY_TIME_HEADER)]) + DELIVERY_TIME_HEADER.encode()
LATEST_MS: Final = DATETIME_SECONDS_MAX * 1000


def time_in(header: bytes, name: str, assumes_utc: bool) -> i64:
    """Return the time in a header in Unix milliseconds, rounded up.

    Return NO_TIME if the header is missing, null, empty or before 1970. Return UNREADABLE unless it
    is an AMQP timestamp before the year 10000, or ISO 8601 text with an offset. With
    `assumes_utc`, the offset is optional.
    """
    offset = find_value(header, name)
    if offset < 0:
        return NO_TIME
    if header[offset] == TIMESTAMP:
        seconds = read_i64_be(header, offset + 1)
        return seconds * 1000 if 0 <= seconds <= DATETIME_SECONDS_MAX else UNREADABLE
    start, end = offset + STRING_OFFSET, checked_value_end(header, offset)
    if header[offset] not in (LONG_STRING, BINARY) or end - start > TEXT_BYTES_MAX:
        return UNREADABLE
    return _parse(header[start:end], assumes_utc)


def delivery_time_in(header: bytes) -> i64:
    """Return the time in DELIVERY_TIME_HEADER, in Unix milliseconds up to LATEST_MS.

    Return NO_TIME if the header is missing, null or before 1970. Return UNREADABLE unless it is an
    integer or an AMQP timestamp.

    Source: `annotate_delivery_time` in RabbitMQ's `rabbit_quorum_queue`.
    """
    start = find_entry(header, DELIVERY_TIME_FIELD)
    offset = start + len(DELIVERY_TIME_FIELD)
    if start < 0 or header[offset] == VOID:
        return NO_TIME
    if header[offset] == TIMESTAMP:
        return min(int.from_bytes(header[offset + 1 : offset + 9]) * 1000, LATEST_MS)
    value = decode_checked_value(header, offset)
    if isinstance(value, bool) or not isinstance(value, int):
        return UNREADABLE
    return min(max(value, NO_TIME), LATEST_MS)


def _parse(text: bytes, assumes_utc: bool) -> int:
    try:
        # The name of a time zone may follow the offset, in brackets.
        time = datetime.fromisoformat(text.decode().partition("[")[0].upper())
    except ValueError:
        return UNREADABLE
    if time.tzinfo is None:
        if not assumes_utc:
            return UNREADABLE
        time = time.replace(tzinfo=UTC)
    return max(-((EPOCH - time) // MILLISECOND), NO_TIME)
