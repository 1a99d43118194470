"""Decoding of user-supplied files, tolerating byte order marks and Markdown code fences."""

from __future__ import annotations

import re
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from typing import Final

# PowerShell's `>` writes UTF-16, and some editors add a byte order mark to UTF-8.
_ENCODINGS_BY_BOM: Final = {BOM_UTF8: "utf-8", BOM_UTF16_LE: "utf-16-le", BOM_UTF16_BE: "utf-16-be"}
# A Markdown code fence, copied along with an example. Valid YAML never starts with one.
_FENCE: Final = re.compile(r"^```\w*[ \t\r]*$", re.MULTILINE)


def has_fences(text: str) -> bool:
    """Return whether the text starts with a Markdown code fence."""
    return text.lstrip().startswith("```")


def without_fences(text: str) -> str:
    """Blank out Markdown code fences, preserving the line numbers."""
    return _FENCE.sub("", text) if has_fences(text) else text


def decode_text(data: bytes) -> str:
    """Decode a file as UTF-8, or in the encoding that its byte order mark indicates.

    Raises ValueError if the data is not valid in that encoding.
    """
    encoding = "utf-8"
    for bom, bom_encoding in _ENCODINGS_BY_BOM.items():
        if data.startswith(bom):
            data, encoding = data[len(bom) :], bom_encoding
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data[: error.start].count(b"\n") + 1
        raise ValueError(
            f"line {line} is not {encoding.upper()} text (byte 0x{data[error.start]:02X}): save "
            "the file as UTF-8"
        ) from None
