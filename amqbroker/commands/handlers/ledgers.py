"""Commands that list the counts of the ledgers (queues/statistics/ledger.py).

Each node reports what it has counted.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, final

from amqbroker.commands.handlers.lists import add_list_command
from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.actions import find_queue
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.listings.exchanges import UNROUTABLE
from amqbroker.management.listings.ledgers import node_totals, queue_ledger
from amqbroker.management.lookup import find_vhost
from amqbroker.queues.statistics import reasons
from amqbroker.server.loop.runner import Runner

ENTRY_COLUMNS: Final = ("vhost", "queue", "reason", "removed", "refused")
TOTAL_COLUMNS: Final = ("node", "reason", "messages")


@final
class LedgerCommands:
    """The commands that say where messages went."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        commands.add(On.ALL_NODES, self.list_ledger_entries)
        commands.add(On.ALL_NODES, self.list_ledger_totals)
        add_list_command(commands, runner, On.ALL_NODES, UNROUTABLE)
        commands.add(On.LEADER, self.queue_ledger)

    async def queue_ledger(self, vhost: str, name: str) -> Result:
        """Return the ledger of one queue."""
        return queue_ledger(find_queue(self._runner.node.broker, vhost, name))

    async def list_ledger_entries(self, vhost: str = "", columns: Sequence[str] = ()) -> Rows:
        """List the counts of each queue that this node leads, with one row per reason."""
        return _select(ENTRY_COLUMNS, columns, _entry_rows(self._vhosts(vhost)))

    async def list_ledger_totals(self) -> Rows:
        """List the messages that this node has removed or refused since its start, by reason."""
        broker = self._runner.node.broker
        totals = node_totals(broker).items()
        rows: list[list[object]] = [[broker.name, name, count] for name, count in totals if count]
        return Rows(list(TOTAL_COLUMNS), iter(rows))

    def _vhosts(self, name: str) -> list[VirtualHost]:
        broker = self._runner.node.broker
        return [find_vhost(broker, name)] if name else list(broker.vhosts.values())


def _select(known: Sequence[str], wanted: Sequence[str], rows: Iterable[list[object]]) -> Rows:
    """Return the wanted columns of the rows, or all columns if none are named."""
    for name in wanted:
        if name not in known:
            raise ManagementError(BAD_ARGUMENT, f"unknown column '{name}'")
    positions = [known.index(name) for name in wanted or known]
    return Rows(list(wanted or known), ([row[at] for at in positions] for row in rows))


def _entry_rows(vhosts: list[VirtualHost]) -> Iterator[list[object]]:
    """Yield the counts that are not 0, and always that of acknowledgements."""
    for vhost in vhosts:
        for queue in list(vhost.queues.values()):
            if not queue.is_served():
                continue
            removed = {reasons.ACKNOWLEDGED.name: 0} | queue.ledger.counts(reasons.REMOVALS)
            for name, count in removed.items():
                yield [vhost.name, queue.name, name, count, None]
            for name, count in queue.ledger.counts(reasons.REFUSALS).items():
                yield [vhost.name, queue.name, name, None, count]
