"""The W3C trace context of a message, and the limit on the rate of traced messages.

Source: W3C Trace Context, section 3.2.
"""

import re
from typing import Final, final

from librt.strings import read_i32_be
from mypy_extensions import i64

from amqbroker.runtime.throttles import TokenBucket
from amqbroker.wire.properties import find_header, has_entry

TRACEPARENT_FIELD: Final = b"\x0btraceparent"
# The type codes of a long string and a byte array.
STRING_TYPES: Final = (b"S", b"x")
# Longer headers are ignored. The specification asks for 512 bytes of `tracestate`.
VALUE_BYTES_MAX: Final = 512
# The version, the trace id, the id of the parent span, and flags of which the lowest is "sampled".
# Versions after 00 may append fields.
SAMPLED_TRACEPARENT: Final = re.compile(
    rb"(?!ff)(?!00.{54})[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f][13579bdf]"
    rb"(-.*)?"
)
TRACEPARENT_LENGTH: Final = 55
# The number of traces in each of the two generations that `RateLimit` remembers.
RECENT_TRACES_MAX: Final = 4096


def sampled_traceparent(header: bytes) -> bytes:
    """Return a message's `traceparent`, or b"" if it is absent, malformed or not sampled."""
    if not has_entry(header, TRACEPARENT_FIELD):
        return b""
    value = string_header(header, "traceparent")
    return value[:TRACEPARENT_LENGTH] if SAMPLED_TRACEPARENT.fullmatch(value) else b""


def string_header(header: bytes, name: str) -> bytes:
    """Return the value of a header, or b"" unless it is a string of at most VALUE_BYTES_MAX."""
    position = find_header(header, name)
    if position < 0 or header[position : position + 1] not in STRING_TYPES:
        return b""
    length = i64(read_i32_be(header, position + 1))
    return header[position + 5 : position + 5 + length] if length <= VALUE_BYTES_MAX else b""


def trace_id_of(traceparent: bytes) -> bytes:
    """Return the trace id as hexadecimal digits."""
    return traceparent[3:35]


def parent_id_of(traceparent: bytes) -> bytes:
    """Return the id of the publisher's span as hexadecimal digits."""
    return traceparent[36:52]


@final
class RateLimit:
    """A token bucket that holds one second's messages, and prefers traces that it has seen.

    A retry or a dead letter belongs to the trace of an earlier message. It may overdraw the bucket
    by another second's messages, so that overload yields fewer traces rather than broken ones.
    """

    def __init__(self, per_second: int) -> None:
        self._bucket = TokenBucket(float(per_second), float(per_second))
        self._recent: dict[bytes, bool] = {}
        self._older: dict[bytes, bool] = {}

    def is_exhausted(self, now: float) -> bool:
        """Refill the bucket, and return whether even a message of a known trace is refused."""
        self._bucket.refill(now)
        return self._bucket.tokens < 1.0 - self._bucket.burst

    def try_spend(self, trace_id: bytes) -> bool:
        """Return whether a message may be traced. Call this only if `is_exhausted` was false."""
        bucket = self._bucket
        if bucket.tokens < 1.0 and trace_id not in self._recent and trace_id not in self._older:
            return False
        bucket.tokens -= 1.0
        self.remember(trace_id)
        return True

    def remember(self, trace_id: bytes) -> None:
        """Prefer the next messages of this trace."""
        if len(self._recent) >= RECENT_TRACES_MAX:
            self._older = self._recent
            self._recent = {}
        self._recent[trace_id] = True
