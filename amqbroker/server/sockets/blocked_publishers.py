"""Spares every turn the check of thousands of paused publishers that wait for the same alarm."""

from typing import TYPE_CHECKING, Final, final

from amqbroker.server.sockets.pacing import CALLS_PER_ROUND

if TYPE_CHECKING:
    from amqbroker.server.sockets.connection import Connection

# For this long, the runner may overlook that a blocked publisher is being closed and must be read.
CHECK_INTERVAL_S: Final = 1.0


@final
class BlockedPublishers:
    """The connections that have been taken out of `paused`, which every turn checks."""

    def __init__(self, paused: dict[int, Connection]) -> None:
        self._paused = paused
        self.connections: dict[int, Connection] = {}
        self._check_at = 0.0

    def add(self, connection_id: int, now: float) -> None:
        """Set aside a paused connection that an alarm blocks, unless few connections are paused."""
        if len(self.connections) + len(self._paused) > CALLS_PER_ROUND:
            if not self.connections:
                self._check_at = now + CHECK_INTERVAL_S
            self.connections[connection_id] = self._paused.pop(connection_id)

    def return_if_due(self, now: float, has_alarm: bool) -> None:
        """Have the connections checked again, once in a while and when the alarm has ended."""
        if now >= self._check_at or not has_alarm:
            self._paused.update(self.connections)
            self.connections.clear()
