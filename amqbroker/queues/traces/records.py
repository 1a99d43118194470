"""The records from which the I/O layer creates spans. They refer to no object of the broker."""

from typing import Final, final

from amqbroker.message import Message
from amqbroker.queues.traces.context import string_header
from amqbroker.wire.properties import CORRELATION_ID, MESSAGE_ID, property_text

# The stages of a message. Each becomes one span.
WAIT: Final = "wait"
DELAY: Final = "delay"  # The wait in a delayed-message exchange.
DELIVER: Final = "deliver"
RETRY: Final = "retry"  # The wait after a requeue, including any backoff.
DEAD_LETTER: Final = "dead_letter"
DROP: Final = "drop"  # The message has entered no queue.

# The outcomes of a stage, in addition to the names of the ledger's reasons
# (queues/statistics/reasons.py).
DELIVERED: Final = "delivered"
DUE: Final = "due"
REQUEUED: Final = "requeued"
FAILED: Final = "failed"
# The node has stopped following the message before the stage ended.
UNKNOWN: Final = "unknown"

type Details = dict[str, str | int | bool | list[str]]


@final
class Subject:
    """A traced message in one queue. `queue` is empty if the message has reached none."""

    __slots__ = (
        "address",
        "body_bytes",
        "correlation_id",
        "is_temporary",
        "message_id",
        "queue",
        "traceparent",
        "tracestate",
        "vhost",
    )

    def __init__(
        self, traceparent: bytes, message: Message, vhost: str, queue: str, is_temporary: bool
    ) -> None:
        self.traceparent = traceparent
        self.tracestate = string_header(message.header, "tracestate")
        self.message_id = property_text(message.header, MESSAGE_ID) or ""
        self.correlation_id = property_text(message.header, CORRELATION_ID) or ""
        self.address = message.address
        self.body_bytes = len(message.body)
        self.vhost = vhost
        self.queue = queue
        self.is_temporary = is_temporary


@final
class Stage:
    """One stage of a traced message. The times are on the node's monotonic clock.

    `details` are the attributes that only this stage has, under their OpenTelemetry names.
    """

    __slots__ = ("details", "ended_at", "name", "outcome", "started_at", "subject")

    def __init__(self, subject: Subject, name: str, started_at: float) -> None:
        self.subject = subject
        self.name = name
        self.started_at = started_at
        self.ended_at = started_at
        self.outcome = UNKNOWN
        self.details: Details = {}

    def is_waiting(self) -> bool:
        """Return whether the message is waiting to be delivered."""
        return self.name in (WAIT, DELAY, RETRY)
