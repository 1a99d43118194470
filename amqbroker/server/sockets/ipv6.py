"""Lets one configuration listen on all addresses, whether or not the kernel has IPv6."""

import socket
from collections.abc import Sequence

from amqbroker.config import Listener


def has_ipv6() -> bool:
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return False
    return True


def supported[L: Listener](listeners: Sequence[L]) -> list[L]:
    """Without IPv6, omit each listener on `::` whose port also has one on 0.0.0.0."""
    ports = [each.port for each in listeners if each.host == "0.0.0.0"]
    return [each for each in listeners if each.host != "::" or each.port not in ports or has_ipv6()]
