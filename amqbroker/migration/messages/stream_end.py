"""Finds the end of a source stream, so that its copy can finish while publishers continue.

RabbitMQ's HTTP API does not report the end: its counts are seconds old, and exclude the messages
that retention has removed. Only a delivery reveals an offset, so two short-lived shovels, the
*probes*, subscribe to the stream one after the other:

1. `last` delivers messages that exist. On RabbitMQ it starts at the newest chunk, which may have
   thousands of messages, so it gives only a lower bound: a copy below it is slow, not finished.
2. `next` delivers only new messages, which gives an upper bound. It delivers nothing if the stream
   has no publisher, but then the copy becomes idle.
"""

from dataclasses import dataclass
from typing import Final

from amqbroker.migration.messages.shovels import Shovels, probe_name
from amqbroker.migration.objects.queues import Item, QueueKey

# The time between two attempts to start a probe.
PROBE_RETRY_S: Final = 2.0


@dataclass
class StreamEnd:
    """The bounds on the end of a stream. Each is the offset after a message that exists."""

    # False if the stream is copied until the operator stops the command.
    is_required: bool = True
    lower_bound: int | None = None
    upper_bound: int | None = None
    # The reason why the last probe failed, or "".
    error: str = ""
    _retry_at: float = 0.0

    def search(
        self, shovels: Shovels, stream: QueueKey, statuses: dict[tuple[str, str], Item], now: float
    ) -> None:
        """Start or read the current probe, and remove it from `statuses` while it is needed."""
        if self.upper_bound is not None:
            return
        start = "last" if self.lower_bound is None else "next"
        shovel = (stream.vhost, probe_name(stream, start))
        status = statuses.get(shovel)
        if status is None:
            if now >= self._retry_at:
                shovels.start_probe(stream, start)
                self._retry_at = now + PROBE_RETRY_S
        elif not self._retry_at:
            # The probe is from an interrupted run, and may predate messages that must be copied.
            return
        elif status["offset"] is None:
            self.error = status["reason"]
            if status["state"] in ("starting", "running"):
                del statuses[shovel]
        elif start == "last":
            self.lower_bound, self._retry_at = status["offset"], 0.0
        else:
            self.upper_bound = status["offset"]
