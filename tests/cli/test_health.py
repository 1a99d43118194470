"""The TCP reachability check."""

from __future__ import annotations

import socket

from amqbroker.cli.health import is_reachable


def test_who_listens_everywhere_is_reached_here() -> None:
    with socket.create_server(("0.0.0.0", 0)) as listening:
        port = listening.getsockname()[1]
        assert is_reachable("127.0.0.1", port)
        assert is_reachable("0.0.0.0", port)
    assert not is_reachable("127.0.0.1", port)
