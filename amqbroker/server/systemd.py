"""The broker as a systemd service: its readiness, its log in the journal, and its sandbox."""

import logging
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final, TextIO

# The priorities of syslog(3).
_PRIORITIES: Final = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3}

logger = logging.getLogger("amqbroker")


def notify_ready() -> None:
    """Send READY=1 if NOTIFY_SOCKET is set; see sd_notify(3). A failure is only logged."""
    name = os.environ.get("NOTIFY_SOCKET")
    if not name:
        return
    # A leading `@` denotes the abstract socket namespace.
    address = "\0" + name[1:] if name.startswith("@") else name
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(b"READY=1", address)
    except OSError as error:
        logger.warning("cannot report readiness to NOTIFY_SOCKET %s: %s", name, error)


def level_prefixes(stream: TextIO) -> dict[int, str]:
    """Return the prefix for lines of each log level, if `stream` leads to the journal."""
    with suppress(AttributeError, OSError, ValueError):
        status = os.fstat(stream.fileno())
        # A process inherits the variable even if its output is redirected.
        if os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}":
            return {level: f"<{priority}>" for level, priority in _PRIORITIES.items()}
    return {}


def hidden_directory(path: Path) -> str:
    """Return the parent of `path` that PrivateTmp or ProtectHome replaces, or ""."""
    roots: dict[Path, str] = {}
    with suppress(OSError), open("/proc/self/mountinfo", errors="replace") as mounts:
        roots = {Path(fields[4]): fields[3] for fields in map(str.split, mounts)}
    mount = next((each for each in Path(os.path.realpath(path)).parents if each in roots), path)
    is_hidden = any(x in roots.get(mount, "") for x in ("/systemd-private-", "/inaccessible/dir"))
    return str(mount) if is_hidden else ""
