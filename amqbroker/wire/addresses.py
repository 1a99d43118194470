"""The address of a message, and the extra routing keys in its CC and BCC headers.

An address is an exchange and a routing key, encoded as two short strings (`Message.address`).

BCC keys stay in the stored header, because dead letters are routed by them too. They must remain
invisible to clients, so they are stripped from every message that leaves the broker.
"""

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from amqbroker.wire import properties
from amqbroker.wire.properties import SHORT_STRING_MAX
from amqbroker.wire.tables import checked_value_end, decode_checked_value

# The names of the two headers as encoded in a headers table, with their length prefix.
CC_FIELD: Final = b"\x02CC"
BCC_FIELD: Final = b"\x03BCC"
_BCC: Final = properties.Fields(["BCC"])
_CC_AND_BCC: Final = properties.Fields(["CC", "BCC"])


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
    for name in [exchange, routing_key]:
        encoded = encode_name(name)
        out.append(min(len(encoded), SHORT_STRING_MAX))
        out.write(encoded if len(encoded) <= SHORT_STRING_MAX else encoded[:SHORT_STRING_MAX])
    return out.getvalue()


def extra_routing_keys(header: bytes, field: bytes) -> list[str]:
    """Return the routing keys in the CC or BCC header."""
    position = properties.find_entry(header, field)
    keys = None if position < 0 else decode_checked_value(header, position + len(field))
    return [key for key in keys if isinstance(key, str)] if isinstance(keys, list) else []


def copy_headers(header: bytes) -> dict[str, object]:
    """Decode only the CC and BCC headers, whatever their types."""
    entries = properties.select_entries(header, _CC_AND_BCC)
    found: dict[str, object] = {}
    position: i64 = 0
    while position < len(entries):
        value_at: i64 = position + 1 + i64(entries[position])
        name = "CC" if entries[position] == CC_FIELD[0] else "BCC"
        # As in RabbitMQ, a repeated key keeps its first value.
        if name not in found:
            found[name] = decode_checked_value(entries, value_at)
        position = checked_value_end(entries, value_at)
    return found


def has_bcc(header: bytes) -> bool:
    """Return whether the header has a BCC entry."""
    return properties.has_entry(header, BCC_FIELD)


def without_bcc(header: bytes) -> bytes:
    """Return the header without its BCC keys."""
    return properties.with_leading_entries(header, b"", _BCC) if has_bcc(header) else header
