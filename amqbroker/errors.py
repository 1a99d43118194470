"""AMQP 0-9-1 reply codes, the exceptions that carry them, and disk errors.

A client's error raises `ChannelException`, which closes the channel, or `ConnectionException`,
which closes the connection. Both can be raised anywhere in the core. They are caught in
`Client.receive`, which sends the close method. The functions below construct them, so that each
code closes the channel or the connection exactly as in RabbitMQ.

Source: AMQP 0-9-1 section 1.1 (constants), RabbitMQ's `rabbit_framing_amqp_0_9_1`.
"""

from typing import Final, NamedTuple

REPLY_SUCCESS: Final = 200
CONTENT_TOO_LARGE: Final = 311
NO_ROUTE: Final = 312
NO_CONSUMERS: Final = 313
CONNECTION_FORCED: Final = 320
INVALID_PATH: Final = 402
ACCESS_REFUSED: Final = 403
NOT_FOUND: Final = 404
RESOURCE_LOCKED: Final = 405
PRECONDITION_FAILED: Final = 406
FRAME_ERROR: Final = 501
SYNTAX_ERROR: Final = 502
COMMAND_INVALID: Final = 503
CHANNEL_ERROR: Final = 504
UNEXPECTED_FRAME: Final = 505
RESOURCE_ERROR: Final = 506
NOT_ALLOWED: Final = 530
NOT_IMPLEMENTED: Final = 540
INTERNAL_ERROR: Final = 541

REPLY_NAMES: Final[dict[int, str]] = {
    CONTENT_TOO_LARGE: "CONTENT_TOO_LARGE",
    NO_ROUTE: "NO_ROUTE",
    NO_CONSUMERS: "NO_CONSUMERS",
    CONNECTION_FORCED: "CONNECTION_FORCED",
    INVALID_PATH: "INVALID_PATH",
    ACCESS_REFUSED: "ACCESS_REFUSED",
    NOT_FOUND: "NOT_FOUND",
    RESOURCE_LOCKED: "RESOURCE_LOCKED",
    PRECONDITION_FAILED: "PRECONDITION_FAILED",
    FRAME_ERROR: "FRAME_ERROR",
    SYNTAX_ERROR: "SYNTAX_ERROR",
    COMMAND_INVALID: "COMMAND_INVALID",
    CHANNEL_ERROR: "CHANNEL_ERROR",
    UNEXPECTED_FRAME: "UNEXPECTED_FRAME",
    RESOURCE_ERROR: "RESOURCE_ERROR",
    NOT_ALLOWED: "NOT_ALLOWED",
    NOT_IMPLEMENTED: "NOT_IMPLEMENTED",
    INTERNAL_ERROR: "INTERNAL_ERROR",
}

# A short string holds 255 bytes. RabbitMQ truncates longer texts to 252 and appends "...".
REPLY_TEXT_BYTES_MAX: Final = 255


INEQUIVALENT: Final = "inequivalent"


class Cause(NamedTuple):
    """The kind of an error and the object that it concerns, for the findings."""

    kind: str
    object_type: str
    name: str
    argument: str


class AmqpError(Exception):
    """A protocol error to report to the client.

    `class_id` and `method_id` identify the method that caused the error, and are 0 if no method
    did. The error has two explanations: RabbitMQ's wording for clients, and a clearer one for
    administrators.
    """

    def __init__(
        self,
        code: int,
        explanation: str,
        class_id: int = 0,
        method_id: int = 0,
        plain: str = "",
    ) -> None:
        super().__init__(code, explanation)
        self.code = code
        self.explanation = explanation
        self.plain_explanation = plain or explanation
        self.class_id = class_id
        self.method_id = method_id
        self.cause: Cause | None = None

    @property
    def reply_text(self) -> str:
        """The close method's text: `NAME - explanation`, at most 255 bytes of UTF-8."""
        return reply_text(self.code, self.explanation)


class ChannelException(AmqpError):
    """An error that closes the channel and leaves the connection open."""


class ConnectionException(AmqpError):
    """An error that closes the connection."""


def reply_text(code: int, explanation: str) -> str:
    """Return `NAME - explanation`, truncated to 255 bytes with "..." as in RabbitMQ."""
    # Invalid UTF-8 bytes in a routing key become question marks.
    raw = f"{REPLY_NAMES[code]} - {explanation}".encode(errors="replace")
    if len(raw) <= REPLY_TEXT_BYTES_MAX:
        return raw.decode()
    return raw[: REPLY_TEXT_BYTES_MAX - 3].decode(errors="ignore") + "..."


def access_refused(explanation: str) -> ChannelException:
    """Return a 403 error, used for a missing permission, a reserved name, a conflict with an
    exclusive consumer, or a publish to an internal exchange.
    """
    return ChannelException(ACCESS_REFUSED, explanation)


def not_found(explanation: str) -> ChannelException:
    """Return a 404 error: the queue or exchange does not exist."""
    return ChannelException(NOT_FOUND, explanation)


def resource_locked(explanation: str) -> ChannelException:
    """Return a 405 error: the queue is exclusive to another connection."""
    return ChannelException(RESOURCE_LOCKED, explanation)


def precondition_failed(explanation: str, plain: str = "") -> ChannelException:
    """Return a 406 error, used for an invalid or inequivalent argument, an unknown delivery tag, or
    a queue or exchange that is in use or not empty.
    """
    return ChannelException(PRECONDITION_FAILED, explanation, plain=plain)


def partial_commit_error() -> ChannelException:
    """Return RabbitMQ's error for a `tx.commit` during which a queue rejects a message."""
    return precondition_failed("partial tx completion")


def journal_failed_error() -> ConnectionException:
    """Return a 541 error: the disk has failed, so nothing can be made durable."""
    return ConnectionException(
        INTERNAL_ERROR, "the broker's disk failed: nothing can be made durable, see its log"
    )


def frame_error(explanation: str) -> ConnectionException:
    """Return a 501 error: a malformed frame."""
    return ConnectionException(FRAME_ERROR, explanation)


def syntax_error(explanation: str) -> ConnectionException:
    """Return a 502 error: malformed method fields."""
    return ConnectionException(SYNTAX_ERROR, explanation)


def command_invalid(explanation: str) -> ConnectionException:
    """Return a 503 error: an unknown method."""
    return ConnectionException(COMMAND_INVALID, explanation)


def channel_error(explanation: str) -> ConnectionException:
    """Return a 504 error: the channel or connection is in the wrong state for the method."""
    return ConnectionException(CHANNEL_ERROR, explanation)


def unexpected_frame(explanation: str) -> ConnectionException:
    """Return a 505 error: method, header and body frames are out of order."""
    return ConnectionException(UNEXPECTED_FRAME, explanation)


def not_allowed(explanation: str) -> ConnectionException:
    """Return a 530 error, used for a refused virtual host, an exceeded limit, an invalid
    `connection.tune-ok` value, or a duplicate consumer tag.
    """
    return ConnectionException(NOT_ALLOWED, explanation)


def not_implemented(explanation: str, plain: str = "") -> ConnectionException:
    """Return a 540 error: a feature that RabbitMQ does not implement either."""
    return ConnectionException(NOT_IMPLEMENTED, explanation, plain=plain)


# The error texts for a definition change that may have been lost in a failover.
LEADER_CHANGED: Final = "the queue has a new leader, and may not have been deleted: try again"
UNANSWERED: Final = (
    "a node or ZooKeeper has not answered within the absence timeout, and the command may still "
    "take effect: see cluster_status"
)
CONTROLLER_CHANGED: Final = (
    "another node became the controller of the cluster, and may not have the change: try again"
)


class ChangeAbandonedError(Exception):
    """A definition change may be lost, because of a new controller or an unreachable node."""


class DiskError(Exception):
    """A write, fsync or read failed. This is an expected condition, not a bug."""


class DiskFullError(DiskError):
    """A write failed for lack of space. No data is lost, and the write can be retried."""


def lost_queue_text(queue: str, node: str) -> str:
    """Return the reason for closing a client that has lost its queue."""
    return f"queue '{queue}' was deleted while node '{node}' was absent from the cluster"
