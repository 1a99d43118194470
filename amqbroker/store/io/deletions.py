"""Deletes large files without waiting for the kernel to free their pages and blocks.

That work takes tens of milliseconds for a journal file, and happens when the last reference goes. A
file is therefore unlinked while it is open, and another thread closes it. Its name is removed at
once, so the order and the durability of deletions are those of a plain unlink.
"""

import os
from contextlib import suppress
from threading import Semaphore, Thread
from typing import Final, final

# Further deletions wait, because few descriptors are reserved for the store.
OPEN_FILES_MAX: Final = 8
# With less free space than this, a file is freed at once, because the next write may need it.
FREE_BYTES_MIN: Final = 1024 * 1024 * 1024


@final
class BackgroundDeletions:
    """The unlinked files of one directory that are still being freed."""

    def __init__(self) -> None:
        self._slots = Semaphore(OPEN_FILES_MAX)

    def unlink(self, path: str, replacement: str = "") -> None:
        """Remove a file or rename `replacement` over it, or raise OSError."""
        descriptor = -1
        with suppress(OSError):
            space = os.statvfs(path)
            # Network file systems, which have no device, cannot replace an open file atomically.
            may_open = not replacement or os.major(os.stat(path).st_dev) != 0
            if may_open and space.f_bavail * space.f_frsize >= FREE_BYTES_MIN:
                descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            if replacement:
                os.replace(replacement, path)
            else:
                os.unlink(path)
        finally:
            if descriptor >= 0:
                self._slots.acquire()
                try:
                    Thread(target=self._close, args=[descriptor], name="deletion").start()
                except RuntimeError:
                    self._close(descriptor)

    def _close(self, descriptor: int) -> None:
        with suppress(OSError):
            os.close(descriptor)
        self._slots.release()
