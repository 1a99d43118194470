"""Opens TCP connections to other nodes, and explains why a connection has failed."""

import asyncio
import os
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Final

from amqbroker.server.cluster.resolver import Resolver, split_host

CONNECT_TIMEOUT_S: Final = 1.0


async def connect_to[T](
    resolver: Resolver,
    address: str,
    attempt: Callable[[str, int, str], Awaitable[T]],
    timeout_s: float = CONNECT_TIMEOUT_S,
) -> T:
    """Call `attempt(ip, port, host)` for each IP address of `host:port`, until one succeeds.

    Raises OSError, or ValueError for a malformed address.
    """
    host, port = split_host(address)
    errors: list[OSError] = []
    for _, ip in await resolver.resolve([host], CONNECT_TIMEOUT_S):
        try:
            async with asyncio.timeout(timeout_s):
                return await attempt(ip, port, host)
        except OSError as error:
            errors.append(error)
    try:
        raise max(errors, key=_significance, default=socket.gaierror(resolver.problem(host)))
    finally:
        errors.clear()  # Their tracebacks refer to this frame.


def _significance(error: OSError) -> list[bool]:
    """Rank the errors of one host. A refusal means a dead node only if no address has a
    listener.
    """
    kinds = (ssl.SSLError, ConnectionResetError, TimeoutError, ConnectionRefusedError)
    return [isinstance(error, kind) for kind in kinds]


def describe_failure(error: BaseException) -> str:
    """Return the cause of a failed connection, in words that are the same for every attempt."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its TLS certificate is not accepted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"the TLS handshake failed ({error.reason})"
    if isinstance(error, TimeoutError):
        return "connection timed out"
    if isinstance(error, socket.gaierror) and error.strerror:
        return error.strerror.lower()
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno).lower()
    return str(error) or "connection closed"
