"""Checks that the health commands of all tools share."""

from __future__ import annotations

import socket
from typing import Final

from amqbroker.cli.client import EXIT_UNAVAILABLE, Answer, BrokerError, ask

TIMEOUT_S: Final = 5.0
# Who listens everywhere is reached on this machine.
EVERYWHERE: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def ask_healthy(command: str) -> Answer:
    """Ask for `ping` or `status`. Raises BrokerError if the node needs a restart."""
    answer = ask(command)
    if answer.get("fault"):
        raise BrokerError("unavailable", EXIT_UNAVAILABLE, str(answer["fault"]))
    return answer


def is_reachable(host: str, port: int) -> bool:
    """Whether somebody accepts connections there."""
    try:
        socket.create_connection((EVERYWHERE.get(host, host), port), TIMEOUT_S).close()
    except OSError:
        return False
    return True
