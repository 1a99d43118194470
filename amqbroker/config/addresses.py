"""Parsing and comparison of the addresses that the broker listens on and connects to."""

import re
from collections.abc import Iterable
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from amqbroker.config.model import DEFAULT_PORT, Listener

_HOST: Final = re.compile(r"\[(?P<ipv6>[0-9A-Fa-f:.%\w]+)\]|(?P<name>[^\s:\[\]/]+)")
_NETWORK_AND_PORT: Final = re.compile(r"(\[.*\]|[^:]*):([0-9]{1,5})")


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


def parse_allowed_network(text: str) -> tuple[IPv4Network | IPv6Network, int | None]:
    """Parse `network`, `network:port` or `[ipv6-network]:port`, or raise ValueError."""
    match = _NETWORK_AND_PORT.fullmatch(text)
    network, port = (match[1], int(match[2])) if match else (text, None)
    if port is not None and not 0 < port <= 65_535:
        raise ValueError(f"{port} is not a port")
    return ip_network(network.removeprefix("[").removesuffix("]")), port


def is_allowed_address(allowed: Iterable[str], host: str, port: int) -> bool:
    """Return whether an IP address and port match one of the `allowed` networks."""
    address = ip_address(host)
    address = getattr(address, "ipv4_mapped", None) or address
    return any(
        address in network and allowed_port in (None, port)
        for network, allowed_port in map(parse_allowed_network, allowed)
    )
