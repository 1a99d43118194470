"""The parser reports invalid frames with RabbitMQ's error codes and texts."""

import pytest
from pamqp import body, commands, frame, header

from amqbroker.errors import FRAME_ERROR, SYNTAX_ERROR, UNEXPECTED_FRAME, AmqpError
from amqbroker.message import IMMEDIATE, MANDATORY, MOVED, Message
from amqbroker.wire import methods
from amqbroker.wire.commands import Ack, Method
from amqbroker.wire.methods import encode_method
from amqbroker.wire.parser import LARGE_FRAME_BYTES, Parser
from tests.wire.sample_frames import HEARTBEAT, content_header, frame_of, publish


def make(frame_size_max: int = 4096, message_size_max: int = 1 << 20) -> Parser:
    return Parser(frame_size_max, message_size_max)


def content_body(octets: bytes = b"abc", channel: int = 1) -> bytes:
    return frame.marshal(body.ContentBody(octets), channel)


def error_of(*frames: bytes) -> AmqpError:
    """Return the error that the frames cause, and assert that the parser stops there."""
    parser = make()
    parser.receive(b"".join(frames))
    error = parser.error
    assert error is not None
    assert parser.receive(publish() + content_header() + content_body() + b"rubbish") == []
    assert parser.error is error
    return error


def test_messages_with_the_same_properties_share_their_header() -> None:
    parser = make()
    transient = publish() + content_header() + content_body()
    kept = commands.Basic.Properties(delivery_mode=2)
    content = frame.marshal(header.ContentHeader(body_size=3, properties=kept), 1)
    persistent = publish() + content + content_body()
    found = parser.receive(transient * 2 + persistent * 2 + transient)
    assert [message.persistent for message in found] == [False, False, True, True, False]
    first, second, third, fourth, fifth = (message.header for message in found)
    assert first is second
    assert third is fourth
    assert fifth == first


@pytest.mark.parametrize("size", [1, 6, 7, 14, 40, 62, 63])
def test_consecutive_publishes_may_differ_in_any_one_byte(size: int) -> None:
    same = "k" * size
    keys = [key for at in range(size) for key in (same, same, same[:at] + "x" + same[at + 1 :])]
    data = b""
    for key in keys:
        properties = commands.Basic.Properties(message_id=key)
        data += frame.marshal(commands.Basic.Publish(routing_key=key), 1)
        data += frame.marshal(header.ContentHeader(0, 0, properties), 1)
    messages = make().receive(data)
    assert [(each.address[2:], each.header[15:]) for each in messages] == [
        (key.encode(), key.encode()) for key in keys
    ]


def test_the_parser_preserves_the_exchange_routing_key_flags_and_content_header_of_a_publish() -> (
    None
):
    parser = make()
    method = encode_method(
        7, methods.BasicPublish(exchange="ex", routing_key="rk", mandatory=True, immediate=True)
    )
    properties = commands.Basic.Properties(delivery_mode=2, headers={"a": 1})
    content = header.ContentHeader(body_size=3, properties=properties)
    (message,) = parser.receive(method + frame.marshal(content, 7) + content_body(channel=7))
    assert isinstance(message, Message)
    assert (message.channel, message.address) == (7, b"\x02ex\x02rk")
    assert message.bits & (MANDATORY | IMMEDIATE | MOVED) == MANDATORY | IMMEDIATE
    assert message.header == content.marshal()
    assert (message.body, message.persistent) == (b"abc", True)


def test_an_empty_body_completes_the_message_at_its_header() -> None:
    (message,) = make().receive(publish() + content_header(size=0))
    assert isinstance(message, Message)
    assert message.body == b""


def test_frames_of_different_channels_can_interleave() -> None:
    parser = make()
    found = parser.receive(
        publish(1)
        + publish(2)
        + content_header(2)
        + encode_method(3, methods.BasicAck(9, True))
        + content_header(1)
        + content_body(b"ab", 1)
        + content_body(b"xyz", 2)
        + HEARTBEAT
        + content_body(b"c", 1)
    )
    ack, second, first = found
    assert isinstance(ack, Ack)
    assert (ack.channel, ack.delivery_tag, ack.multiple) == (3, 9, True)
    assert isinstance(first, Message)
    assert isinstance(second, Message)
    assert (first.channel, first.body, second.channel, second.body) == (1, b"abc", 2, b"xyz")


def test_methods_other_than_publish_and_ack_are_decoded_into_frames() -> None:
    (found,) = make().receive(encode_method(5, methods.QueueDeclare(queue="q")))
    assert isinstance(found, Method)
    assert isinstance(found.frame, methods.QueueDeclare)
    assert (found.channel, found.frame.queue) == (5, "q")


def test_commands_before_an_error_are_still_returned() -> None:
    parser = make()
    assert len(parser.receive(HEARTBEAT + publish() + content_header(size=0) + b"\x09" * 20)) == 1
    assert parser.error is not None


def test_forget_channel_discards_a_partial_message() -> None:
    parser = make()
    parser.receive(publish() + content_header() + content_body(b"a"))
    parser.forget_channel(1)
    (message,) = parser.receive(publish() + content_header(size=2) + content_body(b"bc"))
    assert isinstance(message, Message)
    assert message.body == b"bc"


def test_an_oversized_message_is_returned_without_its_body() -> None:
    parser = make(message_size_max=2)
    (message,) = parser.receive(publish() + content_header(size=3) + content_body(b"abc"))
    assert isinstance(message, Message)
    assert message.body == b""
    assert int.from_bytes(message.header[4:12], "big") == 3
    (after,) = parser.receive(publish() + content_header(size=2) + content_body(b"de"))
    assert isinstance(after, Message)
    assert after.body == b"de"


def test_a_frame_may_be_eight_octets_longer_than_negotiated() -> None:
    parser = make(4096)
    parser.receive(publish() + content_header(size=5000) + content_body(b"a" * 4096))
    assert parser.error is None
    parser = make(4096)
    parser.receive(publish() + content_header(size=5000) + content_body(b"a" * 4097))
    assert parser.error is not None
    assert parser.error.code == FRAME_ERROR
    assert parser.error.reply_text.startswith(
        "FRAME_ERROR - type 3, all octets = <<>>: {frame_too_large,"
    )


def test_an_oversized_frame_is_refused_as_soon_as_its_size_is_read() -> None:
    parser = make(4096)
    parser.receive(b"\x01\x00\x01\xff\xff\xff\xff")
    assert parser.error is not None
    assert "frame_too_large,4294967295" in parser.error.reply_text


def test_a_frame_max_of_zero_allows_any_frame_size() -> None:
    parser = make(0)
    octets = b"a" * 200_000
    (message,) = parser.receive(
        publish() + content_header(size=len(octets)) + frame_of(3, 1, octets)
    )
    assert isinstance(message, Message)
    assert message.body == octets


@pytest.mark.parametrize(
    ("octets", "code", "text"),
    [
        (publish()[:-1] + b"\x00", FRAME_ERROR, "invalid_frame_end_marker"),
        (frame_of(4, 1, b"abc"), FRAME_ERROR, "unknown_frame"),
        (frame_of(8, 0, b"a"), FRAME_ERROR, "unknown_frame"),
        (frame_of(8, 1, b""), UNEXPECTED_FRAME, "type 8, all octets = <<>>"),
        (
            content_header(),
            UNEXPECTED_FRAME,
            "UNEXPECTED_FRAME - expected method frame, got non method frame instead",
        ),
        (
            content_body(),
            UNEXPECTED_FRAME,
            "UNEXPECTED_FRAME - expected method frame, got non method frame instead",
        ),
        (
            publish() + publish(),
            UNEXPECTED_FRAME,
            "UNEXPECTED_FRAME - expected content header for class 60, "
            "got non content header frame instead",
        ),
        (publish() + content_body(), UNEXPECTED_FRAME, "got non content header frame instead"),
        (publish() + content_header() + publish(), UNEXPECTED_FRAME, "expected content body"),
        (publish() + content_header() + content_header(), UNEXPECTED_FRAME, "content body"),
        (
            publish() + content_header(size=2) + content_body(b"abc"),
            FRAME_ERROR,
            "FRAME_ERROR - content body frame exceeds remaining content size",
        ),
        (
            publish() + content_header(size=536870913),
            FRAME_ERROR,
            "FRAME_ERROR - content body size 536870913 exceeds maximum allowed size 536870912",
        ),
        (
            publish() + content_header(size=2**64 - 1),
            FRAME_ERROR,
            "content body size 18446744073709551615 exceeds",
        ),
        (frame_of(2, 0, b""), UNEXPECTED_FRAME, "type 2, all octets = <<>>"),
        (frame_of(3, 0, b"abc"), UNEXPECTED_FRAME, 'type 3, all octets = <<"abc">>'),
        (publish() + frame_of(2, 1, b"\x00\x3c" + bytes(11)), SYNTAX_ERROR, "content header of 13"),
        (publish() + frame_of(2, 1, b"\x00\x3d" + bytes(12)), UNEXPECTED_FRAME, "class 61"),
        (publish() + frame_of(2, 1, b"\x00\x3c\x00\x01" + bytes(10)), UNEXPECTED_FRAME, "header"),
        (publish() + frame_of(2, 1, b"\x00\x3c" + bytes(13)), SYNTAX_ERROR, "after the last"),
        (frame_of(1, 1, b"\x00\x3c"), SYNTAX_ERROR, "too short for class and method"),
        (frame_of(1, 1, b"\x00\x3c\x00\x28\x00\x00"), SYNTAX_ERROR, "truncated"),
        (frame_of(1, 1, b"\x00\x3c\x00\x28\x00\x00\x05a"), SYNTAX_ERROR, "truncated"),
        (frame_of(1, 1, b"\x00\x3c\x00\x28\x00\x00\x00\x05a\x00"), SYNTAX_ERROR, "routing key"),
        (frame_of(1, 1, b"\x00\x3c\x00\x28\x00\x00\x00\x00"), SYNTAX_ERROR, "routing key"),
        (frame_of(1, 1, b"\x00\x3c\x00\x28\x00\x00\x00\x00\x00a"), SYNTAX_ERROR, "routing key"),
        (frame_of(1, 1, b"\x00\x3c\x00\x50" + bytes(8)), SYNTAX_ERROR, "basic.ack of 12 bytes"),
    ],
)
def test_invalid_frames_are_refused_with_rabbitmqs_codes_and_texts(
    octets: bytes, code: int, text: str
) -> None:
    error = error_of(octets)
    assert error.code == code
    assert text in error.reply_text


def test_a_frame_error_shows_the_first_bytes_of_the_frame() -> None:
    error = error_of(frame_of(9, 1, bytes(range(3))))
    assert error.reply_text == "FRAME_ERROR - type 9, all octets = <<0,1,2>>: unknown_frame"
    error = error_of(frame_of(9, 1, bytes(range(17))))
    assert "type 9, first 16 octets = <<0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15>>" in error.reply_text


def test_a_frame_sequence_error_names_the_method_that_caused_it() -> None:
    error = error_of(publish() + publish())
    assert (error.class_id, error.method_id) == (60, 40)


def test_bytewise_input_raises_its_error_only_at_the_end_of_the_bad_frame() -> None:
    parser = make()
    octets = publish() + content_body()
    for number, octet in enumerate(octets):
        parser.receive(bytes([octet]))
        assert (parser.error is not None) == (number == len(octets) - 1)


CLOSE = encode_method(0, methods.ConnectionClose(200, "bye", 0, 0))
CLOSE_OK = encode_method(0, methods.ConnectionCloseOk())


@pytest.mark.parametrize("cut", [0, 1, 30])
def test_only_the_close_handshake_is_read_after_an_error(cut: int) -> None:
    parser = make()
    stream = publish() + publish() + content_header() + HEARTBEAT + CLOSE + publish() + CLOSE_OK
    parser.receive(stream[:cut])
    parser.receive(stream[cut:])
    assert parser.error is not None
    assert parser.error.code == UNEXPECTED_FRAME
    close, close_ok = parser.commands_after_error
    assert isinstance(close, Method)
    assert isinstance(close.frame, methods.ConnectionClose)
    assert isinstance(close_ok, Method)
    assert isinstance(close_ok.frame, methods.ConnectionCloseOk)
    assert not parser.framing_lost


@pytest.mark.parametrize(
    "rubbish",
    [HEARTBEAT[:-1] + b"\x00", b"\x01\x00\x00\x00\x01\x00\x00", frame_of(1, 0, CLOSE[7:-2])],
)
def test_nothing_is_parsed_after_framing_is_lost(rubbish: bytes) -> None:
    parser = make()
    parser.receive(publish() + publish() + rubbish + CLOSE)
    parser.receive(CLOSE)
    assert parser.framing_lost
    assert parser.commands_after_error == []
    assert parser.error is not None
    assert parser.error.code == UNEXPECTED_FRAME


def test_awaits_large_frame_is_true_while_a_large_frame_is_incomplete() -> None:
    parser = make(0)
    parser.receive(publish() + content_header(size=LARGE_FRAME_BYTES))
    assert not parser.awaits_large_frame()
    frame_octets = frame_of(3, 1, bytes(LARGE_FRAME_BYTES))
    parser.receive(frame_octets[:100])
    assert parser.awaits_large_frame()
    (message,) = parser.receive(frame_octets[100:])
    assert isinstance(message, Message)
    assert not parser.awaits_large_frame()


def test_undefined_bits_of_basic_publish_are_ignored() -> None:
    method = publish()[:-2] + b"\xfc\xce"
    (message,) = make().receive(method + content_header(size=0))
    assert message.bits & MOVED == 0
