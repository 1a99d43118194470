"""The position of a link in a source stream.

A stream does not redeliver unacknowledged messages: each subscription starts at its
`x-stream-offset`. After a reconnect, `first` would copy the stream again, and `next` would skip the
window and everything that arrived meanwhile. The link therefore subscribes at the first offset that
the destination has not confirmed.
"""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Final, final

from amqbroker.wire.properties import headers_of
from amqbroker.wire.tables import EPOCH

if TYPE_CHECKING:
    from pamqp.common import FieldTable, FieldValue

# The name of both the consumer argument and the header of each delivery.
STREAM_OFFSET: Final = "x-stream-offset"


@final
class StreamPosition:
    """The position at which the next subscription starts."""

    def __init__(self, start: FieldValue, offset: int | None = None) -> None:
        """Start at `offset`. While that is None, use `start`, the configured `x-stream-offset`."""
        self._start = start
        # The first offset that the destination has not confirmed.
        self.offset = offset
        self._initial_offset = offset
        self._has_subscribed = False

    def subscribe(self, wall_ms: int) -> FieldTable:
        """Return the consumer arguments for a new subscription."""
        self._has_subscribed = True
        start = self._start if self.offset is None else self.offset
        if start == "next":
            # Until a delivery reveals an offset, only a timestamp can identify this position.
            self._start = EPOCH + timedelta(seconds=wall_ms // 1000)
        return {STREAM_OFFSET: start}

    def rewind(self) -> None:
        """Return to the configured start, and discard the offsets of earlier deliveries."""
        self.offset = self._initial_offset

    def on_stream_missing(self) -> None:
        """Read the next stream with this name from its beginning, if the link has read its
        predecessor. The new stream counts from 0 again, so the old offset would skip messages.
        """
        if self._has_subscribed:
            self.offset = 0

    def move_to(self, header: bytes, is_confirmed: bool) -> None:
        """Move to the message with this content header, or past it if it is confirmed."""
        offset = (headers_of(header) or {}).get(STREAM_OFFSET)
        if isinstance(offset, int) and 0 <= offset < 1 << 62:
            self.offset = offset + is_confirmed
