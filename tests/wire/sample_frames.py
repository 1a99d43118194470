"""Encoded frames for the parser's tests."""

from pamqp import frame, header

from amqbroker.wire import methods
from amqbroker.wire.methods import encode_method

HEARTBEAT = b"\x08\x00\x00\x00\x00\x00\x00\xce"


def frame_of(kind: int, channel: int, payload: bytes) -> bytes:
    size = len(payload).to_bytes(4, "big")
    return bytes([kind]) + channel.to_bytes(2, "big") + size + payload + b"\xce"


def publish(channel: int = 1) -> bytes:
    return encode_method(channel, methods.BasicPublish(exchange="x", routing_key="k"))


def content_header(channel: int = 1, size: int = 3) -> bytes:
    return frame.marshal(header.ContentHeader(body_size=size), channel)
