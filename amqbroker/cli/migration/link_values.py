"""Finds the settings of a link that mean something else in the other broker."""

from __future__ import annotations

from collections.abc import Set
from typing import Final
from urllib.parse import SplitResult, unquote, urlsplit

from amqbroker.cli.migration.queues import Item

_URI_KEYS: Final = ("src-uri", "dest-uri", "uri")
_DEFAULT_PORTS: Final = {"amqp": 5672, "amqps": 5671}


def address_of(uri: SplitResult) -> tuple[str, int]:
    """Return the host and the port of an AMQP URI."""
    return uri.hostname or "", uri.port or _DEFAULT_PORTS.get(uri.scheme, 0)


def with_local_ends(link: Item, addresses: Set[tuple[str, int]], vhost: str) -> Item:
    """Remove the host from the URIs by which a link reaches its own broker.

    If only `vhost` is migrated, the other virtual hosts stay at the old address.
    """
    value = link.get("value")
    if not isinstance(value, dict):
        return link

    def convert(text: object) -> object:
        uri = _split(text)
        if uri is None or address_of(uri) not in addresses:
            return text
        default = link.get("vhost") if "uri" in value else "/"
        if vhost not in ("", unquote(uri.path[1:]) or default):
            return text
        login = uri.netloc.rpartition("@")[0]
        return f"amqp://{login}{'@' if login else ''}{uri.path}"

    ends = {
        key: list(map(convert, item)) if isinstance(item, list) else convert(item)
        for key, item in value.items()
        if key in _URI_KEYS
    }
    return {**link, "value": value | ends}


def remote_addresses(links: list[Item]) -> list[str]:
    """Return `HOST:PORT` for every other broker to which the links connect."""
    values = [link["value"] for link in links if isinstance(link.get("value"), dict)]
    ends = [value.get(key) for value in values for key in _URI_KEYS]
    uris = [_split(text) for end in ends for text in (end if isinstance(end, list) else [end])]
    return sorted({"{}:{}".format(*address_of(uri)) for uri in uris if uri and uri.hostname})


def stream_start(link: Item) -> object:
    """Return the offset at which a shovel starts in a stream, or None if it reads no stream."""
    value = link.get("value")
    arguments = value.get("src-consumer-args") if isinstance(value, dict) else None
    return arguments.get("x-stream-offset") if isinstance(arguments, dict) else None


def _split(text: object) -> SplitResult | None:
    """Parse a URI. The import reports one that is invalid."""
    try:
        uri = urlsplit(text) if isinstance(text, str) else None
        return uri if uri and uri.port != 0 else None
    except ValueError:
        return None
