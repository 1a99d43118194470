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


def test_settled_entries_lists_each_buffered_delivery_once_in_order() -> None:
    queue = make_queue()
    entries = [make_entry(queue, index, tag=index + 1) for index in range(4)]
    transaction = Transaction()
    assert transaction.settled_entries() == []
    transaction.settlements.append(BufferedSettlement(entries[2:], REJECT))
    transaction.settlements.append(BufferedSettlement([], REJECT))
    transaction.settlements.append(BufferedSettlement(entries[:2], REQUEUE))
    assert transaction.settled_entries() == [*entries[2:], *entries[:2]]


def test_a_buffered_publish_stores_its_message_and_target_queues() -> None:
    queue, message = make_queue(), make_message()
    held = BufferedPublish(message, [queue])
    assert (held.message, held.queues) == (message, [queue])
