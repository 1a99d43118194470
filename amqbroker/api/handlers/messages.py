"""Handlers that publish, fetch, settle and move messages.

Source: RabbitMQ's `rabbit_mgmt_wm_exchange_publish`, `rabbit_mgmt_wm_queue_get`.
"""

import asyncio
import binascii
import re
from base64 import b64decode, b64encode
from contextlib import suppress
from functools import partial
from secrets import token_urlsafe
from typing import Final

from amqbroker.api.api import LEADER_POLL_S, Api, is_leader_change
from amqbroker.api.auth import access
from amqbroker.api.handlers.queues import check_not_exclusive
from amqbroker.api.handlers.topology import exchange_name
from amqbroker.api.http import (
    ApiError,
    DeferredResponse,
    Item,
    JsonFields,
    Request,
    Response,
    bad_request,
    not_authorised,
    not_found,
)
from amqbroker.api.listings.lists import render_list
from amqbroker.auth.users import User
from amqbroker.commands.handlers.leases import WAIT_S_MAX
from amqbroker.core.broker import Broker
from amqbroker.core.names import queue_resource
from amqbroker.core.requesters import Requester
from amqbroker.errors import ChannelException
from amqbroker.management.listings.state_columns import COUNT_COLUMN_BY_STATE
from amqbroker.queues.state_names import BLOCKED, READY
from amqbroker.queues.streams.public import FIRST, OFFSET_HEADER
from amqbroker.server.loop.time_slices import drained
from amqbroker.sessions.access.permissions import TOPIC
from amqbroker.sessions.flow.publish_limits import may_publish
from amqbroker.transfer.filter_syntax import parse_filter
from amqbroker.wire.properties import FLAGS

# The settlement outcome for each of RabbitMQ's `ackmode` values.
ACK_MODES: Final = {
    "ack_requeue_false": "ack",
    "reject_requeue_false": "reject",
    "ack_requeue_true": "requeue",
    "reject_requeue_true": "requeue",
}
MANUAL_ACK_MODE: Final = "manual"
PEEK_MODE: Final = "ack_requeue_true"
# How often a long-polling peek request checks the queue for messages.
PEEK_POLL_S: Final = 0.5
# The lease duration for messages that a long-polling request fetches and settles automatically.
DEFAULT_LEASE_S: Final = 60
# Integer properties that clients may send as strings.
INTEGER_PROPERTIES: Final = ("delivery_mode", "priority", "timestamp")


async def publish(api: Api, request: Request) -> Response:
    """Publish a message, wait for the confirm, and report whether the message was routed."""
    fields, vhost = request.document(), request.path_param("vhost")
    fields.require("payload", "payload_encoding", "properties", "routing_key")
    exchange = exchange_name(request)
    if exchange not in api.broker.vhosts[vhost].exchanges:
        raise not_found()
    access.check_permission(request.user, "write", "exchange", exchange, vhost)
    encoding, payload = fields.text("payload_encoding"), fields.text("payload")
    if encoding == "string":
        body = payload.encode("utf-8", "surrogateescape")
    elif encoding == "base64":
        try:
            body = b64decode(re.sub(r"[ \t\r\n]", "", payload), validate=True)
        except binascii.Error, ValueError:
            raise bad_request("the payload is not valid base64") from None
    else:
        raise bad_request(f"unsupported encoding: {encoding}")
    # As in RabbitMQ, unknown properties are ignored. PHP encodes an empty map as a list.
    properties = {
        name: value for name, value in fields.table("properties").items() if name in FLAGS
    }
    if properties.get("headers") == []:
        properties["headers"] = {}
    for name in INTEGER_PROPERTIES:
        text = properties.get(name)
        if isinstance(text, str) and text.isascii() and text.isdigit():
            properties[name] = int(text[:20])
    if api.broker.vhosts[vhost].exchanges[exchange].type_name == TOPIC:
        _check_topics(request.user, vhost, exchange, fields.text("routing_key"), properties)
    user = properties.get("user_id")
    if user not in (None, request.user.name) and "impersonator" not in request.user.tags:
        raise bad_request(
            f"user_id property set to '{user}' but authenticated user was '{request.user.name}'"
        )
    _check_publish_rate(api, request.user, vhost, len(body))
    result = await api.run(
        "publish",
        vhost=vhost,
        exchange=exchange,
        routing_key=fields.text("routing_key"),
        properties=properties,
        body_base64=b64encode(body).decode(),
        confirm=True,
    )
    counts = ("duplicates", "unchecked") if request.flag("report") else ()
    return Response({"routed": result["routed"], **{key: result.get(key, 0) for key in counts}})


def _check_topics(user: User, vhost: str, exchange: str, key: str, properties: Item) -> None:
    """Raise 401 unless the user may publish with the routing key and with all CC and BCC keys."""
    keys: list[object] = [key]
    headers = properties.get("headers")
    for name in ("CC", "BCC"):
        if isinstance(headers, dict) and isinstance(copies := headers.get(name), list):
            keys += copies
    try:
        for each in keys:
            if isinstance(each, str):
                user.check_topic("write", exchange, each, vhost)
    except ChannelException as error:
        raise not_authorised(error.reply_text) from None


def _check_publish_rate(api: Api, user: User, vhost: str, size: int) -> None:
    """Raise 429 if the user or the virtual host has reached its publish rate limit."""

    def check(broker: Broker) -> bool:
        return may_publish(broker, user, broker.vhosts[vhost], size)

    if not api.runner.administer(check):
        reason = "the user or the virtual host has reached its publish rate limit: try again"
        raise ApiError(429, "too_many_requests", reason)


async def get(api: Api, request: Request) -> Response | DeferredResponse:
    """Fetch or peek at a queue's messages, optionally waiting for some to arrive."""
    fields, vhost, name = (
        request.document(),
        request.path_param("vhost"),
        request.path_param("name"),
    )
    fields.require("count", "ackmode", "encoding")
    ack_mode = fields.text("ackmode")
    if ack_mode != MANUAL_ACK_MODE and ack_mode not in ACK_MODES:
        raise bad_request(f"ackmode must be one of {', '.join([*ACK_MODES, MANUAL_ACK_MODE])}")
    encoding = fields.text("encoding")
    if encoding not in ("auto", "base64"):
        raise bad_request(f"Unsupported encoding: {encoding}. Please use one of: auto, base64")
    access.check_permission(request.user, "read", "queue", name, vhost)
    check_not_exclusive(api, vhost, name)
    arguments = requested_bodies(request)
    wait_s = arguments.pop("wait_s")
    if ack_mode == MANUAL_ACK_MODE:
        fields.require("return_after_s")
    elif fields.has("return_after_s"):
        raise bad_request(f"return_after_s requires ackmode {MANUAL_ACK_MODE}")
    is_peek = ACK_MODES.get(ack_mode) == "requeue"
    for key, value in _peek_selection(api, request, fields).items():
        if not is_peek:
            raise bad_request(f"{key} requires ackmode {PEEK_MODE}")
        arguments[key] = value
    if is_peek:
        if not 0 <= wait_s <= WAIT_S_MAX:
            raise bad_request(f"wait_s must be a number from 0 to {WAIT_S_MAX}, not {wait_s}")
        peek = partial(_peek, api, request.user, arguments, encoding, wait_s)
        return DeferredResponse(peek) if wait_s else await peek()
    if ack_mode == MANUAL_ACK_MODE or wait_s != 0:
        arguments.update(
            wait_s=wait_s, return_after_s=fields.number("return_after_s", DEFAULT_LEASE_S)
        )
        return DeferredResponse(
            lambda: _lease_messages(api, request.user, arguments, ACK_MODES.get(ack_mode), encoding)
        )
    outcome, arguments["base64"] = ACK_MODES[ack_mode], encoding == "base64"
    rows = await api.rows("get", ack=True, reject=outcome == "reject", **arguments)
    return await _messages_response(api, arguments, rows, outcome, encoding)


def requested_bodies(request: Request) -> Item:
    """Return the arguments of a `get` request that determine the size of its response."""
    fields = request.document()
    arguments: Item = {key: request.path_param(key) for key in ("vhost", "name")}
    arguments.update(count=fields.number("count", 1), wait_s=fields.number("wait_s", 0))
    if fields.has("truncate"):
        arguments["body_bytes_max"] = fields.number("truncate", 0)
    return arguments


def filter_of(fields: JsonFields) -> Item:
    """Return the field `where`, which is a filter as an object or in its text form."""
    where = fields.data.get("where")
    try:
        return parse_filter(where) if isinstance(where, str) else fields.table("where")
    except ValueError as error:
        raise bad_request(str(error)) from None


def _peek_selection(api: Api, request: Request, fields: JsonFields) -> Item:
    """Return the `state`, `where` and `offset` of a request, if given.

    Raise 400 for a stream without `offset`. RabbitMQ refuses that request too.
    """
    vhost, name = request.path_param("vhost"), request.path_param("name")
    selection: Item = {"state": fields.text("state")} if fields.text("state") else {}
    if where := filter_of(fields):
        selection["where"] = where
    queue = api.broker.vhosts[vhost].queues.get(name)
    if fields.has("offset"):
        selection["offset"] = 0 if fields.data["offset"] == FIRST else fields.number("offset", 0)
    elif queue is not None and queue.type.retains_messages:
        raise bad_request(
            f"basic.get not supported by stream queues {queue_resource(name, vhost)}: "
            f"give an offset and the ackmode {PEEK_MODE} to browse the stream"
        )
    return selection


def _check_access(api: Api, user: User, arguments: Item) -> None:
    """Raise 401 if the user has lost access to the queue while the request was waiting."""
    access.check_login(api.broker, user)
    vhost, name = arguments["vhost"], arguments["name"]
    refusal = Requester(api.broker, user, user.expires_at_ms, vhost, name).refusal()
    if refusal:
        raise not_authorised(refusal)


async def _peek(api: Api, user: User, arguments: Item, encoding: str, wait_s: int) -> Response:
    """Return a queue's first messages without changing them. Poll for up to `wait_s` for some."""
    deadline = api.runner.loop.time() + wait_s
    peek = partial(api.rows, "peek", base64=encoding == "base64", **arguments)
    rows = await peek()
    while not rows and api.runner.loop.time() < deadline:
        await asyncio.sleep(PEEK_POLL_S)
        rows = await peek()
        _check_access(api, user, arguments)
    return await _messages_response(api, arguments, rows, "requeue", encoding)


async def _await_lease(api: Api, user: User, arguments: Item) -> list[Item]:
    """Lease messages. If a handover ends the wait early, wait for the next leader's messages."""
    loop, wait_s = api.runner.loop, arguments.get("wait_s", 0)
    deadline = loop.time() + wait_s
    while True:
        rows: list[Item] = []
        try:
            rows = await api.rows("lease_messages", **arguments, **login_of(user))
        except ApiError as error:
            if wait_s == 0 or not is_leader_change(error, arguments):
                raise
        # The queue's leader has checked too, but it may not know of a change yet.
        _check_access(api, user, arguments)
        remaining_s = round(deadline - loop.time())
        if rows or remaining_s <= 0:
            return rows
        arguments = {**arguments, "wait_s": remaining_s}
        await asyncio.sleep(LEADER_POLL_S)


async def _lease_messages(
    api: Api, user: User, arguments: Item, outcome: str | None, encoding: str
) -> Response:
    """Wait for messages, lease them, and settle them with `outcome`.

    If `outcome` is None, the messages stay leased, and the client settles them later using the
    tokens in the response.
    """
    lease = token_urlsafe(16)
    target = {"vhost": arguments["vhost"], "name": arguments["name"], "tokens": [lease]}
    try:
        rows = await _await_lease(api, user, {**arguments, "lease": lease})
        if rows and outcome is not None:
            result = await api.run_on_leader("settle_messages", outcome=outcome, **target)
            if not result["settled"]:
                # A failover has ended the lease, and its messages are ready again.
                rows = []
            for row in rows:
                del row["token"]
        return await _messages_response(api, arguments, rows, outcome, encoding)
    except asyncio.CancelledError, ApiError:
        # The client will not get the messages. Requeue them through a control command, because the
        # queue's leader may be on another node.
        api.run_in_background("settle_messages", outcome="requeue", **target)
        raise


def login_of(user: User) -> Item:
    """Return the arguments with which a lease or a move ends when its user loses access."""
    return {"user": user.qualified_name(), "expires_at_ms": user.expires_at_ms}


async def _messages_response(
    api: Api, arguments: Item, rows: list[Item], outcome: str | None, encoding: str
) -> Response:
    """Format fetched messages as a response.

    Each message's `message_count` is the number of messages that follow it in the queue.
    """
    if "offset" in arguments:
        return await _stream_messages_response(api, arguments, rows, encoding)
    state = arguments.get("state", "")
    column = COUNT_COLUMN_BY_STATE.get(state, "messages_ready")
    columns = [column, COUNT_COLUMN_BY_STATE[BLOCKED]] if state == READY else [column]
    remaining: list[Item] = []
    # The messages may have been removed, so they are returned even if the queue is gone.
    with suppress(ApiError):
        remaining = await api.rows(
            "list_queues", columns=columns, vhost=arguments["vhost"], name=arguments["name"]
        )
    count = sum(row[column] or 0 for row in remaining)
    if state == READY:
        count -= sum(row[COUNT_COLUMN_BY_STATE[BLOCKED]] or 0 for row in remaining)
    if outcome != "requeue":
        count += len(rows)
    return Response(
        _format_message(row, count - position, encoding)
        for position, row in enumerate(drained(rows), 1)
    )


async def _stream_messages_response(
    api: Api, arguments: Item, rows: list[Item], encoding: str
) -> Response:
    """Format a stream's messages. `message_count` is the distance to the stream's last offset."""
    streams = await api.rows(
        "list_queues", columns=["last_offset"], vhost=arguments["vhost"], name=arguments["name"]
    )
    last = sum(stream["last_offset"] or 0 for stream in streams)
    return Response(
        _format_message(row, last - row["properties"]["headers"][OFFSET_HEADER], encoding)
        for row in drained(rows)
    )


async def settle(api: Api, request: Request) -> Response:
    """Acknowledge, requeue or reject leased messages by token."""
    fields, vhost, name = (
        request.document(),
        request.path_param("vhost"),
        request.path_param("name"),
    )
    fields.require("tokens", "outcome")
    access.check_permission(request.user, "read", "queue", name, vhost)
    found = await api.run_on_leader(
        "settle_messages",
        vhost=vhost,
        name=name,
        tokens=fields.strings("tokens"),
        outcome=fields.text("outcome"),
    )
    if not found["settled"]:
        raise not_found("these messages were already settled or requeued")
    return Response(found)


async def move(api: Api, request: Request) -> Response:
    """Move messages to another queue, or return dead letters to their original queues."""
    fields, vhost, name = (
        request.document(),
        request.path_param("vhost"),
        request.path_param("name"),
    )
    fields.require("destination")
    # A misspelt filter must not move every message.
    fields.allow_only("destination", "rate", "count", "where", "wait")
    destination = fields.text("destination")
    access.check_permission(request.user, "read", "queue", name, vhost)
    if destination:
        access.check_permission(request.user, "write", "exchange", "", vhost)
    return Response(
        await api.run(
            "move_messages",
            vhost=vhost,
            name=name,
            destination=destination,
            rate=fields.number("rate", 0),
            count=fields.number("count", 0),
            where=filter_of(fields),
            wait=fields.flag("wait", True),
            **login_of(request.user),
        )
    )


async def moves(api: Api, request: Request) -> Response:
    """List the message moves that are running or have recently finished."""
    vhosts = set(api.visible_vhosts(request))
    rows = await api.rows("list_moves", vhost=request.path_param("vhost"))
    found = [each for each in rows if each["vhost"] in vhosts]
    return Response(await render_list(api.pacer, found, request))


async def cancel_move(api: Api, request: Request) -> Response:
    """Cancel a running message move and report how many messages were moved."""
    vhost, name = request.path_param("vhost"), request.path_param("name")
    access.check_permission(request.user, "read", "queue", name, vhost)
    return Response(await api.run("cancel_move", vhost=vhost, name=name))


def _format_message(row: Item, remaining: int, encoding: str) -> Item:
    payload, kind = str(row["payload"]), row["payload_encoding"]
    if encoding == "base64" and kind == "string":
        payload, kind = b64encode(payload.encode()).decode(), "base64"
    message: Item = {
        "payload_bytes": row["payload_bytes"],
        "redelivered": row["redelivered"],
        "exchange": row["exchange"],
        "routing_key": row["routing_key"],
        "message_count": max(0, remaining),
        "properties": row["properties"],
        "payload": payload,
        "payload_encoding": kind,
    }
    if row["delivery_count"]:
        message["delivery_count"] = row["delivery_count"]
    if "token" in row:
        message["token"] = row["token"]
    return message
