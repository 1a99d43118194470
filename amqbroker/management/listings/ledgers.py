"""The ledgers (queues/statistics/ledger.py), in the form in which commands and the HTTP API report
them.
"""

from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import AT_START, ENTERED, FOUND, INTERRUPTIONS, SINCE

# The reasons that are counted for a whole node. Acknowledgements are in its message statistics.
NODE_REASONS: Final = tuple(
    each
    for each in reasons.ALL
    if each not in (reasons.ACKNOWLEDGED, reasons.TRANSIENT, reasons.UNACCOUNTED)
)


def queue_ledger(queue: Queue) -> dict[str, object]:
    """Return the field `ledger` of a queue."""
    ledger, held = queue.ledger, held_count(queue)
    current = _fields(ledger.current_totals(), held)
    if ledger.earlier is None:
        return current
    totals = ledger.totals()
    gaps = {name: totals.get(name, 0) for name in (INTERRUPTIONS, FOUND)}
    return {**_fields(totals, held), **gaps, "current": current}


def _fields(totals: dict[str, int], held: int) -> dict[str, object]:
    removed: dict[str, int] = {}
    refused: dict[str, int] = {}
    # Most queues of a long list have only the three totals that are always present.
    if len(totals) > 3:
        removed = {each.name: totals[each.name] for each in reasons.REMOVALS if each.name in totals}
        refused = {each.name: totals[each.name] for each in reasons.REFUSALS if each.name in totals}
    return {
        SINCE: totals[SINCE],
        AT_START: totals[AT_START],
        ENTERED: totals[ENTERED],
        "held": held,
        "removed": removed,
        "refused": refused,
    }


def node_totals(broker: Broker) -> dict[str, int]:
    """Return the node's counts since its start, including deleted queues and exchanges."""
    return {each.name: broker.context.ledger.totals.count(each) for each in NODE_REASONS}
