"""The address and the version of the control socket, for the broker and its commands.

A command starts quickly because this module needs no other part of the broker.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from amqbroker.store.disk import SOCKET_NAME

CONTROL_VERSION: Final = 1
# The longest address of a Unix socket on macOS; Linux allows 107 bytes.
ADDRESS_BYTES_MAX: Final = 103
DESCRIPTORS: Final = Path("/proc/self/fd")


@contextmanager
def socket_address(folder: Path) -> Iterator[str]:
    """The address of a data folder's control socket, also if its path is longer than one may be."""
    path = str(folder / SOCKET_NAME)
    if len(os.fsencode(path)) <= ADDRESS_BYTES_MAX:
        yield path
        return
    if not DESCRIPTORS.is_dir():
        from tempfile import TemporaryDirectory

        with TemporaryDirectory() as private:
            link = Path(private, "data")
            link.symlink_to(folder.absolute())
            yield str(link / SOCKET_NAME)
        return
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"{DESCRIPTORS}/{descriptor}/{SOCKET_NAME}"
    finally:
        os.close(descriptor)
