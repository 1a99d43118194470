"""Handlers that find, count, delete and deliver selected messages (docs/internals/SEARCH.md)."""

from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.handlers.messages import filter_of, login_of
from amqbroker.api.handlers.queues import check_not_exclusive
from amqbroker.api.http import DeferredResponse, Item, JsonFields, Request, Response
from amqbroker.commands.handlers.search import DEFAULT_BODY_BYTES, DEFAULT_RESULTS

SCOPE_FIELDS = ("where", "queue", "exchange", "cursor", "time_limit_ms")


async def search(api: Api, request: Request) -> DeferredResponse:
    """Find messages in a queue, in a delayed exchange or in the whole virtual host."""
    fields = request.document()
    fields.allow_only(*SCOPE_FIELDS, "count", "truncate")
    arguments = _scope(api, request, fields)
    arguments["count"] = fields.number("count", DEFAULT_RESULTS)
    arguments["body_bytes_max"] = fields.number("truncate", DEFAULT_BODY_BYTES)
    return _cancellable(api, request, "search_messages", arguments)


async def count(api: Api, request: Request) -> DeferredResponse:
    """Count the messages that a search would find, by a header or another value."""
    fields = request.document()
    fields.allow_only(*SCOPE_FIELDS, "by")
    fields.require("by")
    arguments = {**_scope(api, request, fields), "by": fields.text("by")}
    return _cancellable(api, request, "count_messages", arguments)


def _scope(api: Api, request: Request, fields: JsonFields) -> Item:
    """Return the arguments that searches and counts share. Raise 401 for a named queue or exchange
    that the user may not read.
    """
    vhost, queue, exchange = request.path_param("vhost"), *map(fields.text, ("queue", "exchange"))
    if queue:
        access.check_permission(request.user, "read", "queue", queue, vhost)
        check_not_exclusive(api, vhost, queue)
    if exchange:
        access.check_permission(request.user, "read", "exchange", exchange, vhost)
    return {
        "vhost": vhost,
        "name": queue,
        "exchange": exchange,
        "where": filter_of(fields),
        "cursor": fields.text("cursor"),
        "time_limit_ms": fields.number("time_limit_ms", 0),
        "user": request.user.qualified_name(),
    }


def _cancellable(api: Api, request: Request, command: str, arguments: Item) -> DeferredResponse:
    """Return the response of a command that ends if the client disconnects."""

    async def respond() -> Response:
        result = await api.run(command, **arguments)
        access.check_login(api.broker, request.user)
        return Response(result)

    return DeferredResponse(respond)


async def delete_from_queue(api: Api, request: Request) -> Response:
    """Delete the waiting messages of a queue that match a filter."""
    arguments = _queue_action(api, request, "count")
    count = request.document().number("count", 0)
    return Response(
        await api.run("delete_messages", count=count, **arguments, **login_of(request.user))
    )


async def deliver_from_queue(api: Api, request: Request) -> Response:
    """End the retry delay or schedule of the messages that match a filter."""
    return Response(await api.run("deliver_now", **_queue_action(api, request)))


async def delete_from_exchange(api: Api, request: Request) -> Response:
    """Cancel the scheduled messages of a delayed exchange that match a filter."""
    return Response(await api.run("delete_scheduled", **_exchange_action(request)))


async def deliver_from_exchange(api: Api, request: Request) -> Response:
    """Route the scheduled messages of a delayed exchange that match a filter now."""
    return Response(await api.run("deliver_scheduled", **_exchange_action(request)))


def _queue_action(api: Api, request: Request, *other_fields: str) -> Item:
    vhost, name = request.path_param("vhost"), request.path_param("name")
    access.check_permission(request.user, "read", "queue", name, vhost)
    check_not_exclusive(api, vhost, name)
    return {"vhost": vhost, "name": name, "where": _required_filter(request, *other_fields)}


def _exchange_action(request: Request) -> Item:
    vhost, name = request.path_param("vhost"), request.path_param("name")
    # Reading alone only lets a user bind a queue, which takes no message away from anybody else.
    for permission in ("read", "write"):
        access.check_permission(request.user, permission, "exchange", name, vhost)
    return {"vhost": vhost, "exchange": name, "where": _required_filter(request)}


def _required_filter(request: Request, *other_fields: str) -> Item:
    fields = request.document()
    fields.allow_only("where", *other_fields)
    fields.require("where")
    return filter_of(fields)
