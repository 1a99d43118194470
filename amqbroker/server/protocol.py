"""The asyncio protocol class for client connections.

asyncio reads into a protocol's own buffer only if the protocol inherits from `BufferedProtocol`,
which a class compiled by mypyc cannot do.
"""

from __future__ import annotations

import asyncio
from typing import final

from amqbroker.server.connection import Connection


@final
class ClientProtocol(Connection, asyncio.BufferedProtocol):
    """A `Connection` that asyncio recognizes as a buffered protocol."""

    __slots__ = ()
