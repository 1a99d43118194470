"""The command `list_queue_values`, by which the HTTP API sorts queues without listing them all."""

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Final

from amqbroker.commands.recount import current_census
from amqbroker.commands.registry import Commands, On, Rows
from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.listings.queue_item import QueueItem
from amqbroker.management.listings.queue_ranking import QueueRanking, is_ranked
from amqbroker.management.listings.queues import QUEUES
from amqbroker.management.listings.state_columns import COUNT_COLUMN_BY_STATE
from amqbroker.management.lookup import find_vhost
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics.totals import Census
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import LARGE_CHUNK_SIZE, chunks_of, paced

COLUMNS: Final = ("vhost", "name", "value")
# For each supported column, the set of the census outside which the column's value is 0, or for
# `memory` that of one empty line.
CANDIDATES_BY_COLUMN: Final[dict[str, Callable[[Census], Iterable[Queue]]]] = {
    **dict.fromkeys(
        ("messages", "messages_ready", "message_bytes", "oldest_message_s"), attrgetter("non_empty")
    ),
    **dict.fromkeys(COUNT_COLUMN_BY_STATE.values(), attrgetter("non_empty")),
    **dict.fromkeys(("publish_rate", "deliver_rate", "ack_rate"), attrgetter("active")),
    "consumers": attrgetter("consumed"),
    "memory": Census.queues_with_extra_memory,
}


def add_queue_values_command(commands: Commands, runner: Runner) -> None:
    """Register the command."""

    async def list_queue_values(column: str, vhost: str = "", count: int = 0) -> Rows:
        """List one numeric column of this node's queues, omitting most idle ones.

        A positive `count` selects that many queues with the largest values.
        """
        if column not in CANDIDATES_BY_COLUMN:
            known = ", ".join(CANDIDATES_BY_COLUMN)
            raise ManagementError(BAD_ARGUMENT, f"column must be one of {known}, not '{column}'")
        broker = runner.node.broker
        wanted = find_vhost(broker, vhost) if vhost else None
        candidates = CANDIDATES_BY_COLUMN[column](await current_census(broker))
        queues = list(candidates)
        if count <= 0:
            return Rows(list(COLUMNS), _rows(broker, queues, wanted, column))
        ranking = QueueRanking(broker, column, QUEUES.columns[column].getter, count)
        async for chunk in paced(chunks_of(queues, LARGE_CHUNK_SIZE)):
            ranking.add(chunk, wanted)
        return Rows(list(COLUMNS), iter(ranking.rows()))

    commands.add(On.ALL_NODES, list_queue_values)


def _rows(
    broker: Broker, queues: list[Queue], wanted: VirtualHost | None, column: str
) -> Iterator[list[object]]:
    getter = QUEUES.columns[column].getter
    for queue in queues:
        vhost = queue.vhost
        if isinstance(vhost, VirtualHost) and wanted in (None, vhost) and is_ranked(queue):
            yield [vhost.name, queue.name, getter(QueueItem(vhost, queue, broker))]
