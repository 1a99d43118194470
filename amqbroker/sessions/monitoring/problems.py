"""Records the problems of clients (core/client_problems.py). Routine ones become notes.

In a cluster, the node that detects a problem records it, even if it has only a proxy of the client.
"""

import re
from typing import TYPE_CHECKING, Final

from amqbroker import errors
from amqbroker.auth.permissions import EXCHANGE, QUEUE
from amqbroker.core import client_problems
from amqbroker.core.client_problems import ClientProblem
from amqbroker.core.names import exchange_resource
from amqbroker.core.unroutable import is_reply, is_routine
from amqbroker.errors import AmqpError, Cause
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE
from amqbroker.message import Message
from amqbroker.queues.frameworks import GENERATED_NAME
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import is_for_one_client
from amqbroker.runtime import log
from amqbroker.sessions.error_source import cause_suffix
from amqbroker.text.redaction import text_without_secrets
from amqbroker.wire import methods as m
from amqbroker.wire.addresses import split_address
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client

NAME_LENGTH_MAX: Final = 255
REASON_LENGTH_MAX: Final = 500
# A client that asks for a lower limit probably means to reach it.
CHANNEL_LIMIT_MIN: Final = 10
AUTO_ACK_NOTE: Final = "on a channel that consumes with auto-ack"
NO_PREFETCH_NOTE: Final = "and consumes without a prefetch limit"
# Auto-ack deliveries within this many samples, or half a minute, may not have been processed yet.
RECENT_SAMPLES: Final = 6

_RESOURCE: Final = re.compile(r"(queue|exchange) '(.{0,255}?)' in vhost '")
# Delivery tags, sizes and channel numbers differ between the repetitions of a problem.
_NUMBER: Final = re.compile(r"[0-9]+")
# A queue's node is down, a commit must be repeated, or a standby waits for exclusive use.
_NO_MISTAKE: Final = re.compile(
    r"^home node |^partial tx completion|^transaction not committed|' in exclusive use$"
)


def record(
    client: Client, kind: str, object_type: str, name: str, reason: str, cause: Cause | None = None
) -> None:
    """Record a problem of a client that has opened a virtual host."""
    text = reason[:REASON_LENGTH_MAX]
    problem = _add(client, kind, object_type, name, _NUMBER.sub("", text), text)
    if problem is not None:
        problem.cause = cause


def record_no_route(client: Client, kind: str, message: Message) -> None:
    """Record a message that was returned or dropped, and log the first of a series of returns."""
    exchange, routing_key = split_address(message.address)
    if is_routine(message, exchange, routing_key) or _may_be_late_reply(
        client, exchange, routing_key, message
    ):
        if kind == client_problems.RETURNED:
            context, vhost = client.broker.context, client.vhost_name
            context.ledger.notes.add(context, reasons.RETURNED, vhost, exchange, routing_key, 1)
        return
    # Each key of the default exchange names another queue. Other keys often contain ids.
    is_named = kind == client_problems.RETURNED and exchange == DEFAULT_EXCHANGE
    cause = _NUMBER.sub("", routing_key) if is_named else ""
    problem = _add(client, kind, EXCHANGE, exchange, cause, routing_key)
    is_first = problem is not None and problem.count == 1
    broker = client.broker
    if (
        is_first
        and kind == client_problems.RETURNED
        and broker.return_log_budget.try_spend(broker.now)
    ):
        broker.log(
            log.WARNING,
            f"{exchange_resource(exchange, client.vhost_name)} returned a message, because no "
            f"queue matches the routing key '{routing_key}'. See `amqbroker ctl list_findings`",
            connection=client.name,
            user=client.user.name,
        )


def _may_be_late_reply(client: Client, exchange: str, routing_key: str, message: Message) -> bool:
    """Return whether a message may answer a caller that has left. That is too uncertain to
    silence the alert for dropped messages.
    """
    if exchange == DEFAULT_EXCHANGE and GENERATED_NAME.search(routing_key) is not None:
        return True
    vhost = client.vhost
    was_deleted = vhost is not None and routing_key in vhost.client_problems.deleted_names
    return was_deleted and is_reply(message)


def record_channel_error(channel: Channel, command: object, error: AmqpError) -> None:
    """Record the error with which a command is about to close its channel."""
    if _is_probe(command, error) or _NO_MISTAKE.search(error.explanation) is not None:
        _record_error(channel.client, client_problems.ROUTINE_ERROR, error)
    elif error.explanation.startswith("unknown delivery tag") and len(channel.consumers) == 1:
        reason = error.reply_text + cause_suffix(error)
        for consumer in channel.consumers.values():
            text = f"{reason} {AUTO_ACK_NOTE}" if consumer.no_ack else reason
            record(channel.client, client_problems.CHANNEL_ERROR, QUEUE, consumer.queue.name, text)
    else:
        _record_error(channel.client, client_problems.CHANNEL_ERROR, error)


def _is_probe(command: object, error: AmqpError) -> bool:
    """Return whether the error answers a passive declaration or a conditional deletion."""
    if not isinstance(command, Method):
        return False
    frame = command.frame
    if isinstance(frame, (m.QueueDelete, m.ExchangeDelete)):
        return error.code == errors.PRECONDITION_FAILED
    if isinstance(frame, (m.QueueDeclare, m.ExchangeDeclare)):
        # Any declaration of a reply address is passive.
        return bool(frame.passive) or error.code == errors.NOT_FOUND
    return False


def record_connection_error(client: Client, error: AmqpError) -> None:
    """Record an error that is about to close a connection, unless the broker is at fault."""
    if client.is_closing() or error.code in (errors.CONNECTION_FORCED, errors.INTERNAL_ERROR):
        return
    if client.vhost is not None:
        _record_error(client, client_problems.CONNECTION_ERROR, error)
    elif client.user.name:
        record_refusal(client, client.user.name, error.reply_text)


def _record_error(client: Client, kind: str, error: AmqpError) -> None:
    reason = error.reply_text + cause_suffix(error)
    found = _RESOURCE.search(error.explanation[:REASON_LENGTH_MAX])
    if error.cause is not None:
        record(client, kind, error.cause.object_type, error.cause.name, reason, error.cause)
    elif found is None:
        record(client, kind, "", "", reason)
    else:
        name = str(found.group(2))
        record(client, kind, str(found.group(1)), "" if name == "amq.default" else name, reason)


def record_last_channel(client: Client) -> None:
    """Record that no channel is left. Libraries then fail without asking for another."""
    count = len(client.channels)
    if count == client.channel_max and count >= CHANNEL_LIMIT_MIN and not client.proxy_for:
        reason = f"the connection has opened all of its {count} channels"
        record(client, client_problems.CHANNEL_LIMIT, "", "", reason)


def record_unfinished_publish(client: Client) -> None:
    """Record that a socket was closed within a message, unless confirms tell the publisher so."""
    if all(each.confirms is None for each in client.channels.values()):
        reason = "the connection ended in the middle of a message"
        record(client, client_problems.UNFINISHED_PUBLISH, "", "", reason)


def close_stalled(client: Client, seconds: float) -> None:
    """Record that a client has stopped reading, and abort its connection."""
    reason, name = f"the client has not read any data for {seconds:.0f} s", ""
    explanation = "It is too busy to read, has hung, or its network is down"
    for each in client.consumers():
        if each.no_ack or (each.prefetch == 0 and each.channel.prefetch_global == 0):
            name = each.queue.name
    if name:
        reason = f"{reason}, {NO_PREFETCH_NOTE}"
        explanation += ". Set a prefetch limit (basic.qos), which needs manual acknowledgements"
    record(client, client_problems.NOT_READING, QUEUE if name else "", name, reason)
    client.abort(reason, explanation)


def record_auto_ack_loss(client: Client) -> None:
    """Record that a connection was lost soon after auto-ack deliveries from a lasting queue."""
    since = client.broker.context.sample_number - RECENT_SAMPLES
    for each in client.consumers():
        queue = each.queue
        if each.no_ack and not (queue.auto_delete or is_for_one_client(queue)):
            count = each.channel.traffic.no_ack_deliveries_since(since)
            if count > 0 and queue.traffic.delivered_no_ack > 0:
                reason = f"up to {count:,} of its latest deliveries may not have been processed"
                record(client, client_problems.AUTO_ACK_LOST, QUEUE, queue.name, reason)


def record_refusal(client: Client, user: str, reason: str) -> None:
    """Record why a client was refused before it could open a virtual host."""
    broker = client.broker
    if user != client.user.name and broker.users.get(user) is None:
        # The name may be a password in the wrong field.
        reason = reason.replace(f"user '{user}'", "unknown user")
        user = ""
    text = reason[:REASON_LENGTH_MAX]
    problem = broker.handshake_problems.add(
        client_problems.LOGIN_REFUSED, "", "", user, text, broker.now
    )
    _describe(problem, client, text)


def _add(
    client: Client, kind: str, object_type: str, name: str, cause: str, reason: str
) -> ClientProblem | None:
    """Count a problem, and return its entry."""
    vhost = client.vhost
    hello = client.hello
    # Links have findings of their own, and an administrator's request gets a response.
    if vhost is None or hello is None or hello.is_link or client.id == 0:
        return None
    now = client.broker.now
    problem = vhost.client_problems.add(kind, object_type, name, client.user.name, cause, now)
    _describe(problem, client, reason)
    return problem


def _describe(problem: ClientProblem, client: Client, reason: str) -> None:
    problem.reason = reason
    problem.latest_ms = int(client.broker.context.wall_ms())
    if problem.connection != client.name:
        problem.connection = client.name
        hello = client.hello
        name = "" if hello is None else hello.description()
        problem.client = text_without_secrets(name)[:NAME_LENGTH_MAX]
