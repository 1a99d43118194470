"""Notices the clients that read a queue with `basic.get`, which no broker lists as consumers."""

from dataclasses import replace
from typing import Final, final

from amqbroker.migration.objects.queues import QueueKey, Queues

# A client counts as a consumer for this long after its last request.
PRESENCE_S: Final = 60.0


@final
class Pollers:
    """The polled queues of one broker."""

    def __init__(self) -> None:
        self._gets: dict[QueueKey, int] = {}
        self._polled_at: dict[QueueKey, float] = {}

    def as_consumers(self, queues: Queues, now: float) -> Queues:
        """Return the queues, with a consumer for each one that was polled recently."""
        for key, queue in queues.items():
            if queue.gets > self._gets.get(key, queue.gets):
                self._polled_at[key] = now
        self._gets = {key: queue.gets for key, queue in queues.items()}
        return queues | {
            key: replace(queues[key], consumers=1, is_only_polled=True)
            for key, time in self._polled_at.items()
            if key in queues and not queues[key].consumers and now - time < PRESENCE_S
        }
