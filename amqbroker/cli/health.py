"""Health checks shared by `ctl` and `rabbitmqctl`."""

import socket
from typing import Final

from amqbroker.console.client import EXIT_UNAVAILABLE, BrokerError, Response, request

TIMEOUT_S: Final = 5.0
# Wildcard listeners are probed on the loopback address.
LOOPBACK_FOR_WILDCARD: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def request_healthy(command: str) -> Response:
    """Send `ping` or `status`, and raise BrokerError if the node needs a restart."""
    result = request(command)
    if result.get("fault"):
        raise BrokerError("unavailable", EXIT_UNAVAILABLE, str(result["fault"]))
    return result


def is_reachable(host: str, port: int) -> bool:
    """Return whether a TCP connection to the address succeeds."""
    try:
        socket.create_connection((LOOPBACK_FOR_WILDCARD.get(host, host), port), TIMEOUT_S).close()
    except OSError:
        return False
    return True
