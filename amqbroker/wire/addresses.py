"""The address of a message, and the extra routing keys in its CC and BCC headers.

An address is an exchange and a routing key, encoded as two short strings (`Message.address`).

BCC keys stay in the stored header, because dead letters are routed by them too. They must remain
invisible to clients, so they are stripped from every message that leaves the broker.
"""

from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from amqbroker.wire import properties
from amqbroker.wire.properties import SHORT_STRING_MAX

# The names of the two headers as encoded in a headers table, with their length prefix.
CC_FIELD: Final = b"\x02CC"
BCC_FIELD: Final = b"\x03BCC"


def split_address(address: bytes) -> tuple[str, str]:
    """Decode a message's address into its exchange and routing key."""
    end: i64 = 1 + i64(address[0])
    return (
        address[1:end].decode("utf-8", "surrogateescape"),
        address[end + 1 :].decode("utf-8", "surrogateescape"),
    )


def encode_name(name: str) -> bytes:
    """Return the bytes from which a name was decoded."""
    try:
        # An error handler makes the call several times slower.
        return name.encode()
    except UnicodeEncodeError:
        return name.encode("utf-8", "surrogateescape")


def encode_address(exchange: str, routing_key: str) -> bytes:
    """Encode an exchange and a routing key as a message address.

    Names are truncated to 255 bytes, because a configured dead-letter routing key can be longer.
    """
    out = BytesWriter()
    for name in (exchange, routing_key):
        encoded = encode_name(name)
        out.append(min(len(encoded), SHORT_STRING_MAX))
        out.write(encoded if len(encoded) <= SHORT_STRING_MAX else encoded[:SHORT_STRING_MAX])
    return out.getvalue()


def extra_routing_keys(header: bytes, field: bytes) -> list[str]:
    """Return the routing keys in the CC or BCC header."""
    if properties.find_entry(header, field) < 0:
        return []
    keys = (properties.headers_of(header) or {}).get(field[1:].decode())
    return [key for key in keys if isinstance(key, str)] if isinstance(keys, list) else []


def has_bcc(header: bytes) -> bool:
    """Return whether the header may contain BCC keys. False positives are possible."""
    return properties.may_contain_field(header, BCC_FIELD)


def without_bcc(header: bytes) -> bytes:
    """Return the header without its BCC keys."""
    if has_bcc(header) and properties.find_header(header, "BCC") >= 0:
        return properties.with_edited_headers(header, {}, ["BCC"])
    return header
