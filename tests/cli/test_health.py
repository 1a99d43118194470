"""The TCP reachability check."""

import socket

from amqbroker.cli.health import is_reachable


def test_a_wildcard_listener_is_reachable_on_loopback() -> None:
    with socket.create_server(("0.0.0.0", 0)) as listening:
        port = listening.getsockname()[1]
        assert is_reachable("127.0.0.1", port)
        assert is_reachable("0.0.0.0", port)
    assert not is_reachable("127.0.0.1", port)
