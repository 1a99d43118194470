"""Parsing of listener addresses, and detection of overlaps."""

from __future__ import annotations

import pytest

from amqbroker.config import Listener, parse_listener
from amqbroker.config.addresses import listeners_overlap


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
def test_listeners_are_read(text: str, listener: Listener | None) -> None:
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
def test_which_addresses_meet(one: str, other: str, meet: bool) -> None:
    """Names are not asked for here."""
    listeners = parse_listener(one), parse_listener(other)
    assert listeners[0] is not None
    assert listeners[1] is not None
    assert listeners_overlap(*listeners) is listeners_overlap(*reversed(listeners)) is meet
