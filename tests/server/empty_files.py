"""A file reader for runners that have no data directory."""


async def read_nothing(_name: str, _offset: int, _length: int) -> bytes:
    return b""
