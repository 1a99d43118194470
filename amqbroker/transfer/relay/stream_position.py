"""The position of a link in a source stream.

A stream does not redeliver unacknowledged messages: each subscription starts at its
`x-stream-offset`. After a reconnect, `first` would copy the stream again, and `next` would skip the
window and everything that arrived meanwhile. The link therefore continues at the first offset that
the destination has not confirmed.

That offset is meaningless in another stream with the same name. The link remembers a checksum of
the last message that it saw, its *landmark*, and subscribes there to verify the stream:

    AT_LANDMARK  The same message arrives: continue. A different or an earlier one: the stream is
                 new. A later one: try AT_START. Nothing: try AT_END.
    AT_START     Subscribe at `first`. A later message means that retention has removed the
                 landmark. An earlier one means that the stream is new.
    AT_END       Subscribe at `last`. If the stream ends before the landmark, it is new.

A new stream is read from its beginning.
"""

from datetime import datetime, timedelta
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, final

from amqbroker.exchanges.base import Table
from amqbroker.wire.properties import decode_properties, find_header, headers_of
from amqbroker.wire.tables import EPOCH, unix_seconds

if TYPE_CHECKING:
    from pamqp.common import FieldTable, FieldValue

# The name of both the consumer argument and the header of each delivery.
STREAM_OFFSET: Final = "x-stream-offset"
# The time without a delivery, while the source responds, after which a stream has no more messages.
SILENCE_S: Final = 3.0

VERIFIED: Final = ""
AT_LANDMARK: Final = "landmark"
AT_START: Final = "first"
AT_END: Final = "last"


@final
class StreamPosition:
    """The position at which the next subscription starts."""

    def __init__(self, start: FieldValue, offset: int | None = None, checksum: str = "") -> None:
        """Start at `offset`. While that is None, use `start`, the configured `x-stream-offset`."""
        self._start = start
        # The first offset that the destination has not confirmed.
        self.offset = offset
        # The landmark as "OFFSET:DIGEST". Without a digest, only its existence is checked.
        self.checksum = checksum or (f"{offset - 1}:" if offset else "")
        # Whether the link must subscribe again, and ignores all deliveries until then.
        self.must_resubscribe = False
        # The number of times that the stream was found to be a new one.
        self.replacements = 0
        self._initial_offset = offset
        self._has_subscribed = False
        self._check = VERIFIED
        self._has_seen_earlier = False
        self._silent_since: float | None = None

    @property
    def is_verifying(self) -> bool:
        return self._check != VERIFIED or self.must_resubscribe

    @property
    def is_in_doubt(self) -> bool:
        """Whether a verification is in progress, other than waiting at an empty stream."""
        return self.is_verifying and (self._check != AT_END or self._has_seen_earlier)

    def to_table(self) -> Table:
        """Return the fields that `restore` reads."""
        if self.offset is not None:
            return {"offset": self.offset, "checksum": self.checksum}
        return {"since": unix_seconds(self._start)} if isinstance(self._start, datetime) else {}

    def restore(self, saved: Table) -> None:
        """Continue from the position of an earlier run, if `saved` has one."""
        if isinstance(offset := saved.get("offset"), int):
            self.offset, self.checksum = offset, str(saved["checksum"])
            self._has_subscribed = True
        elif isinstance(since := saved.get("since"), int):
            self._start = EPOCH + timedelta(seconds=since)

    def subscribe(self, wall_ms: int) -> FieldTable:
        """Return the consumer arguments for a new subscription."""
        self._has_subscribed = True
        if not self.must_resubscribe:
            self._check = AT_LANDMARK if self.checksum else VERIFIED
        self.must_resubscribe = self._has_seen_earlier = False
        self._silent_since = None
        if self._check != VERIFIED:
            return {STREAM_OFFSET: self._landmark() if self._check == AT_LANDMARK else self._check}
        start = self._start if self.offset is None else self.offset
        if start == "next":
            # Until a delivery reveals an offset, only a timestamp can identify this position.
            self._start = EPOCH + timedelta(seconds=wall_ms // 1000)
        return {STREAM_OFFSET: start}

    def rewind(self) -> None:
        """Return to the configured start, and discard the offsets of earlier deliveries."""
        self.offset, self.checksum = self._initial_offset, ""

    def forget(self) -> None:
        """Discard the offsets and end any verification, because the source is not a stream."""
        self.offset, self.checksum = None, ""
        self._check, self.must_resubscribe = VERIFIED, False

    def on_stream_missing(self) -> None:
        """Read the next stream with this name from its beginning, if the link has read its
        predecessor. The new stream counts from 0 again, so the old offset would skip messages.
        """
        if self._has_subscribed:
            self.offset, self.checksum = 0, ""
            self._check, self.must_resubscribe = VERIFIED, False

    def move_to(self, header: bytes, body: bytes, is_confirmed: bool, digest: str = "") -> None:
        """Move to this message, or past it if it is confirmed. A `digest` stands for the body."""
        offset = _offset_of(header)
        if offset is not None and not self.is_verifying:
            self.offset = offset + is_confirmed
            self.checksum = f"{offset}:{digest or _digest(header, body)}"

    def verify(self, header: bytes, body: bytes) -> bool:
        """Examine a delivery while `is_verifying`, and return whether to forward it."""
        offset, landmark = _offset_of(header), self._landmark()
        self._silent_since = None
        if self.must_resubscribe:
            return False
        if offset is None or (offset > landmark and self._check == AT_START):
            self._check = VERIFIED
            return True
        if offset > landmark:
            self._continue_with(AT_START if self._check == AT_LANDMARK else AT_LANDMARK)
        elif offset < landmark and self._check == AT_END:
            self._has_seen_earlier = True
        elif offset == landmark and self.checksum.partition(":")[2] in ("", _digest(header, body)):
            self._check = VERIFIED
            return offset >= (self.offset or 0)
        else:
            self._start_new_stream()
        return False

    def on_source_responded(self, now: float) -> None:
        """Move a verification to its next step if nothing has been delivered for SILENCE_S."""
        if self._silent_since is None:
            self._silent_since = now
        if now - self._silent_since < SILENCE_S or self.must_resubscribe:
            return
        if self._check in (AT_LANDMARK, AT_START):
            self._continue_with(AT_END)
        elif self._check == AT_END and self._has_seen_earlier:
            self._start_new_stream()

    def _landmark(self) -> int:
        return int(self.checksum.partition(":")[0] or 0)

    def _continue_with(self, check: str) -> None:
        self._check, self.must_resubscribe = check, True

    def _start_new_stream(self) -> None:
        self.offset, self.checksum = 0, ""
        self.replacements += 1
        self._continue_with(VERIFIED)


def _offset_of(header: bytes) -> int | None:
    if find_header(header, STREAM_OFFSET) < 0:
        return None
    offset = (headers_of(header) or {}).get(STREAM_OFFSET)
    return offset if isinstance(offset, int) and 0 <= offset < 1 << 62 else None


def landmark_digest(header: bytes, body: bytes) -> str:
    """Return what `move_to` needs to know about a body."""
    return "" if _offset_of(header) is None else _digest(header, body)


def _digest(header: bytes, body: bytes) -> str:
    """Hash a message, without the `x-` headers, which its broker may change."""
    properties = decode_properties(header)
    properties.pop("headers", None)
    headers = headers_of(header) or {}
    own = [(name, headers[name]) for name in sorted(headers) if not name.startswith("x-")]
    return blake2b(repr((properties, own)).encode() + body, digest_size=8).hexdigest()
