"""Command objects store their fields without truncating integers."""

import struct

import pytest

from amqbroker.wire.commands import Ack, Method
from amqbroker.wire.methods import TxSelect, decode_method
from amqbroker.wire.parser import Parser


def test_an_ack_stores_the_largest_channel_and_delivery_tag() -> None:
    ack = Ack(65535, 2**63 - 1, True)
    assert (ack.channel, ack.delivery_tag, ack.multiple) == (65535, 2**63 - 1, True)


def test_a_method_command_stores_its_frame() -> None:
    frame = TxSelect()
    assert Method(1, frame).frame is frame


@pytest.mark.parametrize("method_id", [90, 120])
@pytest.mark.parametrize("tag", [0, 7, -1])
def test_the_parser_and_the_codec_agree_on_every_rejection(method_id: int, tag: int) -> None:
    for bits in range(256):
        payload = struct.pack(">HHqB", 60, method_id, tag, bits)
        (command,) = Parser(0, 0).receive(struct.pack(">BHI", 1, 3, 13) + payload + b"\xce")
        expected = decode_method(payload)
        assert (command.channel, type(command.frame)) == (3, type(expected))
        assert dict(command.frame) == dict(expected)
