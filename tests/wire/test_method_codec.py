"""The method codec agrees with pamqp, and rejects malformed input that pamqp accepts."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pamqp import frame
from pamqp.base import Frame

from amqbroker.errors import COMMAND_INVALID, SYNTAX_ERROR, ConnectionException
from amqbroker.wire import methods
from amqbroker.wire.methods import decode_method, encode_method
from tests.support.strategies import CHANNELS, method_frames, values_of

pytestmark = pytest.mark.filterwarnings("ignore:This command is deprecated")


def payload_of(octets: bytes) -> bytes:
    """Return a frame's payload."""
    return octets[7:-1]


@given(method_frames, CHANNELS)
def test_pamqp_decodes_every_encoded_method(made: Frame, channel: int) -> None:
    consumed, number, read = frame.unmarshal(encode_method(channel, made) + b"more")
    assert isinstance(read, Frame)
    assert consumed == len(encode_method(channel, made))
    assert (number, read.index, values_of(read)) == (channel, made.index, values_of(made))


@given(method_frames)
def test_every_method_encoded_by_pamqp_is_decoded(made: Frame) -> None:
    read = decode_method(payload_of(frame.marshal(made, 1)))
    assert type(read) is type(made)
    assert values_of(read) == values_of(made)


@given(method_frames, st.data())
def test_a_truncated_method_is_refused_with_502(made: Frame, data: st.DataObject) -> None:
    payload = payload_of(encode_method(1, made))
    cut = data.draw(st.integers(0, len(payload) - 1))
    with pytest.raises(ConnectionException) as caught:
        decode_method(payload[:cut])
    assert caught.value.code == SYNTAX_ERROR
    if cut >= 4:
        assert caught.value.class_id << 16 | caught.value.method_id == made.index


@given(method_frames, st.binary(min_size=1, max_size=4))
def test_bytes_after_the_last_argument_are_refused(made: Frame, more: bytes) -> None:
    with pytest.raises(ConnectionException, match="after the last argument"):
        decode_method(payload_of(encode_method(1, made)) + more)


@given(method_frames, st.data())
def test_a_method_with_a_corrupted_byte_is_decoded_or_cleanly_refused(
    made: Frame, data: st.DataObject
) -> None:
    payload = bytearray(payload_of(encode_method(1, made)))
    payload[data.draw(st.integers(0, len(payload) - 1))] = data.draw(st.integers(0, 255))
    try:
        read = decode_method(bytes(payload))
    except ConnectionException:
        return
    octets = encode_method(1, read)
    assert encode_method(1, decode_method(payload_of(octets))) == octets


@pytest.mark.parametrize("index", [0x000A00FF, 0x00640001, 0xFFFFFFFF, 0])
def test_an_unknown_method_is_refused_with_503_and_its_ids(index: int) -> None:
    with pytest.raises(ConnectionException) as caught:
        decode_method(index.to_bytes(4, "big"))
    assert caught.value.code == COMMAND_INVALID
    assert caught.value.reply_text == "COMMAND_INVALID - unimplemented method"
    assert (caught.value.class_id, caught.value.method_id) == (index >> 16, index & 0xFFFF)


@pytest.mark.parametrize("payload", [b"", b"\x00", b"\x00\x0a\x00"])
def test_a_frame_too_short_for_a_method_id_is_refused(payload: bytes) -> None:
    with pytest.raises(ConnectionException, match="too short for class and method"):
        decode_method(payload)


@pytest.mark.parametrize(
    "name", ["a\nb", "\u00e9\u4e2d", "~!$%&*(){}[]|\\\"'<>?", "q" * 255, "\x00"]
)
def test_names_that_pamqp_refuses_round_trip(name: str) -> None:
    made = methods.QueueDeclare(ticket=7, queue=name)
    read = decode_method(payload_of(encode_method(1, made)))
    assert isinstance(read, methods.QueueDeclare)
    assert (read.queue, read.ticket) == (name, 7)
    reply = methods.QueueDeclareOk(queue=name, message_count=1, consumer_count=2)
    assert isinstance(decode_method(payload_of(encode_method(1, reply))), methods.QueueDeclareOk)


def test_a_name_that_is_not_utf8_is_refused() -> None:
    payload = payload_of(encode_method(1, methods.QueueDelete(queue="ab"))).replace(b"ab", b"\xc3(")
    with pytest.raises(ConnectionException, match="not UTF-8"):
        decode_method(payload)


@pytest.mark.parametrize("close", [methods.ChannelClose, methods.ConnectionClose])
def test_a_reply_text_may_be_latin_1(close) -> None:
    payload = payload_of(encode_method(1, close(406, "auftrage", 0, 0))).replace(b"ra", b"r\xe4")
    assert decode_method(payload).reply_text == "aufträge"


def test_a_long_string_that_is_not_utf8_round_trips() -> None:
    start_ok = methods.ConnectionStartOk(response="ab")
    payload = payload_of(encode_method(0, start_ok)).replace(b"ab", b"\xc3(")
    read = decode_method(payload)
    assert isinstance(read, methods.ConnectionStartOk)
    assert read.response == "\udcc3("
    assert payload_of(encode_method(0, read)) == payload


def test_encoding_a_name_over_255_bytes_raises_value_error() -> None:
    with pytest.raises(ValueError, match="longer than 255"):
        encode_method(1, methods.QueueDelete(queue="\u00e9" * 128))


def test_consecutive_bit_fields_are_packed_into_one_byte() -> None:
    octets = encode_method(1, methods.QueueDeclare(durable=True, nowait=True))
    # class, method, ticket, empty name, bits, empty table
    assert payload_of(octets) == b"\x00\x32\x00\x0a\x00\x00\x00\x12\x00\x00\x00\x00"
