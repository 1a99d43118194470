"""Formats field values for RabbitMQ-compatible error texts: AMQP type names and Erlang terms.

Decoding loses the exact AMQP type of a value. An integer is reported as `signedint` if it fits in
32 bits and as `long` otherwise, which matches what most clients send. A float is reported as
`double`.

Source: RabbitMQ's `rabbit_binary_parser` for the names, Erlang's `io:format` with `~tp` for the
terms.
"""

from datetime import datetime
from decimal import Decimal
from typing import Final

from mypy_extensions import i64

# Maximum nesting depth to format. Deeper levels would not fit in a 255-byte reply text.
DEPTH_MAX: Final = 16

SIGNED_INT_MIN: Final = -(2**31)
SIGNED_INT_MAX: Final = 2**31 - 1

ESCAPES: Final[dict[int, str]] = {
    8: "\\b",
    9: "\\t",
    10: "\\n",
    11: "\\v",
    12: "\\f",
    13: "\\r",
    27: "\\e",
    34: '\\"',
    92: "\\\\",
}


def field_type(value: object) -> str:
    """Return the name of a field value's AMQP type.

    `bytes` represents a long string that is not valid UTF-8, and `bytearray` a byte array.
    """
    if isinstance(value, (str, bytes)):
        return "longstr"
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, int):
        return "signedint" if SIGNED_INT_MIN <= value <= SIGNED_INT_MAX else "long"
    if value is None:
        return "void"
    if isinstance(value, float):
        return "double"
    if isinstance(value, bytearray):
        return "binary"
    if isinstance(value, Decimal):
        return "decimal"
    if isinstance(value, dict):
        return "table"
    return "array" if isinstance(value, list) else "timestamp"


def term(value: object, depth: i64 = 0) -> str:
    """Format a field value as an Erlang term."""
    if isinstance(value, str):
        return _string_term(value)
    if isinstance(value, (bytes, bytearray)):
        try:
            return _string_term(value.decode())
        except UnicodeDecodeError:
            return _bytes_term(bytes(value))
    if isinstance(value, bool):
        return "true" if value else "false"
    if value is None:
        return "undefined"
    if isinstance(value, Decimal):
        scale = value.as_tuple().exponent
        assert isinstance(scale, int), value  # AMQP has neither infinite decimals nor NaN
        places = max(0, -scale)
        return f"{{{places},{int(value.scaleb(places))}}}"
    if isinstance(value, datetime):
        return str(int(value.timestamp()))
    if isinstance(value, (dict, list)):
        return "[...]" if depth >= DEPTH_MAX else _container_term(value, depth + 1)
    return str(value)


def _container_term(value: object, depth: i64) -> str:
    """Format a table or an array as a list of tuples that include each value's type."""
    parts: list[str] = []
    if isinstance(value, dict):
        for name, item in value.items():
            parts.append(f"{{{_string_term(name)},{field_type(item)},{term(item, depth)}}}")
    elif isinstance(value, list):
        parts = [f"{{{field_type(item)},{term(item, depth)}}}" for item in value]
    return f"[{','.join(parts)}]"


def _string_term(text: str) -> str:
    """Format a string as an Erlang binary: quoted if printable Latin-1, else as UTF-8 bytes."""
    if not text:
        return "<<>>"
    quoted: list[str] = []
    is_ascii = True
    for character in text:
        code = ord(character)
        if code in ESCAPES:
            quoted.append(ESCAPES[code])
        elif 32 <= code <= 126:
            quoted.append(character)
        elif 160 <= code <= 255:
            quoted.append(character)
            is_ascii = False
        else:
            return _bytes_term(text.encode(errors="surrogatepass"))
    return f'<<"{"".join(quoted)}"{"" if is_ascii else "/utf8"}>>'


def _bytes_term(raw: bytes) -> str:
    return f"<<{','.join([str(byte) for byte in raw])}>>"
