"""Merges the lists of queues that the nodes of a cluster give.

Each node lists the queues that it leads. While a queue changes its leader, no node may list it, or
two may. All nodes know which queues exist, so the node that was asked completes the list.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, final

from amqbroker.admin.commands.lists import name_filter
from amqbroker.admin.registry import Arguments, Rows
from amqbroker.core.broker import Broker
from amqbroker.management.down_queues import DOWN
from amqbroker.management.listing import QUEUES, QueueItem
from amqbroker.queues.queue import Queue

NEEDED: Final = ("vhost", "name", "state")


@final
class QueueList:
    """One `list_queues` on a cluster. Make it before the nodes are asked, with `arguments`."""

    def __init__(self, broker: Broker, arguments: Arguments) -> None:
        self._broker = broker
        self._columns = arguments["columns"] or list(QUEUES.defaults)
        more = [name for name in NEEDED if name not in self._columns]
        self.arguments = {**arguments, "columns": [*self._columns, *more]}
        wanted, names = arguments["vhost"], name_filter(arguments["name"], arguments["names"])
        # The queues that no node has listed yet, by virtual host and name.
        self._unlisted: dict[object, dict[object, Queue]] = {}
        for vhost in broker.vhosts.values():
            if wanted in ("", vhost.name):
                queues = vhost.queues
                self._unlisted[vhost.name] = {
                    name: queues[name]
                    for name in (queues if names is None else names)
                    if name in queues
                }

    def completed(self, answer: Rows) -> Rows:
        """Each queue once. A queue that no node leads at the moment has the state `down`."""
        return Rows(self._columns, self._rows(answer))

    def _rows(self, answer: Rows) -> Iterator[list[object]]:
        vhost, name, state = (answer.columns.index(column) for column in NEEDED)
        for row in answer.rows:
            unlisted = self._unlisted.get(row[vhost], {})
            if row[state] != DOWN and unlisted.pop(row[name], None) is not None:
                yield row[: len(self._columns)]
        broker = self._broker
        for place, queues in self._unlisted.items():
            for queue in queues.values():
                known = broker.vhosts.get(str(place))
                if known is not None and not queue.deleted:
                    item = QueueItem(known, queue, broker)
                    yield [QUEUES.columns[each].getter(item) for each in self._columns]
