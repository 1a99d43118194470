"""Messages by HTTP: publish one, get some, move many.

Source: RabbitMQ's `rabbit_mgmt_wm_exchange_publish`, `rabbit_mgmt_wm_queue_get`.
"""

from __future__ import annotations

import asyncio
import binascii
from base64 import b64decode, b64encode
from secrets import token_urlsafe
from typing import Final

from amqbroker.admin.commands.leases import WAIT_S_MAX
from amqbroker.api import access
from amqbroker.api.api import Api
from amqbroker.api.http import Answer, ApiError, Item, Later, Request, bad_request, not_found
from amqbroker.api.lists import listed
from amqbroker.api.queues import check_shared
from amqbroker.api.topology import exchange_name
from amqbroker.auth.users import User
from amqbroker.core.broker import Broker
from amqbroker.management.state_columns import COUNTS
from amqbroker.queues.state_names import BLOCKED, READY
from amqbroker.sessions.publish_limits import may_publish

# Whether the message is done with.
ACK_MODES: Final = {
    "ack_requeue_false": "ack",
    "reject_requeue_false": "reject",
    "ack_requeue_true": "requeue",
    "reject_requeue_true": "requeue",
}
MANUAL: Final = "manual"
LOOK: Final = "ack_requeue_true"
# How often who waits to look at messages asks for them.
LOOK_EVERY_S: Final = 0.5
# For how long a message is kept for a client that waits and settles nothing itself.
KEPT_S: Final = 60
# Properties that a client sets as numbers, and may send as texts.
NUMBERS: Final = ("delivery_mode", "priority", "timestamp")


async def publish(api: Api, request: Request) -> Answer:
    """Publish a message; whether a queue got it. It is on disk by then, if it is persistent."""
    asked, vhost = request.document(), request.name("vhost")
    asked.must_have("payload", "payload_encoding", "properties", "routing_key")
    exchange = exchange_name(request)
    if exchange not in api.broker.vhosts[vhost].exchanges:
        raise not_found()
    access.check_name(request.user, "write", "exchange", exchange, vhost)
    encoding, payload = asked.text("payload_encoding"), asked.text("payload")
    if encoding == "string":
        body = payload.encode("utf-8", "surrogateescape")
    elif encoding == "base64":
        try:
            body = b64decode(payload, validate=True)
        except (binascii.Error, ValueError):
            raise bad_request("the payload is no base64") from None
    else:
        raise bad_request(f"unsupported encoding: {encoding}")
    properties = asked.table("properties")
    for name in NUMBERS:
        text = properties.get(name)
        if isinstance(text, str) and text.isascii() and text.isdigit():
            properties[name] = int(text[:20])
    user = properties.get("user_id")
    if user not in (None, request.user.name) and "impersonator" not in request.user.tags:
        raise bad_request(
            f"user_id property set to '{user}' but authenticated user was '{request.user.name}'"
        )
    _check_rate(api, request.user, vhost, len(body))
    answer = await api.run(
        "publish",
        vhost=vhost,
        exchange=exchange,
        routing_key=asked.text("routing_key"),
        properties=properties,
        body_base64=b64encode(body).decode(),
        confirm=True,
    )
    return Answer({"routed": answer["routed"]})


def _check_rate(api: Api, user: User, vhost: str, size: int) -> None:
    """Raise 429 if a client of this user would have to wait before it publishes."""

    def check(broker: Broker) -> bool:
        return may_publish(broker, user, broker.vhosts[vhost], size)

    if not api.runner.administer(check):
        what = "the user or the virtual host has reached its limit of published messages: try again"
        raise ApiError(429, "too_many_requests", what)


async def get(api: Api, request: Request) -> Answer | Later:
    """Take messages from a queue, or look at them and put them back; or wait for some."""
    asked, vhost, name = request.document(), request.name("vhost"), request.name("name")
    asked.must_have("count", "ackmode", "encoding")
    ack_mode = asked.text("ackmode")
    if ack_mode != MANUAL and ack_mode not in ACK_MODES:
        raise bad_request(f"ackmode is one of {', '.join([*ACK_MODES, MANUAL])}")
    encoding = asked.text("encoding")
    if encoding not in ("auto", "base64"):
        raise bad_request(f"Unsupported encoding: {encoding}. Please use one of: auto, base64")
    access.check_name(request.user, "read", "queue", name, vhost)
    check_shared(api, vhost, name)
    given: Item = {"vhost": vhost, "name": name, "count": asked.number("count", 1)}
    if asked.has("truncate"):
        given["body_bytes_max"] = asked.number("truncate", 0)
    if ack_mode == MANUAL:
        asked.must_have("return_after_s")
    elif asked.has("return_after_s"):
        raise bad_request(f"return_after_s is for the ackmode {MANUAL}")
    if asked.text("state"):
        if ack_mode != LOOK:
            raise bad_request(f"state is for the ackmode {LOOK}")
        given["state"] = asked.text("state")
    wait_s = asked.number("wait_s", 0)
    if ack_mode == LOOK:
        if not 0 <= wait_s <= WAIT_S_MAX:
            raise bad_request(f"wait_s is a number from 0 to {WAIT_S_MAX}, not {wait_s}")
        if wait_s == 0:
            return await _look(api, given, encoding)
        return Later(lambda: _look_later(api, given, encoding, wait_s))
    if ack_mode == MANUAL or wait_s != 0:
        given.update(wait_s=wait_s, return_after_s=asked.number("return_after_s", KEPT_S))
        return Later(lambda: _lease(api, given, ACK_MODES.get(ack_mode), encoding))
    outcome = ACK_MODES[ack_mode]
    rows = await api.rows("get", ack=outcome != "requeue", reject=outcome == "reject", **given)
    return await _messages(api, given, rows, outcome, encoding)


async def _look(api: Api, given: Item, encoding: str) -> Answer:
    """The first messages, which stay as they are: no delivery is counted."""
    return await _messages(api, given, await api.rows("peek", **given), "requeue", encoding)


async def _look_later(api: Api, given: Item, encoding: str, wait_s: int) -> Answer:
    """Wait until there are messages to look at."""
    deadline = api.runner.loop.time() + wait_s
    answer = await _look(api, given, encoding)
    while not answer.document and api.runner.loop.time() < deadline:
        await asyncio.sleep(LOOK_EVERY_S)
        answer = await _look(api, given, encoding)
    return answer


async def _lease(api: Api, given: Item, outcome: str | None, encoding: str) -> Answer:
    """Wait for messages. Without an outcome, the client settles them by their tokens."""
    lease = token_urlsafe(16)
    place = {"vhost": given["vhost"], "name": given["name"], "tokens": [lease]}
    try:
        rows = await api.rows("lease_messages", lease=lease, **given)
        if rows and outcome is not None:
            await api.run("settle_messages", outcome=outcome, **place)
            for row in rows:
                del row["token"]
        return await _messages(api, given, rows, outcome, encoding)
    except asyncio.CancelledError:
        # The client has left. The queue may be another node's, which does not know that.
        api.run_later("settle_messages", outcome="requeue", **place)
        raise


async def _messages(
    api: Api, given: Item, rows: list[Item], outcome: str | None, encoding: str
) -> Answer:
    """Messages, each with the number of those that are behind it."""
    state = given.get("state", "")
    column = COUNTS.get(state, "messages_ready")
    columns = [column, COUNTS[BLOCKED]] if state == READY else [column]
    left = await api.rows("list_queues", columns=columns, vhost=given["vhost"], name=given["name"])
    count = sum(row[column] for row in left)
    if state == READY:
        count -= sum(row[COUNTS[BLOCKED]] for row in left)
    if outcome != "requeue":
        count += len(rows)
    return Answer([_shown(row, count - place, encoding) for place, row in enumerate(rows, 1)])


async def settle(api: Api, request: Request) -> Answer:
    """Acknowledge messages by their tokens, put them back or reject them."""
    asked, vhost, name = request.document(), request.name("vhost"), request.name("name")
    asked.must_have("tokens", "outcome")
    access.check_name(request.user, "read", "queue", name, vhost)
    found = await api.run(
        "settle_messages",
        vhost=vhost,
        name=name,
        tokens=asked.words("tokens"),
        outcome=asked.text("outcome"),
    )
    if not found["settled"]:
        raise not_found("these messages were settled before, or are back in their queue")
    return Answer(found)


async def move(api: Api, request: Request) -> Answer:
    """Move messages of a queue to another one, or back to the queues where they died; how many
    there were."""
    asked, vhost, name = request.document(), request.name("vhost"), request.name("name")
    asked.must_have("destination")
    destination = asked.text("destination")
    access.check_name(request.user, "read", "queue", name, vhost)
    if destination:
        access.check_name(request.user, "write", "exchange", "", vhost)
    return Answer(
        await api.run(
            "move_messages",
            vhost=vhost,
            name=name,
            destination=destination,
            rate=asked.number("rate", 0),
            count=asked.number("count", 0),
            where=asked.table("where"),
            wait=asked.flag("wait", True),
            user=request.user.qualified_name(),
        )
    )


async def moves(api: Api, request: Request) -> Answer:
    """The moves that are under way, and those that ended last."""
    found = [
        each
        for each in await api.rows("list_moves", vhost=request.names.get("vhost", ""))
        if access.may_look_into(request.user, str(each["vhost"]))
    ]
    return Answer(await listed(api.pace, found, request))


async def cancel_move(api: Api, request: Request) -> Answer:
    """End a move; how many messages it has moved."""
    vhost, name = request.name("vhost"), request.name("name")
    access.check_name(request.user, "read", "queue", name, vhost)
    return Answer(await api.run("cancel_move", vhost=vhost, name=name))


def _shown(row: Item, left: int, encoding: str) -> Item:
    payload, kind = str(row["payload"]), row["payload_encoding"]
    if encoding == "base64" and kind == "string":
        payload, kind = b64encode(payload.encode()).decode(), "base64"
    shown: Item = {
        "payload_bytes": row["payload_bytes"],
        "redelivered": row["redelivered"],
        "exchange": row["exchange"],
        "routing_key": row["routing_key"],
        "message_count": max(0, left),
        "properties": row["properties"],
        "payload": payload,
        "payload_encoding": kind,
    }
    if "token" in row:
        shown["token"] = row["token"]
    return shown
