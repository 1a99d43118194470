"""Refuses connections before they use up the file descriptors that the journal needs.

The journal fails if it cannot open its next file. Refused clients tend to retry immediately and in
large numbers, so refusals are logged at most once per second, with a count.
"""

import logging
import os
import resource
from collections.abc import Callable
from typing import Final, final

# The file descriptors that each kind of connection leaves unused. The last are for the journal and
# the segments. Operators and peers can still connect after clients have taken all of theirs.
CLIENT: Final = 96
HTTP: Final = 80
INTERNAL: Final = 64
# The minimum interval between log lines about refused connections.
LOG_INTERVAL_S: Final = 1.0

logger = logging.getLogger("amqbroker")


@final
class FileLimit:
    """Refuses connections when the process is short of file descriptors."""

    def __init__(self, call_later: Callable[[float, Callable[[], None]], object]) -> None:
        self._call_later = call_later
        self._is_log_suppressed = False
        # The number of connections refused since the last log line.
        self._unlogged_count = 0

    def admit(self, descriptor: int, name: str, reserved: int = CLIENT) -> bool:
        """Return whether enough file descriptors remain to accept a connection; log a refusal.

        The kernel assigns the lowest free number, so `descriptor` shows how many are in use.
        """
        if is_unreserved(descriptor, reserved):
            return True
        if self._is_log_suppressed:
            self._unlogged_count += 1
        else:
            self._log_refusal(f"connection {name}")
        return False

    def _log_refusal(self, subject: str) -> None:
        logger.warning(
            "%s refused: the broker may open only %d files, and reserves some for the journal. "
            "Raise the limit (ulimit -n, LimitNOFILE=) or set limits.connections_max",
            subject,
            _open_file_limit(),
        )
        self._is_log_suppressed = True
        self._call_later(LOG_INTERVAL_S, self._resume_logging)

    def _resume_logging(self) -> None:
        self._is_log_suppressed = False
        count = self._unlogged_count
        self._unlogged_count = 0
        if count > 0:
            self._log_refusal(f"{count} more connection{'s' if count > 1 else ''}")


def has_spare_files() -> bool:
    """Return whether a new connection would get a file descriptor that is not reserved."""
    try:
        with open(os.devnull, "rb") as file:
            return is_unreserved(file.fileno(), CLIENT)
    except OSError:
        return False


def is_unreserved(descriptor: int, reserved: int) -> bool:
    """Return whether a descriptor leaves `reserved` others, or fewer under a low limit."""
    limit = _open_file_limit()
    return limit < 0 or descriptor < limit - min(CLIENT, limit // 4) * reserved // CLIENT


def _open_file_limit() -> int:
    """Return the soft limit on open files, or a negative number if there is no limit."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
