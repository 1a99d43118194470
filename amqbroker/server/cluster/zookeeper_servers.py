"""Asks each ZooKeeper server for its state, and checks that the servers are one ensemble.

`srvr` is the only four-letter command that a server always allows, and it also works over TLS. Its
answer does not identify an ensemble, and two addresses may lead to one server. The servers are
therefore compared by the history of a znode.
"""

import asyncio
import re
import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final, NamedTuple, override

from kazoo.exceptions import KazooException

from amqbroker.config import Listener
from amqbroker.server.cluster.zookeeper_session import HANDSHAKE_TIMEOUT_S, Session

TIMEOUT_S: Final = 3.0
ANSWER_BYTES_MAX: Final = 16_384
_ROLE: Final = re.compile(rb"^Mode: (leader|follower|observer|standalone)\s", re.MULTILINE)

type ContextSource = Callable[[], ssl.SSLContext] | None


class Server(NamedTuple):
    """A configured host and port, and one of the host's IP addresses."""

    host: str
    address: str
    port: int

    @override
    def __str__(self) -> str:
        return str(Listener(self.host, self.port))

    def is_local(self) -> bool:
        """Return whether the address belongs to this machine.

        With `ip_nonlocal_bind`, any address can be bound, so this also asks for a route, which
        sends nothing. IPv4 has no route from a foreign address. IPv6 has, but chooses the
        destination as the source if that is local, which IPv4 does not for a secondary address.
        """
        family = socket.AF_INET6 if ":" in self.address else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET:
                probe.bind((self.address, 0))
            probe.connect((self.address, self.port))
            return bool(probe.getsockname()[0] == probe.getpeername()[0])
        return False


async def ask_role(server: Server, tls: ContextSource, extra_s: float) -> str:
    """Return the role of a server. Raises OSError if it does not serve."""
    answer = b""
    async with asyncio.timeout(TIMEOUT_S + extra_s):
        reader, writer = await asyncio.open_connection(
            server.address,
            server.port,
            ssl=tls() if tls else None,
            server_hostname=server.host if tls else None,
        )
        try:
            writer.write(b"srvr")
            while more := await reader.read(ANSWER_BYTES_MAX - len(answer)):
                answer += more
        except ConnectionResetError:
            pass  # The server may reset the connection after its answer.
        finally:
            writer.transport.abort()
    if found := _ROLE.search(answer):
        return found[1].decode()
    if b"not currently serving" in answer or b"read-only" in answer:
        raise OSError("it is running, but is not part of a quorum")
    raise OSError("its answer is not ZooKeeper's" if answer else "connection closed")


async def find_strangers(
    servers: Sequence[Server], path: str, tls: ContextSource, login: str
) -> list[Server] | None:
    """Return the servers whose znode at `path` is not that of the first, or None if unknown."""
    if len(servers) < 2:
        return []

    async def history(session: Session) -> tuple[int, ...]:
        await session.wait_for(session.client.sync_async(path))
        stat = await session.wait_for(session.client.exists_async(path))
        return () if stat is None else (stat.czxid, stat.ctime, stat.pzxid)

    with suppress(OSError, ValueError, KazooException):
        async with AsyncExitStack() as stack, asyncio.timeout(HANDSHAKE_TIMEOUT_S * len(servers)):
            sessions = []
            for server in servers:
                sessions.append(Session(*server, tls))
                stack.push_async_callback(sessions[-1].close)
                await sessions[-1].connect(login)
            found = [await history(each) for each in sessions]
            # The comparison is valid only if the znode has not changed meanwhile.
            if any(found) and await history(sessions[0]) == found[0]:
                return [each for each, seen in zip(servers, found, strict=True) if seen != found[0]]
    return None
