"""Reads a time from a message's header: the time of a schedule, or the `eta` of a Celery task."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

from librt.strings import read_i64_be
from mypy_extensions import i64

from amqbroker.message import Entry, Message, evicted_message
from amqbroker.queues.deduplication.message_ids import find_value
from amqbroker.wire.tables import (
    BINARY,
    DATETIME_SECONDS_MAX,
    EPOCH,
    LONG_STRING,
    TIMESTAMP,
    checked_value_end,
)

NO_TIME: Final = 0
UNREADABLE: Final = -1
MILLISECOND: Final = timedelta(milliseconds=1)
# The type and the length precede the text of a string.
STRING_OFFSET: Final = 5
TEXT_BYTES_MAX: Final = 128
# The encoded name and type of an `eta` that is not null.
ETA_FIELD: Final = b"\x03etaS"


def time_in(header: bytes, name: str) -> i64:
    """Return the time in a header in Unix milliseconds, rounded up.

    Return NO_TIME if the header is missing, null, empty or before 1970. Return UNREADABLE unless it
    is an AMQP timestamp before the year 10000, or ISO 8601 text with an offset. The `eta` of a
    Celery task needs no offset, because Celery's workers then assume UTC.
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
    return _parse(header[start:end], header, name)


def _parse(text: bytes, header: bytes, name: str) -> int:
    try:
        # The name of a time zone may follow the offset, in brackets.
        time = datetime.fromisoformat(text.decode().partition("[")[0].upper())
    except ValueError:
        return UNREADABLE
    if time.tzinfo is None:
        if name != "eta" or find_value(header, "task") < 0:
            return UNREADABLE
        time = time.replace(tzinfo=UTC)
    return max(-((EPOCH - time) // MILLISECOND), NO_TIME)


def eta_of(message: Message) -> i64:
    """Return the `eta` of a Celery task or of an `eta_placeholder`, or else NO_TIME."""
    header = message.header
    if message.is_evicted():
        return read_i64_be(message.address, 0) if message.address else NO_TIME
    if ETA_FIELD not in header or find_value(header, "task") < 0:
        return NO_TIME
    return max(time_in(header, "eta"), NO_TIME)


def restore_eta(entry: Entry, eta_ms: i64) -> None:
    """Give a paged-out task the `eta` that its client's node has reported to a new leader."""
    if eta_ms > NO_TIME and entry.message.is_evicted():
        entry.message = eta_placeholder(entry.message.body_bytes(), eta_ms)


def eta_placeholder(body_bytes: i64, eta_ms: i64) -> Message:
    """Return the placeholder of a paged-out task. Its `address` field holds the `eta`."""
    placeholder = evicted_message(body_bytes)
    placeholder.address = int(eta_ms).to_bytes(8, "big")
    return placeholder
