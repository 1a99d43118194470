"""Decoding of files in different encodings."""

from __future__ import annotations

import pytest

from amqbroker.config import decode_text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_byte_order_mark_selects_the_encoding(encoding: str) -> None:
    assert decode_text("a: é\r\n".encode(encoding)) == "a: é\r\n"


def test_big_endian_utf_16_is_decoded() -> None:
    assert decode_text(b"\xfe\xff" + "é".encode("utf-16-be")) == "é"


def test_an_unsupported_encoding_is_reported_with_its_line() -> None:
    with pytest.raises(ValueError, match=r"^line 2 is not UTF-8 text \(byte 0xE9\): save the file"):
        decode_text("a: 1\nb: é".encode("cp1252"))
