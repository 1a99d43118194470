"""A transaction buffers publishes and settlements in arrival order."""

from amqbroker.sessions.transactions.buffer import (
    REJECT,
    REQUEUE,
    SETTLEMENT_PIECE_SIZE,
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


def test_a_settlement_is_sorted_if_its_deliveries_arrived_out_of_order():
    queue = make_queue()
    entries = [make_entry(queue, index, tag=index + 1) for index in range(4)]
    transaction = Transaction()
    for part in (entries[2:3], [], entries[:2], entries[3:]):
        transaction.settle(part, REJECT)
    [settlement] = transaction.settlements
    settlement.sort()
    assert settlement.entries == entries


def test_the_batches_of_a_commit_rarely_shift_a_long_settlement():
    queue, batch_size = make_queue(), 512
    count = 3 * SETTLEMENT_PIECE_SIZE + 1
    entries = [make_entry(queue, index, tag=index + 1) for index in range(count + 1)]
    transaction = Transaction()
    transaction.settle(entries[:count], REJECT)
    transaction.settle(entries[count:], REQUEUE)
    long_settlement, lengths, taken = transaction.settlements[0], set(), []
    while transaction.settlements:
        assert transaction.settled_count() == len(entries) - len(taken)
        lengths.add(len(long_settlement.entries))
        batch = transaction.take_settlement(batch_size)
        assert len(batch.entries) <= batch_size
        taken += [(entry, batch.outcome) for entry in batch.entries]
    assert taken == [*((entry, REJECT) for entry in entries[:count]), (entries[count], REQUEUE)]
    assert len(lengths) == 4


def test_a_rollback_takes_all_settled_deliveries_without_copying_the_first_list():
    queue = make_queue()
    entries = [make_entry(queue, index, tag=index + 1) for index in range(3)]
    transaction, first = Transaction(), entries[:2]
    transaction.settle(first, REJECT)
    transaction.settle(entries[2:], REQUEUE)
    assert transaction.take_settled_entries() is first
    assert (first, transaction.take_settled_entries()) == (entries, [])
