"""The status of a link, as commands, the HTTP API and metrics report it."""

from typing import Final

from msgspec import Struct

from amqbroker.transfer.relay.spec import LinkSpec

# The first attempt to connect is in progress.
STARTING: Final = "starting"
RUNNING: Final = "running"
# The destination has an alarm, rejects messages, or is late with a confirm.
BLOCKED: Final = "blocked"
# The last attempt failed. The state remains until an attempt succeeds.
TERMINATED: Final = "terminated"
PAUSED: Final = "paused"


class LinkStatus(Struct, frozen=True, kw_only=True):
    """A snapshot of one link. Only `spec` contains credentials, inside its `Uri` objects."""

    spec: LinkSpec
    state: str
    # The cause of the states `blocked` and `terminated`, quoting the peer's error text if any.
    reason: str = ""
    # The wall-clock time at which the link entered the state; 0 if unknown.
    since_ms: int = 0
    # The URIs in use, or those tried last.
    source_uri: str
    destination_uri: str
    # The number of messages that the destination has accepted since the link started on this node.
    forwarded: int = 0
    # The number of messages that a shovel's destination exchange has routed to no queue.
    dropped: int = 0
    # The number of messages that were received but are not confirmed yet.
    pending: int = 0
    # The number of messages until the link deletes itself; None if there is no limit.
    remaining: int | None = None
    # The number of ready messages in the source queue at the last check; None before the first,
    # and for a stream.
    backlog: int | None = None
    # The time for which pending messages have been waiting without any being confirmed.
    waiting_s: float = 0.0
    # If the source is a stream, the first offset that the destination has not confirmed.
    offset: int | None = None
    # Identifies the stream to which `offset` belongs (stream_position.py).
    offset_checksum: str = ""
    # Whether a shovel with `src-yield` leaves its source to other consumers.
    is_yielding: bool = False
    # The queue that a shovel from an exchange has declared at its source.
    own_queue: str = ""
    # Whether the link has stopped at a message that it cannot forward.
    is_refused: bool = False


def idle_status(spec: LinkSpec) -> LinkStatus:
    """Return the status of a link that no node reports as running."""
    state = PAUSED if spec.is_paused else TERMINATED if spec.error else STARTING
    return LinkStatus(
        spec=spec,
        state=state,
        reason=spec.error,
        source_uri=str(spec.source.uris[0]) if spec.source.uris else "",
        destination_uri=str(spec.destination.uris[0]) if spec.destination.uris else "",
    )
