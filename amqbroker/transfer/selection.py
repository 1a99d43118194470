"""Says which messages of a queue an administrator means."""

from __future__ import annotations

from typing import Final, final

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import QUEUE, Destination, Exchange, Table
from amqbroker.exchanges.headers import MATCH
from amqbroker.exchanges.registry import HEADERS, TOPIC, make_exchange
from amqbroker.message import Message
from amqbroker.queues.dead_letters import Origin, split_address
from amqbroker.wire.properties import headers_of

FIELDS: Final = ("headers", "routing_key", "died_in", "reason")


@final
class Selection:
    """Messages that agree with all given fields.

    `headers` have these values, as in a binding with `x-match: all-with-x`. `routing_key` is a
    pattern, as in a binding of a topic exchange; a dead letter is compared by the key that it had
    in the queue where it died last. `died_in` is that queue, and `reason` says why it died.
    """

    def __init__(self, fields: Table) -> None:
        """Raises AmqpError for a field that is unknown, or has a wrong value."""
        for name in fields:
            if name not in FIELDS:
                raise precondition_failed(
                    f"messages cannot be selected by '{name}': {', '.join(FIELDS)} are known"
                )
        self._headers: Exchange | None = None
        headers = fields.get("headers", {})
        if not isinstance(headers, dict):
            raise precondition_failed("'headers' is an object of headers and their values")
        if headers:
            self._headers = _exchange(HEADERS, "", {**headers, MATCH: "all-with-x"})
        self._routing_key: Exchange | None = None
        if "routing_key" in fields:
            self._routing_key = _exchange(TOPIC, _text(fields, "routing_key"), {})
        self._died_in = _text(fields, "died_in")
        self._reason = _text(fields, "reason")

    def has(self, message: Message, origin: Origin | None) -> bool:
        """Whether this message is meant. `origin` says where it died, if it did."""
        if origin is None:
            if self._died_in or self._reason:
                return False
        elif (self._died_in and origin.queue != self._died_in) or (
            self._reason and origin.reason != self._reason
        ):
            return False
        if self._routing_key is not None:
            key = split_address(message.address)[1] if origin is None else origin.routing_key
            if not self._routing_key.route(key, None):
                return False
        if self._headers is None:
            return True
        return bool(self._headers.route("", dict(headers_of(message.header) or {})))


def _text(fields: Table, name: str) -> str:
    value = fields.get(name, "")
    if not isinstance(value, str):
        raise precondition_failed(f"'{name}' is a string")
    return value


def _exchange(kind: str, key: str, arguments: Table) -> Exchange:
    """An exchange with this binding, which routes the messages that agree with it."""
    exchange = make_exchange("", kind, False, False, False, {})
    exchange.bind(Destination(QUEUE, ""), key, arguments)
    return exchange
