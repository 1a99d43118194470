"""A transaction buffers publishes and settlements in arrival order."""

from __future__ import annotations

from amqbroker.sessions.transaction_buffer import (
    REJECT,
    REQUEUE,
    BufferedPublish,
    BufferedSettlement,
    Transaction,
)
from tests.support.factories import make_entry, make_message, make_queue


def test_every_delivery_that_waits_is_taken_once() -> None:
    queue = make_queue()
    entries = [make_entry(queue, index, tag=index + 1) for index in range(4)]
    transaction = Transaction()
    assert transaction.settled_entries() == []
    transaction.settlements.append(BufferedSettlement(entries[2:], REJECT))
    transaction.settlements.append(BufferedSettlement([], REJECT))
    transaction.settlements.append(BufferedSettlement(entries[:2], REQUEUE))
    assert transaction.settled_entries() == [*entries[2:], *entries[:2]]


def test_a_publish_keeps_its_queues() -> None:
    queue, message = make_queue(), make_message()
    held = BufferedPublish(message, [queue])
    assert (held.message, held.queues) == (message, [queue])
