"""A cache of target queues for messages whose routing keys or headers vary.

An order number in a routing key, or a request id in a header, makes every message unique. The
bindings of an exchange usually cannot distinguish such messages, so the exchange sorts them into a
few classes (`Exchange.key_class`, `Exchange.routed_headers`). Only the first message of each class
has to be routed.

A message's class in one exchange determines the next exchange that routes it, if there is one. The
cache is therefore a decision tree, with one level for each exchange on a route.
"""

from typing import Final, cast, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Exchange
from amqbroker.queues.queue import Queue
from amqbroker.wire.properties import select_headers

CLASSES_MAX: Final = 10_000
# Longer routes are not cached, because no budget covers the work of a lookup.
EXCHANGES_MAX: Final = 32
# Messages whose relevant headers are larger than this are routed individually.
CLASS_BYTES_MAX: Final = 256
# The result of a lookup that reached a headers exchange, and was given no header.
DEPENDS_ON_HEADERS: Final[list[Queue]] = []


@final
class _Step:
    """An exchange on a route, and for each class of messages the next step or the target queues."""

    __slots__ = ("by_class", "exchange")

    def __init__(self, exchange: Exchange) -> None:
        self.exchange = exchange
        self.by_class: dict[object, object] = {}


@final
class ClassRoutes:
    """The target queues of each exchange and message class in one virtual host.

    Callers must not modify the lists that they get.
    """

    __slots__ = ("_first_steps", "count")

    def __init__(self) -> None:
        self._first_steps: dict[str, _Step] = {}
        self.count: i64 = 0

    def find(self, exchange: Exchange, address: bytes, header: bytes | None) -> list[Queue] | None:
        """Return the cached queues of a message without CC and BCC keys, or None."""
        step = self._first_steps.get(exchange.name)
        while step is not None:
            message_class = _class_of(step.exchange, address, header)
            if message_class is DEPENDS_ON_HEADERS:
                return DEPENDS_ON_HEADERS
            found = step.by_class.get(message_class)
            if not isinstance(found, _Step):
                return cast("list[Queue] | None", found)
            step = found
        return None

    def add(
        self, passed: list[Exchange], address: bytes, header: bytes | None, queues: list[Queue]
    ) -> None:
        """Cache the queues of a message, as far as the exchanges that routed it can classify it."""
        if not 0 < len(passed) <= EXCHANGES_MAX:
            return
        if self.count >= CLASSES_MAX:
            self.clear()
        step = self._first_step(passed[0])
        for index in range(1, len(passed) + 1):
            message_class = _class_of(step.exchange, address, header)
            if message_class is None or message_class is DEPENDS_ON_HEADERS:
                return
            found = step.by_class.get(message_class)
            if found is None:
                found = queues if index == len(passed) else _Step(passed[index])
                step.by_class[message_class] = found
                self.count += 1
            if not isinstance(found, _Step):
                return
            step = found

    def find_due(self, exchange: Exchange, address: bytes) -> list[Queue] | None:
        """Return the cached queues of a message whose delay in `exchange` has ended, or None."""
        return cast("list[Queue] | None", self._first_step(exchange).by_class.get(address))

    def add_due(self, exchange: Exchange, address: bytes, queues: list[Queue]) -> None:
        """Cache the result of `find_due` for a route through no other exchange."""
        if self.count >= CLASSES_MAX:
            self.clear()
        self._first_step(exchange).by_class[address] = queues
        self.count += 1

    def clear(self) -> None:
        """Forget all classes, for example because a binding has changed."""
        self._first_steps.clear()
        self.count = 0

    def _first_step(self, exchange: Exchange) -> _Step:
        step = self._first_steps.get(exchange.name)
        if step is None:
            step = self._first_steps[exchange.name] = _Step(exchange)
        return step


def _class_of(exchange: Exchange, address: bytes, header: bytes | None) -> object:
    """Return a message's class in one exchange, None if it has none, or DEPENDS_ON_HEADERS."""
    names = exchange.routed_headers()
    if names is None:
        return exchange.key_class(address, 2 + i64(address[0]))
    if header is None:
        return DEPENDS_ON_HEADERS
    selected = select_headers(header, names)
    return selected if len(selected) <= CLASS_BYTES_MAX else None
