"""Addresses, and the routing keys in CC and BCC headers."""

import pytest

from amqbroker.wire.addresses import (
    BCC_FIELD,
    CC_FIELD,
    encode_address,
    extra_routing_keys,
    split_address,
)
from amqbroker.wire.properties import encode_header


@pytest.mark.parametrize("names", [("", ""), ("orders", "eu.new"), ("é", "not UTF-8: \udcff")])
def test_an_address_decodes_to_its_exchange_and_routing_key(names):
    assert split_address(encode_address(*names)) == names


def test_a_long_routing_key_is_truncated_to_255_bytes():
    assert split_address(encode_address("x", "k" * 300)) == ("x", "k" * 255)


def test_only_strings_in_an_array_are_extra_routing_keys():
    header = encode_header(0, {"headers": {"CC": ["a", 1, "b"], "BCC": "c"}})
    assert extra_routing_keys(header, CC_FIELD) == ["a", "b"]
    assert extra_routing_keys(header, BCC_FIELD) == []
