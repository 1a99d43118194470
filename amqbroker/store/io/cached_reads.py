"""Non-blocking reads from the page cache, for use on the event loop."""

import ctypes
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, final

# Up to this size, reading from the page cache on the event loop is faster than using a thread.
READ_CACHED_BYTES_MAX: Final = 256 * 1024
# The flag of preadv2() that fails a read instead of waiting for the device.
RWF_NOWAIT: Final = 8


class _Iovec(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


def _find_preadv2() -> Callable[[int, _Iovec, int, int, int], int] | None:
    """Return glibc's preadv2(), or None on other systems.

    `os.preadv` refuses flags in a Python that was built for an old glibc, such as conda-forge's.
    """
    function = getattr(ctypes.CDLL(None), "preadv64v2", None)
    if function is not None:
        number = ctypes.c_int
        function.argtypes = (number, ctypes.POINTER(_Iovec), number, ctypes.c_int64, number)
        function.restype = ctypes.c_ssize_t
    return function


preadv2: Final = _find_preadv2()


@final
class CachedReads:
    """Non-blocking reads from the page cache. An instance is not thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._prefix = os.path.join(directory, "")
        self._buffer = ctypes.create_string_buffer(READ_CACHED_BYTES_MAX)
        self._target = _Iovec(ctypes.addressof(self._buffer), 0)

    def read_cached(self, name: str, offset: int, length: int) -> bytes | None:
        """Read a byte range without blocking.

        Return None if the range is too long, is not cached, or cannot be read. The caller then uses
        `RealDisk.read_at`, which reports any error.
        """
        if not 0 <= length <= READ_CACHED_BYTES_MAX or preadv2 is None:
            return None
        self._target.length = length
        try:
            descriptor = os.open(self._prefix + name, os.O_RDONLY | os.O_CLOEXEC)
            try:
                size = preadv2(descriptor, self._target, 1, offset, RWF_NOWAIT)
            finally:
                os.close(descriptor)
        except OSError:
            return None
        return bytes(memoryview(self._buffer)[:length]) if size == length else None
