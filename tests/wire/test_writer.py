"""The exact bytes of the hot-path frames. test_writer_agrees.py checks them against pamqp."""

import pytest

from amqbroker.message import Message
from amqbroker.wire.methods import BasicCancel, encode_method
from amqbroker.wire.outbox import LARGE_BODY_BYTES, Outbox
from amqbroker.wire.writer import (
    deliver_prefix,
    encode_cancel,
    write_ack,
    write_content,
    write_deliver,
    write_nack,
)

HEADER = b"\x00\x3c\x00\x00\x00\x00\x00\x00\x00\x00\x00\x03\x00\x00"


def test_a_delivery_is_encoded_as_method_header_and_body_frames() -> None:
    out = Outbox([])
    message = Message(9, b"\x01x\x02rk", 0, HEADER, b"abc", False)
    write_deliver(out, 0x0102, deliver_prefix("ct"), 3, True, message, 4088)
    assert b"".join(out.take()) == (
        b"\x01\x01\x02\x00\x00\x00\x15\x00\x3c\x00\x3c\x02ct"
        b"\x00\x00\x00\x00\x00\x00\x00\x03\x01\x01x\x02rk\xce"
        b"\x02\x01\x02\x00\x00\x00\x0e" + HEADER + b"\xce"
        b"\x03\x01\x02\x00\x00\x00\x03abc\xce"
    )


def test_an_empty_body_has_no_body_frame() -> None:
    out = Outbox([])
    write_content(out, 1, HEADER, b"", 4088)
    assert b"".join(out.take()) == b"\xce\x02\x00\x01\x00\x00\x00\x0e" + HEADER + b"\xce"


def test_a_body_is_split_only_when_it_exceeds_the_frame_size() -> None:
    out = Outbox([])
    write_content(out, 1, b"", b"abc", 3)
    assert b"".join(out.take()).count(b"\xce") == 3
    out = Outbox([])
    write_content(out, 1, b"", b"abcd", 3)
    assert b"".join(out.take()).endswith(
        b"\x03\x00\x01\x00\x00\x00\x03abc\xce\x03\x00\x01\x00\x00\x00\x01d\xce"
    )


def test_a_large_body_is_sent_without_copying() -> None:
    out = Outbox([])
    body = bytes(LARGE_BODY_BYTES)
    write_content(out, 1, b"", body, 131064)
    write_ack(out, 1, 2, False)
    before, piece, after = out.take()
    assert piece is body
    assert before.endswith(b"\x03\x00\x01" + LARGE_BODY_BYTES.to_bytes(4, "big"))
    assert after[:2] == b"\xce\x01"


@pytest.mark.parametrize("channel", [1, 0x7FFF, 0x8000, 0xFFFF])
def test_channel_numbers_are_encoded_as_unsigned_16_bit_integers(channel: int) -> None:
    out = Outbox([])
    write_ack(out, channel, 2, False)
    assert b"".join(out.take())[1:3] == channel.to_bytes(2, "big")


def test_ack_and_nack_frames_have_the_expected_bytes() -> None:
    out = Outbox([])
    write_ack(out, 1, 2, True)
    write_nack(out, 1, 3, False)
    assert b"".join(out.take()) == (
        b"\x01\x00\x01\x00\x00\x00\x0d\x00\x3c\x00\x50\x00\x00\x00\x00\x00\x00\x00\x02\x01\xce"
        b"\x01\x00\x01\x00\x00\x00\x0d\x00\x3c\x00\x78\x00\x00\x00\x00\x00\x00\x00\x03\x00\xce"
    )


@pytest.mark.parametrize(("channel", "tag"), [(1, ""), (40_000, "é"), (65_535, "t" * 255)])
def test_cancel_is_encoded_like_other_methods(channel, tag):
    expected = encode_method(channel, BasicCancel(tag, True))
    assert encode_cancel(channel, tag) == expected
