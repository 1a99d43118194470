"""Reads the settings of links, and converts those that mean something else in the other broker."""

from collections.abc import Set
from typing import Final
from urllib.parse import SplitResult, quote, unquote, urlsplit

from amqbroker.management.definitions.export import PAUSED_FIELD
from amqbroker.migration.objects.queues import Item, QueueKey, Queues

SHOVEL: Final = "shovel"
UPSTREAM: Final = "federation-upstream"
_URI_KEYS: Final = ("src-uri", "dest-uri", "uri")
_DEFAULT_PORTS: Final = {"amqp": 5672, "amqps": 5671}


def describe(link: Item) -> str:
    """Return the name of a link's parameter for a message."""
    return f"{link['component']} '{link.get('name')}' in vhost '{link.get('vhost')}'"


def links_in(definitions: Item) -> list[Item]:
    """Return the parameters that define links."""
    parameters = definitions["parameters"]
    return [item for item in parameters if item.get("component") in (SHOVEL, UPSTREAM)]


def is_running(link: Item) -> bool:
    """Return whether an exported link is not paused."""
    return not link.get(PAUSED_FIELD)


def running_links(definitions: Item) -> list[Item]:
    """Return the parameters of the links that are not paused."""
    return list(filter(is_running, links_in(definitions)))


def value_of(link: Item) -> Item:
    """Return the settings of a parameter, or none if they are malformed."""
    value = link.get("value")
    return value if isinstance(value, dict) else {}


def local_vhosts(link: Item, keys: tuple[str, ...] = _URI_KEYS) -> set[str]:
    """Return the virtual hosts of its own broker to which a link connects."""
    default = str(link.get("vhost")) if "uri" in value_of(link) else "/"
    return {unquote(uri.path[1:]) or default for uri in _uris(link, keys) if not uri.hostname}


def local_source(link: Item, kind: str) -> QueueKey | None:
    """Return the "queue" or "exchange" of its own broker that a shovel reads, if any."""
    name, vhosts = value_of(link).get(f"src-{kind}"), local_vhosts(link, ("src-uri",))
    is_local = vhosts and not any(uri.hostname for uri in _uris(link, ("src-uri",)))
    return QueueKey(min(vhosts), str(name)) if is_local and name is not None else None


def local_stream(link: Item, queues: Queues) -> QueueKey | None:
    """Return the stream of its own broker that a shovel reads, if any."""
    key = local_source(link, "queue")
    return key if key and key in queues and queues[key].is_stream else None


def from_stream_end(link: Item) -> Item:
    """Return a stream shovel that reads only new messages."""
    value = value_of(link)
    arguments = dict(value.get("src-consumer-args") or {}) | {"x-stream-offset": "next"}
    return {**link, "value": value | {"src-consumer-args": arguments}}


def address_of(uri: SplitResult) -> tuple[str, int]:
    """Return the host and the port of an AMQP URI."""
    return uri.hostname or "", uri.port or _DEFAULT_PORTS.get(uri.scheme, 0)


def in_vhost(uri: SplitResult, vhost: str) -> SplitResult:
    """Return an AMQP URI with another virtual host."""
    return uri._replace(path=f"/{quote(vhost, safe='')}")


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


def remote_uris(link: Item, keys: tuple[str, ...] = _URI_KEYS) -> list[SplitResult]:
    """Return the URIs of a link that name a host, each with its virtual host."""
    path = "/" + quote(str(link.get("vhost")) if "uri" in value_of(link) else "/", safe="")
    return [uri._replace(path=uri.path or path) for uri in _uris(link, keys) if uri.hostname]


def remote_addresses(links: list[Item]) -> list[str]:
    """Return `HOST:PORT` for every other broker to which the links connect."""
    uris = [uri for link in links for uri in remote_uris(link)]
    return sorted({"{}:{}".format(*address_of(uri)) for uri in uris})


def stream_start(link: Item) -> object:
    """Return the offset at which a shovel starts in a stream, or None if it reads no stream."""
    arguments = value_of(link).get("src-consumer-args")
    return arguments.get("x-stream-offset") if isinstance(arguments, dict) else None


def _uris(link: Item, keys: tuple[str, ...]) -> list[SplitResult]:
    ends = map(value_of(link).get, keys)
    texts = [text for end in ends for text in (end if isinstance(end, list) else [end])]
    return [uri for uri in map(_split, texts) if uri]


def _split(text: object) -> SplitResult | None:
    """Parse a URI. The import reports one that is invalid."""
    try:
        uri = urlsplit(text) if isinstance(text, str) else None
        return uri if uri and uri.port != 0 else None
    except ValueError:
        return None
