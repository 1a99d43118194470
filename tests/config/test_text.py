"""Decoding of files in different encodings."""

from __future__ import annotations

import pytest

from amqbroker.config import decode_text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_mark_says_which_encoding_it_is(encoding: str) -> None:
    assert decode_text("a: é\r\n".encode(encoding)) == "a: é\r\n"


def test_utf_16_may_begin_with_either_byte() -> None:
    assert decode_text(b"\xfe\xff" + "é".encode("utf-16-be")) == "é"


def test_another_encoding_is_named_with_its_line() -> None:
    with pytest.raises(ValueError, match=r"^line 2 is not UTF-8 text \(byte 0xE9\): save the file"):
        decode_text("a: 1\nb: é".encode("cp1252"))
