"""A cache of target queues for messages whose routing keys or headers vary.

An order number in a routing key, or a request id in a header, makes every message unique. The
bindings of an exchange usually cannot distinguish such messages, so the exchange sorts them into a
few classes (`Exchange.key_class`, `Exchange.routed_headers`). Only the first message of each class
has to be routed.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Exchange
from amqbroker.queues.queue import Queue

CLASSES_MAX: Final = 10_000
# Messages whose relevant headers are larger than this are routed individually.
CLASS_BYTES_MAX: Final = 256


@final
class ClassRoutes:
    """The target queues of each exchange and message class in one virtual host."""

    __slots__ = ("_by_exchange", "count")

    def __init__(self) -> None:
        self._by_exchange: dict[str, dict[object, list[Queue]]] = {}
        self.count: i64 = 0

    def find(self, exchange: Exchange, message_class: object) -> list[Queue] | None:
        """Return the cached queues, which the caller must not modify, or None."""
        by_class = self._by_exchange.get(exchange.name)
        return None if by_class is None else by_class.get(message_class)

    def add(self, exchange: Exchange, message_class: object, queues: list[Queue]) -> None:
        """Cache the queues of a message that passed through no exchange except `exchange`."""
        if self.count >= CLASSES_MAX:
            self.clear()
        self._by_exchange.setdefault(exchange.name, {})[message_class] = queues
        self.count += 1

    def clear(self) -> None:
        """Forget all classes, for example because a binding has changed."""
        self._by_exchange.clear()
        self.count = 0
