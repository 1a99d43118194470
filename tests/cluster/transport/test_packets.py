"""Packets survive any fragmentation of the byte stream, and malformed ones are rejected."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.cluster.transport.packets import PacketReader, PacketWriter
from amqbroker.cluster.transport.packing import Packer, PacketError, Unpacker

messages = st.lists(st.tuples(st.integers(1, 255), st.binary(max_size=50)), max_size=5)


@pytest.mark.long
@given(st.lists(messages, max_size=4), st.data())
def test_packets_are_reassembled_in_order_from_any_fragmentation(turns, data):
    sent = b""
    for position, turn in enumerate(turns, 1):
        writer = PacketWriter()
        for kind, body in turn:
            writer.add(kind, body)
        sent += b"".join(writer.take(position, position + 1, position + 2, position + 3))
    reader, found = PacketReader(), []
    while sent:
        size = data.draw(st.integers(1, len(sent)))
        found += reader.receive(sent[:size])
        sent = sent[size:]
    assert [packet.messages for packet in found] == turns
    assert [packet.position for packet in found] == list(range(1, len(turns) + 1))
    assert all(packet.done_position == packet.position + 3 for packet in found)


@pytest.mark.parametrize("data", [b"\0" * 40, b"\xff" * 40, b"\0\0\0\x22" + b"\0" * 32 + b"\1\2"])
def test_malformed_packets_raise_a_packet_error(data):
    with pytest.raises(PacketError):
        PacketReader().receive(data)


@pytest.mark.parametrize("size", [-1, 4, 2**31 - 1])
def test_a_message_that_is_longer_than_its_packet_is_refused(size):
    writer = PacketWriter()
    writer.add(1, b"abc")
    data = bytearray(b"".join(writer.take(1, 1, 1, 1)))
    data[-7:-3] = size.to_bytes(4, "big", signed=True)
    with pytest.raises(PacketError, match="longer than its packet"):
        PacketReader().receive(bytes(data))


def test_packed_values_round_trip_and_overreads_raise_an_error():
    packer = Packer()
    packer.number(-5)
    packer.text("ü")
    packer.blob(b"\0\1")
    data = packer.take()
    unpacker = Unpacker(data)
    assert (unpacker.number(), unpacker.text(), unpacker.blob()) == (-5, "ü", b"\0\1")
    assert not unpacker.has_more()
    with pytest.raises(PacketError):
        unpacker.number()
    with pytest.raises(PacketError):
        Unpacker(data[8:13]).text()
