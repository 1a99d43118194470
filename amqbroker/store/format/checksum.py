"""The zlib-compatible CRC-32 that protects every block on disk.

The `fast` extra installs Intel's ISA-L, which uses dedicated CPU instructions to compute the same
checksum ten times faster.
"""

try:
    from isal.isal_zlib import crc32
except ImportError:
    from zlib import crc32

__all__ = ["crc32"]
