"""All CRC implementations agree, so data directories can move between machines."""

import zlib

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.store.format.checksum import crc32


@given(st.binary(max_size=5000), st.binary(max_size=300), st.integers(0, 16))
def test_crc32_matches_zlib(data: bytes, before: bytes, start: int) -> None:
    assert crc32(data) == zlib.crc32(data)
    assert crc32(memoryview(data)[start:], crc32(before)) == zlib.crc32(before + data[start:])
