"""A string hash that is stable across processes and machines.

Python's `hash` is randomized per process. CRC-32 is standardized and fast, but it is linear, so
similar strings have correlated bits. `mix` removes that correlation.

Intermediate values stay below 2**63, so compiled code (64-bit integers) and interpreted code
(unbounded integers) agree.
"""

import zlib
from typing import Final

from mypy_extensions import i64

MASK: Final = 0xFFFFFFFF
FACTOR: Final = 0x45D9F3B


def mix(value: i64) -> i64:
    """Scramble a 32-bit integer so that every input bit affects every output bit."""
    value = (((value >> 16) ^ value) * FACTOR) & MASK
    value = (((value >> 16) ^ value) * FACTOR) & MASK
    return (value >> 16) ^ value


def hash_text(text: str) -> i64:
    """Return a well-distributed 32-bit hash of a string, which may contain surrogates."""
    return mix(zlib.crc32(text.encode(errors="surrogatepass")))
