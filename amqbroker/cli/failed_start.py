"""Lets a command that waits for a broker detect that its start has failed.

A broker that cannot start appends the reason to the process id in its lock file, which the next
start overwrites. One that is killed leaves no reason, so the detector also watches the lock.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, final

import click

from amqbroker import presence
from amqbroker.console.exits import Failure
from amqbroker.errors import DiskError

# A broker that started at most this many seconds before the wait began is assumed to be the broker
# that the command is waiting for.
RECENT_START_S: Final = 5.0
# The interval between probes of the data directory's lock. Probes must be rare, because a broker
# that tries to acquire the lock during a probe fails to start.
POLL_INTERVAL_S: Final = 2.0
# That of store/directory.py, which is slow to import.
LOCK_NAME: Final = "lock"


def _stored_failure(directory: Path) -> tuple[str, float]:
    """Return the reason for which the last start has failed and its time, or ("", 0)."""
    path = directory / LOCK_NAME
    try:
        return path.read_text(errors="replace").partition("\n")[2], path.stat().st_mtime
    except OSError:
        return "", 0.0


@final
class StartAttempt:
    """A block that stores the error with which it exits, unless the broker has started."""

    def __init__(self, config_file: str | None, data_dir: str | None) -> None:
        self._config_file = config_file
        self._data_dir = data_dir
        self._has_begun = False
        self._has_succeeded = False

    def begin_in(self, directory: Path) -> None:
        """Note the data directory, and remove the reason of an earlier failure from it."""
        self._data_dir = str(directory)
        self._has_begun = True
        if _stored_failure(directory)[0]:
            with suppress(OSError):
                os.truncate(directory / LOCK_NAME, 0)

    def succeed(self) -> None:
        self._has_succeeded = True

    def __enter__(self) -> StartAttempt:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Failure) and not self._has_succeeded:
            self._store("\n".join(error.lines))

    def _store(self, reason: str) -> None:
        from amqbroker.config import ConfigError
        from amqbroker.console.data_dir import configured_data_dir
        from amqbroker.store.io.files import DirectoryLock

        with suppress(OSError, ValueError, DiskError, ConfigError, click.UsageError):
            # A pipe cannot be read again.
            config = self._config_file
            if not self._data_dir and config and not presence.is_file(Path(config)):
                return
            directory = configured_data_dir(self._config_file, self._data_dir)
            # After `begin_in`, the broker creates the directory, but only once it has its keys.
            if not self._has_begun:
                directory.mkdir(mode=0o700, exist_ok=True)
            # A new lock file could lock out the owner, or hide an unfinished restore.
            is_new = not presence.exists(directory / LOCK_NAME)
            if is_new and (
                directory.stat().st_uid != os.geteuid() or any(directory.glob("restore.*"))
            ):
                return
            lock = DirectoryLock(directory)
            try:
                with (directory / LOCK_NAME).open("a", errors="replace") as file:
                    file.write(reason)
            finally:
                lock.release()


@final
class FailedStartDetector:
    """Detects a failed broker start by watching the data directory's lock file.

    A broker writes the file at startup and holds the lock until it exits. `began` is the wall-clock
    time at which the command began waiting for the broker.
    """

    def __init__(self, directory: Path, began: float) -> None:
        self._directory = directory
        self._began = began
        self._earliest_start_at = began - RECENT_START_S
        self._next_probe_at = began + POLL_INTERVAL_S
        # The lock file's modification time, if the previous probe found the lock released.
        self._released_lock_mtime: float | None = None

    def reason(self, now: float) -> str:
        """Return the error of the start that the command is waiting for, or "" if there is none."""
        reason, failed_at = _stored_failure(self._directory)
        # A new start has one poll interval to remove a reason from before the wait.
        age_max_s = RECENT_START_S if now >= self._began + POLL_INTERVAL_S else 0.0
        return reason if failed_at >= self._began - age_max_s else ""

    def has_exited(self, now: float) -> bool:
        """Return whether a recently started broker has exited, according to two probes in a row."""
        if now < self._next_probe_at:
            return False
        self._next_probe_at = now + POLL_INTERVAL_S
        before, self._released_lock_mtime = self._released_lock_mtime, self._probe_released_lock()
        return before is not None and before == self._released_lock_mtime

    def _probe_released_lock(self) -> float | None:
        # Imported lazily: these imports are slow, and most waits end before the first probe.
        from amqbroker.store.io.files import lock_holder

        try:
            started = (self._directory / LOCK_NAME).stat().st_mtime
            return (
                started
                if started >= self._earliest_start_at and not lock_holder(self._directory)
                else None
            )
        except OSError, DiskError:
            return None
