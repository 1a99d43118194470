"""Merges the queue lists returned by the nodes of a cluster.

Each node lists the queues that it leads. During a leader change, a queue may be listed twice or not
at all. Every node knows which queues exist, so the node that received the command removes
duplicates and adds the missing queues.
"""

from collections.abc import Iterator
from typing import Final, final

from amqbroker.commands.handlers.lists import name_filter
from amqbroker.commands.registry import Arguments, Rows
from amqbroker.core.broker import Broker
from amqbroker.management.listings.down_queues import DOWN, LEADER_ONLY_COLUMNS
from amqbroker.management.listings.queue_item import QueueItem
from amqbroker.management.listings.queues import QUEUES
from amqbroker.queues.queue import Queue

REQUIRED_COLUMNS: Final = ("vhost", "name", "state")


@final
class QueueListMerger:
    """The merging of one cluster-wide `list_queues` response.

    Create the instance before querying the nodes, and send its `arguments` in the query.
    """

    def __init__(self, broker: Broker, arguments: Arguments) -> None:
        self._broker = broker
        self._columns = arguments["columns"] or list(QUEUES.default_columns)
        extra_columns = [name for name in REQUIRED_COLUMNS if name not in self._columns]
        self.arguments = {**arguments, "columns": [*self._columns, *extra_columns]}
        wanted, names = arguments["vhost"], name_filter(arguments["name"], arguments["names"])
        # The queues that no node has listed yet, by virtual host and name.
        self._unlisted_queues: dict[object, dict[object, Queue]] = {}
        for vhost in filter(None, map(broker.vhosts.get, [wanted] if wanted else broker.vhosts)):
            queues = vhost.queues
            self._unlisted_queues[vhost.name] = {
                name: queues[name]
                for name in (queues if names is None else names)
                if name in queues
            }

    def merge(self, response: Rows) -> Rows:
        """Return one row per queue. A queue that currently has no leader has the state `down`."""
        return Rows(self._columns, self._rows(response))

    def _rows(self, response: Rows) -> Iterator[list[object]]:
        vhost, name, state = (response.columns.index(column) for column in REQUIRED_COLUMNS)
        for row in response.rows:
            unlisted = self._unlisted_queues.get(row[vhost], {})
            if row[state] != DOWN and unlisted.pop(row[name], None) is not None:
                yield row[: len(self._columns)]
        broker = self._broker
        for vhost_name, queues in self._unlisted_queues.items():
            for queue in queues.values():
                known = broker.vhosts.get(str(vhost_name))
                if known is not None and not queue.deleted:
                    item = QueueItem(known, queue, broker)
                    unknown = LEADER_ONLY_COLUMNS if item.state == DOWN else frozenset()
                    yield [
                        None if each in unknown else QUEUES.columns[each].getter(item)
                        for each in self._columns
                    ]
