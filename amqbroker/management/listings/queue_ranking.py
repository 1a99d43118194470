"""Finds the queues with the largest values in one column, without keeping a row for each queue."""

from collections.abc import Callable
from typing import final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.listings.queue_item import QueueItem
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics.figures import FIGURES


def is_ranked(queue: Queue) -> bool:
    """Return whether this node knows the queue's values."""
    return not (queue.deleted or queue.is_delay_queue or not queue.is_served())


@final
class QueueRanking:
    """The `count` queues that come last in the order of value, virtual host and name."""

    def __init__(
        self, broker: Broker, column: str, getter: Callable[[QueueItem], object], count: int
    ) -> None:
        self._figure_index = FIGURES.index(column) if column in FIGURES else -1
        self._broker = broker
        self._getter = getter
        self._count = count
        self._rows: list[list[object]] = []
        # The row that a queue must beat, once `count` rows are known.
        self._lowest_row: list[object] | None = None

    def add(self, queues: list[Queue], wanted: VirtualHost | None) -> None:
        """Rank those of the queues that are in the virtual host `wanted`, or all if it is None."""
        for queue in queues:
            vhost = queue.vhost
            is_wanted = wanted is None or vhost is wanted
            if is_wanted and isinstance(vhost, VirtualHost) and is_ranked(queue):
                value = self._value_of(vhost, queue)
                row: list[object] = [value, vhost.name, queue.name]
                if self._lowest_row is None or row > self._lowest_row:
                    self._rows.append(row)
        if len(self._rows) >= self._count:
            self._rows.sort(reverse=True)
            del self._rows[self._count :]
            self._lowest_row = self._rows[-1]

    def _value_of(self, vhost: VirtualHost, queue: Queue) -> object:
        share = queue.share
        if share is not None and self._figure_index >= 0:
            return share.figures[self._figure_index]
        return self._getter(QueueItem(vhost, queue, self._broker))

    def rows(self) -> list[list[object]]:
        """Return the virtual host, name and value of each ranked queue, in any order."""
        return [[row[1], row[2], row[0]] for row in self._rows]
