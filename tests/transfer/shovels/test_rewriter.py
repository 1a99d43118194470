"""A shovel changes only the parts of a message that its settings name."""

import pytest

from amqbroker.transfer.shovels.rewriter import HISTORY_MAX, ShovelRewriter
from amqbroker.wire.commands import Delivery
from amqbroker.wire.properties import decode_properties, encode_header, headers_of


def rewritten(rewriter, header):
    delivery = Delivery(1, False, b"\x01x\x03key", header, b"")
    assert rewriter.rewrite(delivery)
    return delivery


@pytest.mark.parametrize(
    ("exchange", "key", "address"),
    [
        (None, None, b"\x01x\x03key"),
        ("", None, b"\x00\x03key"),
        (None, "", b"\x01x\x00"),
        ("y", "k", b"\x01y\x01k"),
    ],
)
def test_only_the_configured_exchange_or_key_is_replaced(exchange, key, address):
    rewriter = ShovelRewriter(False, exchange, key, {}, None, None)
    assert rewritten(rewriter, encode_header(0, {})).address == address


def test_configured_properties_override_only_their_own_fields():
    rewriter = ShovelRewriter(False, None, None, {"app_id": "new", "priority": 2}, None, None)
    for kind in ("a", "a", "b"):
        header = rewritten(rewriter, encode_header(0, {"app_id": "old", "type": kind})).header
        assert decode_properties(header) == {"app_id": "new", "priority": 2, "type": kind}


@pytest.mark.parametrize(("before", "kept"), [([{"n": 0}], [{"n": 0}]), ("not an array", [])])
def test_x_shovelled_lists_the_latest_shovel_first(before, kept):
    rewriter = ShovelRewriter(False, None, None, {}, {"n": 1}, None)
    header = rewritten(rewriter, encode_header(0, {"headers": {"x-shovelled": before}})).header
    assert headers_of(header) == {"x-shovelled": [{"n": 1}, *kept]}


def test_x_shovelled_is_capped_in_a_shovel_loop():
    rewriter = ShovelRewriter(False, None, None, {}, {"n": 1}, None)
    header = encode_header(0, {})
    for _ in range(2 * HISTORY_MAX):
        header = rewritten(rewriter, header).header
    assert headers_of(header) == {"x-shovelled": [{"n": 1}] * HISTORY_MAX}
