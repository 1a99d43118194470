"""The asyncio protocol class for client connections.

asyncio reads into a protocol's own buffer only if the protocol inherits from `BufferedProtocol`,
which a class compiled by mypyc cannot do. An interpreted subclass of `Connection` would slow down
all of its methods, so this class only exposes the callbacks of a connection.
"""

import asyncio
from typing import Final, final

from amqbroker.server.sockets.connection import Connection

CALLBACKS: Final = (
    "buffer_updated",
    "connection_lost",
    "connection_made",
    "eof_received",
    "get_buffer",
    "pause_writing",
    "resume_writing",
)


@final
class ClientProtocol(asyncio.BufferedProtocol):
    """A buffered protocol that delegates its callbacks to a `Connection`."""

    __slots__ = CALLBACKS

    def __init__(self, connection: Connection) -> None:
        for name in CALLBACKS:
            setattr(self, name, getattr(connection, name))
