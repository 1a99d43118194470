"""Field tables that preserve their wire types, which pika discards.

pika encodes integers in only two widths and cannot encode floats, so `Typed` specifies the exact
type to send. pika also decodes every width to a plain `int`, so `render` prints each value with its
type tag. A header that returns in a different width then shows up as a difference.
"""

import struct
import time
from typing import Any, Final, NamedTuple

from pika import data

_FIXED: Final = {
    "b": ">b",
    "B": ">B",
    "s": ">h",
    "u": ">H",
    "I": ">i",
    "i": ">I",
    "l": ">q",
    "f": ">f",
    "d": ">d",
    "T": ">Q",
    "t": ">?",
}
_LENGTH: Final = struct.Struct(">I")
#: Timestamps within this many seconds of the current time are treated as equal.
_NOW_S: Final = 600.0


class Typed(NamedTuple):
    """A value with an explicit wire type tag, such as `Typed("d", 1.5)`."""

    kind: str
    value: Any


def _encode_table(pieces: list[bytes], table: dict[str, Any] | None) -> int:
    """Replace pika's table encoder with one that also supports `Typed` values."""
    items: list[bytes] = []
    for name, value in (table or {}).items():
        data.encode_short_string(items, name)
        _encode_value(items, value)
    encoded = b"".join(items)
    pieces.append(_LENGTH.pack(len(encoded)) + encoded)
    return _LENGTH.size + len(encoded)


def _encode_value(pieces: list[bytes], value: Any) -> None:
    if isinstance(value, float):
        value = Typed("d", value)
    if isinstance(value, dict):
        pieces.append(b"F")
        _encode_table(pieces, value)
    elif isinstance(value, list):
        items: list[bytes] = []
        for item in value:
            _encode_value(items, item)
        encoded = b"".join(items)
        pieces.append(b"A" + _LENGTH.pack(len(encoded)) + encoded)
    elif not isinstance(value, Typed):
        data.encode_value(pieces, value)
    elif value.kind in _FIXED:
        pieces.append(value.kind.encode() + struct.pack(_FIXED[value.kind], value.value))
    else:
        pieces.append(value.kind.encode() + _LENGTH.pack(len(value.value)) + value.value)


data.encode_table = _encode_table


def render(table: bytes) -> str:
    """Format a length-prefixed table, sorted by key: `{count=l:1, queue=S:q}`."""
    return "{" + ", ".join(sorted(_items(table[4 : 4 + _LENGTH.unpack_from(table)[0]]))) + "}"


def _items(encoded: bytes) -> list[str]:
    items = []
    offset = 0
    while offset < len(encoded):
        end = offset + 1 + encoded[offset]
        name = encoded[offset + 1 : end].decode(errors="backslashreplace")
        text, offset = _value(encoded, end)
        items.append(f"{name}={text}")
    return items


def _value(encoded: bytes, offset: int) -> tuple[str, int]:
    kind = chr(encoded[offset])
    offset += 1
    if kind in _FIXED:
        (value,) = struct.unpack_from(_FIXED[kind], encoded, offset)
        if kind == "T" and abs(value - time.time()) < _NOW_S:
            value = "now"
        return f"{kind}:{value}", offset + struct.calcsize(_FIXED[kind])
    if kind == "V":
        return "V", offset
    if kind == "D":
        scale, number = struct.unpack_from(">Bi", encoded, offset)
        return f"D:{number}e-{scale}", offset + 5
    end = offset + 4 + _LENGTH.unpack_from(encoded, offset)[0]
    content = encoded[offset + 4 : end]
    if kind == "F":
        return f"F:{render(encoded[offset:end])}", end
    if kind == "A":
        values = []
        at = 0
        while at < len(content):
            text, at = _value(content, at)
            values.append(text)
        return f"A:[{', '.join(values)}]", end
    return f"{kind}:{content.decode(errors='backslashreplace')}", end
