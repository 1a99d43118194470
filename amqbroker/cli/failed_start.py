"""Detects that a broker exited during startup while a command was waiting for it."""

from __future__ import annotations

from pathlib import Path
from typing import Final, final

from amqbroker.errors import DiskError

# A broker that started up to this long before the wait began counts as the awaited one.
RECENT_S: Final = 5.0
# Probe the lock rarely: a broker that tries to acquire it during a probe fails to start.
POLL_INTERVAL_S: Final = 2.0


@final
class FailedStart:
    """Watches the lock file, which a broker writes at startup and holds until it exits.

    `began` is the wall-clock time at which the wait began.
    """

    def __init__(self, directory: Path, began: float) -> None:
        self._directory = directory
        self._since = began - RECENT_S
        self._next_probe = began + POLL_INTERVAL_S
        # The lock file's modification time, if the previous probe found the lock released.
        self._released: float | None = None

    def has_exited(self, now: float) -> bool:
        """Return whether a recently started broker exited and stayed down for two probes."""
        if now < self._next_probe:
            return False
        self._next_probe = now + POLL_INTERVAL_S
        before, self._released = self._released, self._released_start()
        return before is not None and before == self._released

    def _released_start(self) -> float | None:
        # Imported lazily: these imports are slow, and most waits end before the first probe.
        from amqbroker.store.directory import LOCK_NAME
        from amqbroker.store.files import lock_holder

        try:
            started = (self._directory / LOCK_NAME).stat().st_mtime
            return started if started >= self._since and not lock_holder(self._directory) else None
        except (OSError, DiskError):
            return None
