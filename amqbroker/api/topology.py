"""Exchanges, bindings and consumers.

Source: RabbitMQ's `rabbit_mgmt_wm_exchanges`, `_bindings`, `_consumers`, and the page on
its API.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from typing import Final
from urllib.parse import quote, unquote

from amqbroker.api.api import Api
from amqbroker.api.columns import with_columns
from amqbroker.api.http import (
    Answer,
    Item,
    Request,
    created,
    done,
    not_found,
)
from amqbroker.api.lists import listed

# How the default exchange is called where a name cannot be empty.
DEFAULT: Final = "amq.default"

EXCHANGE: Final = (
    *("name", "vhost", "type", "durable", "auto_delete", "internal", "arguments", "policy"),
    "message_stats",
)
BINDING: Final = (
    *("source_name", "vhost", "destination_name", "destination_kind", "routing_key", "arguments"),
)
CONSUMER: Final = (
    *("queue_name", "vhost", "consumer_tag", "ack_required", "active", "activity_status"),
    *("arguments", "exclusive", "prefetch_count", "user", "channel_name", "idle_reason"),
    *("messages_unacknowledged", "user_provided_name"),
)
# What RabbitMQ has as null where a list of ours has an empty text.
NULLS: Final = ("policy", "operator_policy", "exclusive_consumer_tag", "single_active_consumer_tag")


def shown(row: Item) -> Item:
    """A row with null for what is not there, and without figures of what nobody used."""
    for name in NULLS:
        if row.get(name) == "":
            row[name] = None
    if row.get("message_stats") == {}:
        del row["message_stats"]
    return row


# Exchanges.


def _exchange(row: Item) -> Item:
    row = shown(row)
    if row["policy"] is None:
        del row["policy"]
    return row


async def exchanges(api: Api, request: Request) -> Answer:
    """All exchanges, or those of a virtual host."""
    rows = await api.visible("list_exchanges", request, columns=list(EXCHANGE))
    return Answer(await listed(api.pace, map(_exchange, rows), request))


def exchange_name(request: Request, part: str = "name") -> str:
    """The exchange that a part of the path names."""
    name = request.name(part)
    return "" if name == DEFAULT else name


async def exchange(api: Api, request: Request) -> Answer:
    """One exchange."""
    vhost, name = request.name("vhost"), exchange_name(request)
    rows = await api.rows("list_exchanges", columns=list(EXCHANGE), vhost=vhost, name=name)
    if not rows:
        raise not_found()
    found = _exchange(rows[0])
    found["incoming"] = found["outgoing"] = []
    return Answer(with_columns(found, request))


async def declare_exchange(api: Api, request: Request) -> Answer:
    """Make an exchange; 204 if there was one like it."""
    asked = request.document()
    vhost, name = request.name("vhost"), request.name("name")
    is_new = name not in api.broker.vhosts[vhost].exchanges
    await api.run(
        "declare_exchange",
        vhost=vhost,
        name=name,
        type=asked.text("type", "direct"),
        durable=asked.flag("durable"),
        auto_delete=asked.flag("auto_delete"),
        internal=asked.flag("internal"),
        arguments=asked.table("arguments"),
        user=request.user.qualified_name(),
    )
    return created() if is_new else done()


async def delete_exchange(api: Api, request: Request) -> Answer:
    """Delete an exchange, `if-unused` if the query says so."""
    vhost, name = request.name("vhost"), request.name("name")
    if name not in api.broker.vhosts[vhost].exchanges:
        raise not_found()
    await api.run(
        "delete_exchange",
        vhost=vhost,
        name=name,
        if_unused=request.flag("if-unused"),
        user=request.user.qualified_name(),
    )
    return done()


# Bindings.


def properties_key(key: str, arguments: object) -> str:
    """The key of a binding, different for all bindings between the same ends. It can be a part of a
    path."""
    text = quote(key, safe="").replace("~", "%7E")
    if not arguments:
        return text or "~"
    octets = json.dumps(arguments, sort_keys=True).encode()
    return f"{text}~{hashlib.sha256(octets).hexdigest()[:8]}"


def _binding(row: Item) -> Item:
    key, arguments = row["routing_key"], row["arguments"]
    return {
        "source": row["source_name"],
        "vhost": row["vhost"],
        "destination": row["destination_name"],
        "destination_type": row["destination_kind"],
        "routing_key": key,
        "arguments": arguments,
        "properties_key": properties_key(str(key), arguments),
    }


async def _bindings(api: Api, request: Request, **wanted: str) -> Iterator[Item | None]:
    """The bindings with these ends, and None for others."""
    name = wanted.get("destination")
    rows = await api.visible("list_bindings", request, columns=list(BINDING), name=name)
    return (
        each if all(each[name] == wanted[name] for name in wanted) else None
        for each in map(_binding, rows)
    )


async def bindings(api: Api, request: Request) -> Answer:
    """All bindings, or those of a virtual host."""
    return Answer(await listed(api.pace, await _bindings(api, request), request))


async def bindings_of_queue(api: Api, request: Request) -> Answer:
    """List the bindings that bring messages to a queue."""
    name = request.name("name")
    if name not in api.broker.vhosts[request.name("vhost")].queues:
        raise not_found()
    found = await _bindings(api, request, destination=name, destination_type="queue")
    return Answer(await listed(api.pace, found, request))


async def bindings_from(api: Api, request: Request) -> Answer:
    """List the bindings from an exchange."""
    return Answer(
        await listed(
            api.pace, await _bindings(api, request, source=_known_exchange(api, request)), request
        )
    )


async def bindings_to(api: Api, request: Request) -> Answer:
    """List the bindings that bring messages to an exchange."""
    name = _known_exchange(api, request)
    found = await _bindings(api, request, destination=name, destination_type="exchange")
    return Answer(await listed(api.pace, found, request))


def _known_exchange(api: Api, request: Request) -> str:
    name = exchange_name(request)
    if name not in api.broker.vhosts[request.name("vhost")].exchanges:
        raise not_found()
    return name


def _ends(api: Api, request: Request) -> dict[str, str]:
    """Source and destination in the path. Raises 404 if one is not there."""
    vhost = api.broker.vhosts[request.name("vhost")]
    kind = {"q": "queue", "e": "exchange"}.get(request.name("kind"))
    if kind is None:
        raise not_found()
    source, destination = exchange_name(request, "source"), request.name("destination")
    if source not in vhost.exchanges:
        raise not_found(plain=f"there is no exchange '{source}' in virtual host '{vhost.name}'")
    if destination not in (vhost.queues if kind == "queue" else vhost.exchanges):
        raise not_found(plain=f"there is no {kind} '{destination}' in virtual host '{vhost.name}'")
    return {"source": source, "destination": destination, "destination_type": kind}


async def bindings_between(api: Api, request: Request) -> Answer:
    """List the bindings between an exchange and a destination."""
    return Answer(
        await listed(api.pace, await _bindings(api, request, **_ends(api, request)), request)
    )


async def bind(api: Api, request: Request) -> Answer:
    """Bind; the answer says where the binding is now."""
    asked = request.document()
    vhost, ends = request.name("vhost"), _ends(api, request)
    key, arguments = asked.text("routing_key"), asked.table("arguments")
    await api.run(
        "bind",
        vhost=vhost,
        source=ends["source"],
        destination=ends["destination"],
        destination_kind=ends["destination_type"],
        routing_key=key,
        arguments=arguments,
        user=request.user.qualified_name(),
    )
    names = (vhost, "e", request.name("source"), request.name("kind"), ends["destination"])
    path = "/".join(quote(name, safe="") for name in names)
    return created(f"../../../../{path}/{properties_key(key, arguments)}")


async def _one_binding(api: Api, request: Request) -> Item:
    wanted = request.name("properties")
    for each in await api.pace.all(await _bindings(api, request, **_ends(api, request))):
        key = str(each["properties_key"])
        if wanted in (key, unquote(key)):
            return each
    raise not_found()


async def binding(api: Api, request: Request) -> Answer:
    """One binding."""
    return Answer(with_columns(await _one_binding(api, request), request))


async def unbind(api: Api, request: Request) -> Answer:
    """The end of one binding."""
    found = await _one_binding(api, request)
    await api.run(
        "unbind",
        vhost=request.name("vhost"),
        source=found["source"],
        destination=found["destination"],
        destination_kind=found["destination_type"],
        routing_key=found["routing_key"],
        arguments=found["arguments"],
        user=request.user.qualified_name(),
    )
    return done()


# Consumers.


def channel_details(name: str, node: str, user: object) -> Item:
    """The details of a channel that its name tells, `host:port -> host:port (number)`."""
    connection, _, number = name.removesuffix(")").rpartition(" (")
    host, _, port = connection.partition(" -> ")[0].rpartition(":")
    return {
        "connection_name": connection,
        "name": name,
        "node": node,
        "number": int(number or 0),
        "peer_host": host,
        "peer_port": int(port or 0),
        "user": user,
    }


async def consumer_details(api: Api, request: Request) -> Iterator[Item]:
    """Consumers with what is known of their channels."""

    def details(row: Item) -> Item:
        name, user = str(row.pop("channel_name")), row.pop("user")
        if not row["user_provided_name"]:
            del row["user_provided_name"]
        if name:
            row["channel_details"] = channel_details(name, api.broker.name, user)
        row["queue"] = {"name": row.pop("queue_name"), "vhost": row.pop("vhost")}
        return row

    return map(details, await api.visible("list_consumers", request, columns=list(CONSUMER)))


async def consumers(api: Api, request: Request) -> Answer:
    """All consumers, or those of a virtual host."""
    return Answer(await listed(api.pace, await consumer_details(api, request), request))
