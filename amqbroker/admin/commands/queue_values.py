"""The command `list_queue_values`, by which the HTTP API sorts queues without listing them all."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter
from typing import Final

from amqbroker.admin.recount import current_census
from amqbroker.admin.registry import Commands, On, Rows
from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.listing import QUEUES
from amqbroker.management.lookup import find_vhost
from amqbroker.management.queue_item import QueueItem
from amqbroker.management.state_columns import COUNT_COLUMN_BY_STATE
from amqbroker.queues.queue import Queue
from amqbroker.server.runner import Runner

SINCE: Final = 5
# For each supported column, the set of the census outside which the column's value is 0.
CANDIDATES_BY_COLUMN: Final = {
    **dict.fromkeys(
        ("messages", "messages_ready", "message_bytes", "oldest_message_s"), attrgetter("non_empty")
    ),
    **dict.fromkeys(COUNT_COLUMN_BY_STATE.values(), attrgetter("non_empty")),
    **dict.fromkeys(("publish_rate", "deliver_rate", "ack_rate"), attrgetter("active")),
    "consumers": attrgetter("consumed"),
}


def add_queue_values_command(commands: Commands, runner: Runner) -> None:
    """Register the command."""

    async def list_queue_values(column: str, vhost: str = "") -> Rows:
        """List one numeric column of this node's queues. Omit most queues whose value is 0."""
        if column not in CANDIDATES_BY_COLUMN:
            known = ", ".join(CANDIDATES_BY_COLUMN)
            raise ManagementError(BAD_ARGUMENT, f"column must be one of {known}, not '{column}'")
        broker = runner.node.broker
        wanted = find_vhost(broker, vhost) if vhost else None
        candidates = CANDIDATES_BY_COLUMN[column](await current_census(broker))
        queues = [queue for queue in candidates if wanted is None or queue.vhost is wanted]
        return Rows(["vhost", "name", "value"], _rows(broker, queues, column))

    commands.add(On.ALL_NODES, list_queue_values, since=SINCE)


def _rows(broker: Broker, queues: list[Queue], column: str) -> Iterator[list[object]]:
    getter = QUEUES.columns[column].getter
    for queue in queues:
        vhost = queue.vhost
        if isinstance(vhost, VirtualHost) and not queue.deleted:
            yield [vhost.name, queue.name, getter(QueueItem(vhost, queue, broker))]
