"""Notices that the broker for which a command waits has exited during its start."""

from __future__ import annotations

from pathlib import Path
from typing import Final, final

from amqbroker.errors import DiskError

# A start so shortly before the wait is taken for the awaited one.
RECENT_S: Final = 5.0
# The lock is tested rarely, because a broker that tries to take it at that moment fails.
LOOK_S: Final = 2.0


@final
class FailedStart:
    """Watches the lock file, which every start writes and holds. `began` is wall-clock time."""

    def __init__(self, folder: Path, began: float) -> None:
        self._folder = folder
        self._since = began - RECENT_S
        self._look_at = began + LOOK_S
        # The modification time of the lock file, if the last look found it released.
        self._released: float | None = None

    def is_seen(self, now: float) -> bool:
        """Whether a recent start has ended, and no other has followed between two looks."""
        if now < self._look_at:
            return False
        self._look_at = now + LOOK_S
        before, self._released = self._released, self._released_start()
        return before is not None and before == self._released

    def _released_start(self) -> float | None:
        # Most waits are over before these slow imports are needed.
        from amqbroker.store.directory import LOCK_NAME
        from amqbroker.store.files import folder_user

        try:
            started = (self._folder / LOCK_NAME).stat().st_mtime
            return started if started >= self._since and not folder_user(self._folder) else None
        except (OSError, DiskError):
            return None
