"""The address and protocol version of the control socket, shared by the broker and the CLI.

This module must not import the rest of the broker, so that CLI commands start quickly.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from amqbroker import SOCKET_NAME, presence

CONTROL_VERSION: Final = 1
# The maximum length of a Unix socket path on macOS; Linux allows 107 bytes.
ADDRESS_BYTES_MAX: Final = 103
PROC_FD_DIRECTORY: Final = Path("/proc/self/fd")
# The ALPN name of a control listener tells a new machine whether the node encrypts its data.
PROTOCOL_BY_ENCRYPTION: Final = {False: "amqbroker-plaintext", True: "amqbroker-encrypted"}


@contextmanager
def socket_address(directory: Path) -> Iterator[str]:
    """Yield the address of a data directory's control socket.

    If the path is too long for a Unix socket, the address uses /proc or a temporary symlink.
    """
    path = str(directory / SOCKET_NAME)
    if len(os.fsencode(path)) <= ADDRESS_BYTES_MAX:
        yield path
        return
    if not presence.is_dir(PROC_FD_DIRECTORY):
        from tempfile import TemporaryDirectory

        with TemporaryDirectory() as private:
            link = Path(private, "data")
            link.symlink_to(directory.absolute())
            yield str(link / SOCKET_NAME)
        return
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"{PROC_FD_DIRECTORY}/{descriptor}/{SOCKET_NAME}"
    finally:
        os.close(descriptor)
