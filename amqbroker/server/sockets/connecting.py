"""Makes it safe to cancel `create_connection` and `connect_accepted_socket`.

The event loop calls a protocol's `connection_made`, and perhaps `data_received`, before the task
that awaits the connection resumes. If that task is cancelled in between, for example by a timeout
after the process has stalled, uvloop closes the socket without calling `connection_lost`. The
protocol would stay registered, and its next write would raise RuntimeError.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def lost_if_cancelled(protocol: asyncio.BaseProtocol) -> Iterator[None]:
    """Call the protocol's `connection_lost` if the task is cancelled within the block.

    That method must tolerate a connection that was never made, and a second call from the event
    loop. With TLS, the protocol may also still receive data, which it must ignore.
    """
    try:
        yield
    except asyncio.CancelledError:
        protocol.connection_lost(None)
        raise


def handle_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Report an error of the event loop, unless it comes from a cancelled TLS connection.

    uvloop does not notify its own TLS layer either, which may then try to send the end of its
    handshake. The socket is already closed, so nothing is left to do.
    """
    error = context.get("exception")
    is_tls = context.get("message") == "Fatal error on SSL protocol"
    is_closed = f"{context.get('transport')!r}; the handler is closed" in str(error)
    if not (is_tls and is_closed):
        loop.default_exception_handler(context)
