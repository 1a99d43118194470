"""Publishes broker events to the exchange `amq.rabbitmq.event`.

This is a topic exchange in the virtual host `/`. The routing key names the event (`queue.created`,
`connection.closed`, `user.authentication.failure`), the headers hold the details, and the body is
empty. No message is built while the exchange has no bindings. Connection events are in
sessions/monitoring/events.py.

`Events` also passes the entries of the event log (audit.py) to the I/O layer.

Source: the rabbitmq_event_exchange plugin.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast, final

from amqbroker.core.definitions.encoding import encode_short_string
from amqbroker.core.events.audit import (
    Actor,
    Event,
    is_removal_notable,
    is_removal_routine,
    queue_event,
)
from amqbroker.core.vhost import EVENT_VHOST
from amqbroker.exchanges.base import QUEUE, Binding, Exchange, Table
from amqbroker.exchanges.registry import EVENT_EXCHANGE
from amqbroker.message import Message
from amqbroker.wire.properties import encode_header

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

PERSISTENT: Final = 2


@final
class Events:
    """The publisher of broker events, such as `queue.created`, to the event exchange."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.recorder: Callable[[Event], None] | None = None

    # The event log.

    def record(self, event: Event) -> None:
        """Add an event to the event log, if the node has one."""
        recorder = self.recorder
        if recorder is not None:
            recorder(event)

    def record_removal(
        self, action: str, actor: Actor, vhost: str, queue: Queue, messages: int, reason: str = ""
    ) -> None:
        """Record the deletion or purge of a queue, unless it is temporary."""
        if is_removal_notable(queue, actor, messages):
            details: dict[str, object] = {"messages": messages}
            if reason:
                details["reason"] = reason
            is_routine = is_removal_routine(queue, actor, messages)
            self.record(queue_event(action, actor, vhost, queue.name, details, is_routine))

    # Topology events.

    def exchange_created(self, vhost: str, exchange: Exchange) -> None:
        if self.has_listeners():
            self.emit(
                "exchange.created",
                {
                    "name": exchange.name,
                    "vhost": vhost,
                    "type": exchange.type_name,
                    "durable": exchange.durable,
                    "auto_delete": exchange.auto_delete,
                    "internal": exchange.internal,
                    "arguments": exchange.arguments,
                },
            )

    def exchange_deleted(self, vhost: str, exchange: Exchange) -> None:
        self.emit("exchange.deleted", {"name": exchange.name, "vhost": vhost})

    def binding_created(self, vhost: str, source: str, binding: Binding) -> None:
        if self.has_listeners():
            self.emit("binding.created", _binding_fields(vhost, source, binding))

    def binding_deleted(self, vhost: str, source: str, binding: Binding) -> None:
        """Publish `binding.deleted`, after an unbind or the deletion of the source or
        destination.
        """
        if self.has_listeners():
            self.emit("binding.deleted", _binding_fields(vhost, source, binding))

    def queue_created(self, vhost: str, queue: Queue) -> None:
        if self.has_listeners():
            self.emit(
                "queue.created",
                {
                    "name": queue.name,
                    "vhost": vhost,
                    "durable": queue.durable,
                    "auto_delete": queue.auto_delete,
                    "exclusive": queue.owner != 0,
                    "arguments": queue.arguments,
                },
            )

    def queue_deleted(self, vhost: str, queue: Queue) -> None:
        self.emit("queue.deleted", {"name": queue.name, "vhost": vhost})

    def emit(self, name: str, fields: Table) -> None:
        """Publish an event, unless another node made the change and has already reported it."""
        if not self._broker.journal.is_applying_remote_changes():
            self.emit_local(name, fields)

    def emit_local(self, name: str, fields: Table) -> None:
        """Publish an event that only this node can report, such as the end of a consumer.

        The fields that are not None become its headers.
        """
        if not self.has_listeners():
            return
        vhost = self._broker.vhosts[EVENT_VHOST]
        exchange = vhost.exchanges[EVENT_EXCHANGE]
        wall_ms = int(self._broker.wall_ms())
        headers: Table = {key: value for key, value in fields.items() if value is not None}
        headers["timestamp_in_ms"] = wall_ms
        header = encode_header(
            0,
            {
                "headers": cast("FieldTable", headers),
                "delivery_mode": PERSISTENT,
                "timestamp": wall_ms // 1000,
            },
        )
        message = Message(
            0, encode_short_string(EVENT_EXCHANGE) + encode_short_string(name), 0, header, b"", True
        )
        self._broker.notifications.publish(vhost, exchange, name, headers, message)

    def has_listeners(self) -> bool:
        """Return whether the event exchange has a binding or a tap."""
        vhost = self._broker.vhosts.get(EVENT_VHOST)
        exchange = None if vhost is None else vhost.exchanges.get(EVENT_EXCHANGE)
        if vhost is None or exchange is None:
            return False
        return exchange.has_bindings() or EVENT_EXCHANGE in vhost.exchange_taps.by_name


def _binding_fields(vhost: str, source: str, binding: Binding) -> Table:
    kind = "queue" if binding.destination.kind == QUEUE else "exchange"
    return {
        "source_name": source,
        "source_kind": "exchange",
        "destination_name": binding.destination.name,
        "destination_kind": kind,
        "routing_key": binding.key,
        "arguments": binding.arguments,
        "vhost": vhost,
    }
