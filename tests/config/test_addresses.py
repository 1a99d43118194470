"""Parsing of listener addresses, and detection of overlaps."""

import pytest

from amqbroker.config import Listener, parse_listener
from amqbroker.config.addresses import is_allowed_address, listeners_overlap, parse_allowed_network


@pytest.mark.parametrize(
    ("text", "listener"),
    [
        ("127.0.0.1:1", Listener("127.0.0.1", 1)),
        ("localhost", Listener("localhost", 5672)),
        ("[fe80::1%eth0]:0", Listener("fe80::1%eth0", 0)),
        ("[::]", Listener("::", 5672)),
        ("::1", None),
        ("a:65536", None),
        ("a:", None),
        ("a:1:2", None),
        ("5672", None),
        ("a:٣", None),
        ("", None),
        ("[127.0.0.1:5672]", None),
    ],
)
def test_listener_addresses_are_parsed_or_rejected(text: str, listener: Listener | None) -> None:
    assert parse_listener(text) == listener


@pytest.mark.parametrize(
    ("one", "other", "meet"),
    [
        ("127.0.0.1:1", "127.0.0.1:1", True),
        ("127.0.0.1:1", "127.0.0.1:2", False),
        ("127.0.0.1:0", "127.0.0.1:0", False),
        ("127.0.0.1:1", "127.0.0.2:1", False),
        ("127.0.0.1:1", "0.0.0.0:1", True),
        ("[::]:1", "[::1]:1", True),
        ("[::1]:1", "[0::1]:1", True),
        ("[::]:1", "0.0.0.0:1", False),
        ("[::]:1", "127.0.0.1:1", False),
        ("localhost:1", "localhost:1", True),
        ("localhost:1", "127.0.0.1:1", False),
    ],
)
def test_overlapping_listener_addresses_are_detected(one: str, other: str, meet: bool) -> None:
    """Host names are not resolved."""
    listeners = parse_listener(one), parse_listener(other)
    assert listeners[0] is not None
    assert listeners[1] is not None
    assert listeners_overlap(*listeners) is listeners_overlap(*reversed(listeners)) is meet


@pytest.mark.parametrize(
    ("allowed", "host", "is_allowed"),
    [
        ("10.0.0.0/8", "10.1.2.3", True),
        ("10.0.0.0/8:5672", "::ffff:10.1.2.3", True),
        ("10.0.0.0/8:5671", "10.1.2.3", False),
        ("10.0.0.1", "10.0.0.2", False),
        ("fd00::/8", "fd00::1", True),
        ("[fd00::1]:5672", "fd00::1", True),
        ("0.0.0.0/0", "::1", False),
    ],
)
def test_an_address_is_matched_against_the_allowed_networks(
    allowed: str, host: str, is_allowed: bool
) -> None:
    assert is_allowed_address([allowed], host, 5672) is is_allowed


@pytest.mark.parametrize("text", ["", "example.com", "10.0.0.1/8", "10.0.0.1:0", "10.0.0.1:x"])
def test_an_invalid_allowed_network_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"network|host bits|port"):
        parse_allowed_network(text)
