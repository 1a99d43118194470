"""The kernel's TCP statistics for clients that are paused or have stopped reading."""

import asyncio
import socket
import ssl
import sys

import pytest
import trustme

from amqbroker.server.sockets import tcp_info

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells")


async def connect() -> tuple[asyncio.Transport, socket.socket]:
    """Return the broker's transport, with reading paused, and the client's socket."""
    client = socket.socket()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        client.connect(listening.getsockname())
        accepted, _ = listening.accept()
    loop = asyncio.get_running_loop()
    transport, _ = await loop.connect_accepted_socket(asyncio.Protocol, accepted)
    transport.pause_reading()
    return transport, client


def grow_silent(transport: asyncio.Transport) -> float:
    """Wait until the client has been idle for 50 ms, and return the idle time."""
    while (silence := tcp_info.seconds_since_activity(transport)) < 0.05:
        pass
    return silence


def test_client_activity_is_detected_while_reading_is_paused() -> None:
    async def run() -> None:
        transport, client = await connect()
        with client:
            silence = grow_silent(transport)
            client.send(b"a heartbeat")
            assert tcp_info.seconds_since_activity(transport) < silence
        transport.abort()

    asyncio.run(run())


@pytest.mark.parametrize("unread", [100, tcp_info.UNREAD_BYTES_THRESHOLD])
def test_tcp_acks_count_as_activity_if_the_client_may_be_unable_to_send(unread: int) -> None:
    async def run() -> None:
        transport, client = await connect()
        with client:
            client.send(bytes(unread))
            silence = grow_silent(transport)
            transport.write(b"a heartbeat")
            client.recv(100)
            assert (tcp_info.seconds_since_activity(transport) < silence) == (unread > 100)
        transport.abort()

    asyncio.run(run())


def test_acknowledged_and_unsent_output_is_reported() -> None:
    async def run() -> None:
        transport, client = await connect()
        with client:
            transport.write(b"hello")
            client.recv(5)
            assert not tcp_info.has_unsent_output(transport)
            transport.write(bytes(20_000_000))
            assert tcp_info.has_unsent_output(transport)
            taken = tcp_info.bytes_acknowledged(transport)
            while tcp_info.bytes_acknowledged(transport) < 20_000_000:
                client.recv(1_000_000)
                await asyncio.sleep(0)
            assert taken < 20_000_000
            assert not tcp_info.has_unsent_output(transport)
        transport.abort()

    asyncio.run(run())


def test_a_tls_transport_can_be_queried_until_its_protocol_learns_of_the_loss() -> None:
    authority, server_tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(server_tls)
    client_tls = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())

    async def run() -> None:
        loop = asyncio.get_running_loop()
        async with await loop.create_server(
            asyncio.Protocol, "127.0.0.1", 0, ssl=server_tls
        ) as server:
            _, writer = await asyncio.open_connection(
                *server.sockets[0].getsockname(), ssl=client_tls
            )
            writer.transport.abort()
            lost = loop.create_task(writer.wait_closed())
            while not lost.done():
                assert not tcp_info.is_retransmitting(writer.transport)
                await asyncio.sleep(0)

    asyncio.run(run())
