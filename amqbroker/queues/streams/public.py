"""The public interface of streams."""

from amqbroker.queues.streams.queue_type import STREAM_TYPE
from amqbroker.queues.streams.retention import has_limits
from amqbroker.queues.streams.stamps import OFFSET_HEADER, offset_of, time_of
from amqbroker.queues.streams.storage import offset_in
from amqbroker.queues.streams.stream import NamedOffset, Stream, StreamError, stream_of
from amqbroker.queues.streams.subscription import (
    FIRST,
    NAME_ARGUMENT,
    NEXT,
    Subscription,
    check_subscription,
    name_of,
)

__all__ = [
    "FIRST",
    "NAME_ARGUMENT",
    "NEXT",
    "OFFSET_HEADER",
    "STREAM_TYPE",
    "NamedOffset",
    "Stream",
    "StreamError",
    "Subscription",
    "check_subscription",
    "has_limits",
    "name_of",
    "offset_in",
    "offset_of",
    "stream_of",
    "time_of",
]
