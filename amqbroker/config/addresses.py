"""Parsing of listener addresses, and detection of conflicts between them."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Final

from amqbroker.config.model import DEFAULT_PORT, Listener

_HOST: Final = re.compile(r"\[(?P<ipv6>[0-9A-Fa-f:.%\w]+)\]|(?P<name>[^\s:\[\]/]+)")


def parse_listener(text: str, default_port: int = DEFAULT_PORT) -> Listener | None:
    """Parse `host:port`, `[ipv6]:port` or a bare host. Return None if the syntax is invalid."""
    match = _HOST.match(text)
    if match is None:
        return None
    host = match["ipv6"] or match["name"]
    if host.isdigit():
        return None  # a bare port number, which the OS would interpret as an IPv4 address
    if host.count(":") == 1:
        return None  # `[host:port]` is YAML list syntax, not an IPv6 address
    rest = text[match.end() :]
    if not rest:
        return Listener(host, default_port)
    port = rest[1:]
    if rest[0] != ":" or not (port.isascii() and port.isdigit()) or int(port) > 65_535:
        return None
    return Listener(host, int(port))


def listeners_overlap(one: Listener, other: Listener) -> bool:
    """Return whether two listeners would bind the same address and port.

    Host names are compared as strings, without a DNS lookup.
    """
    if one.port != other.port or not one.port:
        return False
    if one.host == other.host:
        return True
    try:
        first, second = ip_address(one.host), ip_address(other.host)
    except ValueError:
        return False
    return first.version == second.version and (
        first == second or first.is_unspecified or second.is_unspecified
    )
