"""Message filters for administrative commands."""

from __future__ import annotations

from typing import Final, final

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import QUEUE, Destination, Exchange, Table
from amqbroker.exchanges.headers import MATCH
from amqbroker.exchanges.registry import HEADERS, TOPIC, make_exchange
from amqbroker.message import Message
from amqbroker.queues.dead_letters import DeadLetterOrigin
from amqbroker.wire.addresses import split_address
from amqbroker.wire.properties import headers_of

FIELDS: Final = ("headers", "routing_key", "died_in", "reason")


@final
class Selection:
    """A filter that matches the messages that satisfy all of the given fields.

    - `headers`: required header values, as in a binding with `x-match: all-with-x`.
    - `routing_key`: a topic pattern. A dead letter is matched by the routing key it had before it
      was last dead-lettered.
    - `died_in`: the queue from which the message was last dead-lettered.
    - `reason`: the reason it was last dead-lettered.
    """

    def __init__(self, fields: Table) -> None:
        """Build the filter. Raises AmqpError for an unknown field or an invalid value."""
        for name in fields:
            if name not in FIELDS:
                raise precondition_failed(
                    f"messages cannot be selected by '{name}': use {', '.join(FIELDS)}"
                )
        self._header_matcher: Exchange | None = None
        headers = fields.get("headers", {})
        if not isinstance(headers, dict):
            raise precondition_failed("'headers' must be an object of header names and values")
        if headers:
            self._header_matcher = _create_matcher(HEADERS, "", {**headers, MATCH: "all-with-x"})
        self._routing_key_matcher: Exchange | None = None
        if "routing_key" in fields:
            self._routing_key_matcher = _create_matcher(
                TOPIC, _string_field(fields, "routing_key"), {}
            )
        self._died_in = _string_field(fields, "died_in")
        self._reason = _string_field(fields, "reason")

    def matches(self, message: Message, origin: DeadLetterOrigin | None) -> bool:
        """Return whether the message matches. `origin` is None unless it is a dead letter."""
        if origin is None:
            if self._died_in or self._reason:
                return False
        elif (self._died_in and origin.queue != self._died_in) or (
            self._reason and origin.reason != self._reason
        ):
            return False
        if self._routing_key_matcher is not None:
            key = split_address(message.address)[1] if origin is None else origin.routing_key
            if not self._routing_key_matcher.route(key, None):
                return False
        if self._header_matcher is None:
            return True
        return bool(self._header_matcher.route("", dict(headers_of(message.header) or {})))


def _string_field(fields: Table, name: str) -> str:
    value = fields.get(name, "")
    if not isinstance(value, str):
        raise precondition_failed(f"'{name}' must be a string")
    return value


def _create_matcher(kind: str, key: str, arguments: Table) -> Exchange:
    """Return a private exchange with a single binding, for use as a matcher."""
    exchange = make_exchange("", kind, False, False, False, {})
    exchange.bind(Destination(QUEUE, ""), key, arguments)
    return exchange
