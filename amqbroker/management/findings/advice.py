"""Tells a developer what to change about a client problem."""

import re
from collections.abc import Iterable
from itertools import islice, pairwise
from typing import Final

from amqbroker.auth.permissions import QUEUE
from amqbroker.core import client_problems
from amqbroker.core.client_problems import ClientProblem
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import INEQUIVALENT, Cause
from amqbroker.exchanges.delayed import DelayedExchange
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE
from amqbroker.management.findings.wording import CHANNEL_ADVICE
from amqbroker.queue_options import OPTIONS
from amqbroker.sessions.monitoring.problems import AUTO_ACK_NOTE, NO_PREFETCH_NOTE
from amqbroker.text.spelling import did_you_mean

# The number of bindings, queues or exchanges among which the closest is sought.
CANDIDATES_MAX: Final = 200

_BY_KIND: Final = {
    client_problems.MISSED_HEARTBEATS: "Unless the client or its network has died, its I/O loop "
    "was blocked. Do long work in another thread, and do not leave a blocking connection idle",
    client_problems.CONSUMER_TIMEOUT: "Acknowledge or reject every message in time, or raise the "
    "consumer timeout",
    client_problems.AUTO_ACK_LOST: "With auto-ack, a message is removed when it is sent. Turn it "
    "off, acknowledge after processing, and set a prefetch limit",
    client_problems.INEFFECTIVE_ARGUMENT: "Correct the declaration, and then run `amqbroker ctl "
    "change_queue`, which keeps the queue's messages",
    client_problems.TLS_FAILED: "On this port, use amqps:// and certificates that both sides "
    "trust. Without TLS, connect to a plain port",
    client_problems.UNFINISHED_PUBLISH: "A publish returns before the message is sent. Close the "
    "connection before the program exits, and use publisher confirms",
    client_problems.CHANNEL_LIMIT: CHANNEL_ADVICE,
    client_problems.ROUTINE_ERROR: "This is harmless if the client expects the error, as when it "
    "probes or retries. Otherwise check the name and the state of the object",
}
REJECTION_ADVICE: Final = (
    "This client rejected the latest one without a requeue. If other workers succeed, it may run "
    "outdated code, or consume the wrong queue. Set a dead-letter exchange to keep such messages"
)
REPLY_ADDRESS_ADVICE: Final = (
    "This broker has not issued that reply address. A request's reply_to must be exactly "
    "amq.rabbitmq.reply-to, and its reply must go to the reply_to that the server receives"
)
# The first pattern that matches the reason applies.
_BY_REASON: Final = {
    "- no (queue|exchange) ": "Declare it before you use it, and check its name and virtual host",
    "- no previously declared": "Name the queue",
    f"{AUTO_ACK_NOTE}$": "Turn auto-ack off, or do not acknowledge or reject",
    f"{NO_PREFETCH_NOTE}$": "Set a prefetch limit (basic.qos), and turn auto-ack off, so that the "
    "broker sends no more than the client can take",
    "^the client has not read": "It was too busy, had hung, or lost its network. Lower its "
    "prefetch limit, or raise limits.send_timeout_s",
    "- unknown delivery tag": "Acknowledge or reject each delivery only once, on the channel that "
    "received it, and not with auto-ack",
    "^RESOURCE_LOCKED": "Give each connection its own exclusive queue, or declare a shared queue "
    "without `exclusive`",
    "- (fast )?reply consumer": "Consume amq.rabbitmq.reply-to once, with auto-ack, and then "
    "publish on the same channel",
    "on the default exchange": "Do not declare or bind the default exchange: it routes to every "
    "queue by name",
    "contains reserved prefix": "Choose a name that does not start with 'amq.'",
    "- invalid expiration": "Set `expiration` to a string with a whole number of milliseconds",
    "- invalid (arg|type|property)": "Check the option's type and value, and that this queue type "
    "supports it",
    "- user_id property": "Omit `user_id`, and put your application's user into a header",
    "- message size": "Send smaller messages, or raise limits.message_size_bytes_max",
    "(is|has) reached": "Reuse connections, channels and queues, or raise the limit. Deleting an "
    "unused queue discards its messages",
    "- vhost .* not found": "Correct the URL's path, in which %2F is the virtual host '/', or run "
    "`amqbroker ctl add_vhost`",
    "access to topic": "Grant access with `amqbroker ctl set_topic_permissions`",
    "access to .* refused": "Grant access with `amqbroker ctl set_permissions`",
    "can only connect from this host": "Create another user with `amqbroker ctl add_user`",
    "^login with": "Check the user name and its credentials. In a URL, percent-encode them",
    "^a TLS client": "Use amqp:// instead of amqps://, or connect to a TLS port",
    "^(UNEXPECTED_FRAME|FRAME_ERROR|CHANNEL_ERROR)": "Do not share a connection between threads or "
    "forked processes, and do not use a closed channel",
}


def advice_for(vhost: VirtualHost | None, problem: ClientProblem) -> str:
    """Return the remedy for a problem, without a full stop."""
    if vhost is not None and problem.kind in (client_problems.RETURNED, client_problems.UNROUTABLE):
        return routing_advice(vhost, problem.name, problem.reason)
    if problem.cause is not None and problem.cause.kind == INEQUIVALENT:
        return _redeclaration_advice(problem.cause)
    matches = (text for pattern, text in _BY_REASON.items() if re.search(pattern, problem.reason))
    advice = _BY_KIND.get(problem.kind) or next(matches, "Correct the call that the error names")
    if vhost is not None and problem.name and problem.reason.startswith("NOT_FOUND"):
        names = vhost.queues if problem.object_type == QUEUE else vhost.exchanges
        if problem.name not in names:
            advice += did_you_mean(problem.name, [_closest(problem.name, names)])
    return advice


def _redeclaration_advice(cause: Cause) -> str:
    advice = f"Declare it with the same options everywhere. To change {cause.argument}, "
    option = OPTIONS.get(cause.argument.removeprefix("x-"))
    if cause.object_type != QUEUE:
        advice += (
            "use a new name. Deleting an exchange removes its bindings, and discards the messages "
            "that it delays"
        )
    elif option is not None and option.changeable:
        advice += "run `amqbroker ctl change_queue`"
    else:
        advice += (
            "which `amqbroker ctl change_queue` cannot do, declare a new queue and run `amqbroker "
            "ctl move_messages`. Deleting a queue discards its messages"
        )
    if option is not None and option.policy_noun:
        advice += f". A policy can set {option.name} in place of the argument"
    return advice


def dead_letter_advice(vhost: VirtualHost, name: str) -> str:
    """Return the remedy if a dead-letter exchange is missing, and otherwise ""."""
    if name in vhost.exchanges:
        return ""
    hint = did_you_mean(name, [_closest(name, vhost.exchanges)])
    return f"That exchange does not exist. Declare it and bind a queue, or correct its name{hint}"


def routing_advice(vhost: VirtualHost, name: str, key: str) -> str:
    """Return the remedy for a routing key that an exchange has routed to no queue."""
    exchange = vhost.exchanges.get(name)
    if name == DEFAULT_EXCHANGE and not key:
        return (
            "The routing key is empty, but must name a queue. If this is a reply, its request had "
            "no reply_to"
        )
    if name == DEFAULT_EXCHANGE:
        if key in vhost.queues:
            return "The queue exists now. Declare it before you publish"
        hint = did_you_mean(key, [_closest(key, vhost.queues)])
        return f"Declare a queue with that name, or correct the routing key{hint}"
    if exchange is not None and (other := exchange.alternate) is not None:
        if other not in vhost.exchanges:
            return f"Declare the missing alternate exchange '{other}', or bind a queue to this one"
        return f"Bind a queue to it, or to its alternate exchange '{other}', which had no route"
    if exchange is None or not exchange.has_bindings():
        return "The exchange has no bindings. Bind a queue before you publish"
    routes_by_key = isinstance(exchange, DelayedExchange) and exchange.routes_by_key
    if (exchange.needs_headers and not routes_by_key) or exchange.needs_property:
        return "Compare the message's headers and routing key with the exchange's bindings"
    if exchange.route(key, None):
        return "A binding matches now. Make sure that it leads to a queue before you publish"
    bindings = {each.key: each for each in exchange.some_bindings(CANDIDATES_MAX)}
    closest = bindings[_closest(key, bindings)]
    return (
        f"Correct the routing key, or add a binding. The closest one of this {exchange.type_name} "
        f"exchange is '{closest.key}', to '{closest.destination.name}'"
    )


def _closest(word: str, names: Iterable[str]) -> str:
    """Return the name with the most similar pairs of letters. difflib would take quadratic time."""
    wanted = set(pairwise(f" {word.lower()} "))

    def similarity(name: str) -> float:
        pairs = set(pairwise(f" {name.lower()} "))
        return len(wanted & pairs) / len(wanted | pairs)

    return max(islice(names, CANDIDATES_MAX), key=similarity, default="")
