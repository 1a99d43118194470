"""The ledgers (queues/statistics/ledger.py), in the form in which commands and the HTTP API report
them.
"""

from __future__ import annotations

from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics import reasons

# The reasons that are counted for a whole node. Acknowledgements are in its message statistics.
NODE_REASONS: Final = tuple(each for each in reasons.ALL if each is not reasons.ACKNOWLEDGED)


def queue_ledger(queue: Queue) -> dict[str, object]:
    """Return the field `ledger` of a queue."""
    ledger = queue.ledger
    return {
        "since": int(ledger.since_ms),
        "at_start": int(ledger.at_start),
        "entered": int(ledger.entered),
        "held": held_count(queue),
        "removed": ledger.counts(reasons.REMOVALS),
        "refused": ledger.counts(reasons.REFUSALS),
    }


def node_totals(broker: Broker) -> dict[str, int]:
    """Return the node's counts since its start, including deleted queues and exchanges."""
    return {each.name: broker.context.ledger.totals.count(each) for each in NODE_REASONS}
