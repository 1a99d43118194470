"""I/O errors and slow syncs on a broker's disk, through the preloaded library io_errors.c."""

import mmap
import os
import subprocess
from pathlib import Path
from typing import Final

from interop.failures.disks.cases import IO_ERRORS

# The indexes of the 64-bit fields of the library's state.
_OPERATION, _INODE, _FAILURES, _SYNC_DELAY_US = _FIELDS = range(4)
_SOURCE: Final = Path(__file__).with_suffix(".c")


def build_library(folder: Path) -> Path:
    """Compile the library into this directory, and return its path."""
    library = folder / "io_errors.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, _SOURCE, "-ldl"], check=True)
    return library


class IoErrors:
    """Controls the errors of a process that was started with `environment`."""

    def __init__(self, library: Path, state_file: Path, directory: Path) -> None:
        state_file.write_bytes(bytes(8 * len(_FIELDS)))
        with state_file.open("r+b") as file:
            self._state = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self._bad_file: int | None = None
        self.environment = {
            "LD_PRELOAD": str(library),
            "IO_ERRORS_STATE": str(state_file),
            "IO_ERRORS_DIRECTORY": str(directory.resolve()),
        }

    @property
    def failures(self) -> int:
        """The number of calls that have failed since `start`."""
        return self._state[_FAILURES]

    def start(self, error: str, file: Path | None = None) -> None:
        """Make an operation fail on all files, or on one file but not on its replacement."""
        if file is not None:
            # While the file is open, no other file can get its inode.
            self._bad_file = os.open(file, os.O_RDONLY)
        self._state[_INODE] = 0 if file is None else file.stat().st_ino
        self._state[_FAILURES] = 0
        self._state[_OPERATION] = IO_ERRORS.index(error) + 1

    def delay_syncs(self, seconds: float) -> None:
        """Make every sync of the process take this much longer."""
        self._state[_SYNC_DELAY_US] = round(seconds * 1_000_000)

    def is_unreadable(self, file: Path) -> bool:
        """Return whether this path still names the file that was passed to `start`."""
        try:
            return self._bad_file is not None and file.stat().st_ino == self._state[_INODE]
        except FileNotFoundError:
            return False

    def stop(self) -> None:
        self._state[_OPERATION] = 0
        if self._bad_file is not None:
            os.close(self._bad_file)
            self._bad_file = None
