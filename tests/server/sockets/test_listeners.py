"""The addresses that the broker listens on."""

import asyncio
import re
import socket
from pathlib import Path
from typing import cast

import pytest

from amqbroker.config import Config, Listener
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.listeners import Listeners, StartError
from tests.support.peer import Peer
from tests.support.process import broker_process
from tests.support.sockets import SocketTransport


def has_ipv6() -> bool:
    """Return whether this machine has an IPv6 loopback address."""
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


def test_every_configured_listener_accepts_clients(tmp_path: Path) -> None:
    listeners = ["127.0.0.1:0", "127.0.0.2:0", *(["[::1]:0"] if has_ipv6() else [])]
    with broker_process(tmp_path, listeners=listeners) as process:
        ready = re.search(r" ready on (.*) after ", process.find_log(" ready on "))
        assert ready is not None
        addresses = ready[1].split(", ")
        assert [address.rpartition(":")[0] for address in addresses] == [
            listener.rpartition(":")[0] for listener in listeners
        ]
        for address in addresses:
            host, _, port = address.rpartition(":")
            transport = SocketTransport(host.strip("[]"), int(port))
            peer = Peer(transport)
            peer.handshake()
            assert peer.is_alive()
            peer.close()


@pytest.mark.parametrize(
    ("listener", "reason"),
    [
        ("203.0.113.1:0", r"Cannot assign requested address: .* --bind"),
        ("no-such-host.invalid:5672", r".*: the host name cannot be resolved"),
    ],
)
def test_an_address_that_cannot_be_bound_is_named_in_the_error(
    tmp_path: Path, listener: str, reason: str
) -> None:
    with broker_process(tmp_path, listeners=[listener]) as process:
        assert process.failed
        assert process.wait() == 1
        assert re.search(f"amqbroker: cannot listen on {listener}: {reason}", process.lines[-2])
        assert process.lines[-1] == ""


def test_a_broker_without_listeners_logs_a_warning(tmp_path: Path) -> None:
    with broker_process(tmp_path, wait=False, listeners=[]) as process:
        process.expect_log("WARNING .* no client can connect: listeners and tls_listeners are")
        process.expect_log("ready on no address")


def test_listeners_that_resolve_to_the_same_address_are_a_config_error(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    listeners = [f"localhost:{port}", f"127.0.0.1:{port}"]
    with broker_process(tmp_path, listeners=listeners) as process:
        assert process.failed
        assert process.wait() == 2
        text = f"the listeners {listeners[0]} and {listeners[1]} overlap: remove one of them"
        assert process.lines[-2] == f"amqbroker: {text}"


def test_an_address_taken_between_bind_and_listen_fails_startup() -> None:
    """With SO_REUSEADDR, several sockets can bind one address until one of them listens."""

    async def start(port: int, rival: socket.socket) -> None:
        listeners = Listeners(cast("Runner", None))
        await listeners.open(Config(listeners=(Listener("127.0.0.1", port),)))
        try:
            rival.listen()
            with pytest.raises(StartError, match=f"cannot listen on 127.0.0.1:{port}: .* in use"):
                await listeners.accept()
        finally:
            listeners.close()

    with socket.socket() as rival:
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        rival.bind(("127.0.0.1", 0))
        asyncio.run(start(rival.getsockname()[1], rival))


@pytest.mark.long
def test_one_failed_listener_closes_all_listeners(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, socket.create_server(("", 0)) as free:
        port = free.getsockname()[1]
        free.close()
        listeners = [f"127.0.0.1:{port}", f"127.0.0.1:{taken.getsockname()[1]}"]
        with broker_process(tmp_path, listeners=listeners) as process:
            assert process.failed
            assert process.wait() == 1
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
    # The data directory's lock was released.
    with broker_process(tmp_path) as process:
        assert not process.failed
