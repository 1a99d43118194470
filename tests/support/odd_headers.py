"""Encoded headers that RabbitMQ accepts, but that no table encoder produces."""

from amqbroker.wire.properties import encode_header, with_first_entries

LATIN_1 = b"\x05gr\xf6\xdfet\x01"


def sized(data):
    return len(data).to_bytes(4, "big") + data


def nested(depth):
    entry = b""
    for _ in range(depth):
        entry = b"\x01nF" + sized(entry)
    return entry


def header_with(entries, body=b""):
    """Return the content header of a persistent message with these encoded table entries."""
    return with_first_entries(encode_header(len(body), {"delivery_mode": 2}), entries, [])


def publish_with(channel, key, body, entries):
    """Publish through a test client's channel to the default exchange."""
    method = b"\0\x3c\0\x28\0\0\0" + bytes([len(key)]) + key.encode() + b"\0"
    parts = ((1, method), (2, header_with(entries, body)), (3, body))
    number = channel.number.to_bytes(2, "big")
    frames = (bytes([kind]) + number + sized(payload) + b"\xce" for kind, payload in parts)
    channel.peer.transport.send(b"".join(frames))
