"""A file reader for runners that have no data directory."""

from __future__ import annotations


async def read_nothing(_name: str, _offset: int, _length: int) -> bytes:
    return b""
