"""Detects that a broker exited during startup while a command was waiting for it."""

from __future__ import annotations

from pathlib import Path
from typing import Final, final

from amqbroker.errors import DiskError

# A broker that started at most this many seconds before the wait began is assumed to be the broker
# that the command is waiting for.
RECENT_START_S: Final = 5.0
# The interval between probes of the data directory's lock. Probes must be rare, because a broker
# that tries to acquire the lock during a probe fails to start.
POLL_INTERVAL_S: Final = 2.0


@final
class FailedStartDetector:
    """Detects a failed broker start by watching the data directory's lock file.

    A broker writes the file at startup and holds the lock until it exits. `began` is the wall-clock
    time at which the command began waiting for the broker.
    """

    def __init__(self, directory: Path, began: float) -> None:
        self._directory = directory
        self._earliest_start_at = began - RECENT_START_S
        self._next_probe_at = began + POLL_INTERVAL_S
        # The lock file's modification time, if the previous probe found the lock released.
        self._released_lock_mtime: float | None = None

    def has_exited(self, now: float) -> bool:
        """Return whether a recently started broker has exited, according to two probes in a row."""
        if now < self._next_probe_at:
            return False
        self._next_probe_at = now + POLL_INTERVAL_S
        before, self._released_lock_mtime = self._released_lock_mtime, self._probe_released_lock()
        return before is not None and before == self._released_lock_mtime

    def _probe_released_lock(self) -> float | None:
        # Imported lazily: these imports are slow, and most waits end before the first probe.
        from amqbroker.store.directory import LOCK_NAME
        from amqbroker.store.io.files import lock_holder

        try:
            started = (self._directory / LOCK_NAME).stat().st_mtime
            return (
                started
                if started >= self._earliest_start_at and not lock_holder(self._directory)
                else None
            )
        except (OSError, DiskError):
            return None
