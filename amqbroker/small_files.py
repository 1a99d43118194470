"""Reads the small files that users supply: settings, keys, certificates and passwords."""

import errno
from pathlib import Path
from typing import Final

FILE_BYTES_MAX: Final = 4 * 1024 * 1024


def read_small_file(path: str | Path) -> bytes:
    """Return a file's content. Raises OSError, also if the file is too large or has no end."""
    with Path(path).open("rb") as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"the file is larger than {FILE_BYTES_MAX >> 20} MiB", str(path))
    return data
