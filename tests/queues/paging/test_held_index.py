"""The index that lets paging skip the parts of a list of deliveries that are of no use."""

from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from amqbroker.message import evicted_message
from amqbroker.queues.paging.held_index import SLICE_SIZE, PagingIndex
from amqbroker.sessions.transactions.buffer import ACK, Transaction
from tests.support.factories import make_entry, make_queue
from tests.support.interpreted import needs_interpreted

COUNT = 20 * SLICE_SIZE


def evict(entries):
    for entry in entries:
        entry.message = evicted_message(0)


def counting(name):
    return patch.object(PagingIndex, name, autospec=True, side_effect=getattr(PagingIndex, name))


def loaded_below(entries, cutoff):
    return [each for each in entries if each.index < cutoff and not each.message.is_evicted()]


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["append", "append and examine", "remove", "evict", "search"]),
            st.floats(0, 1),
            st.integers(0, 3 * SLICE_SIZE),
        ),
        max_size=25,
    )
)
def test_a_search_omits_no_loaded_entry_below_the_cutoff(steps):
    queue, entries, total = make_queue(), [], 0
    index = PagingIndex(entries, has_holes=False)
    for step, fraction, count in [("append and examine", 0, 3 * SLICE_SIZE), *steps]:
        if step.startswith("append"):
            entries += [make_entry(queue, total + number) for number in reversed(range(count))]
            total += count
            if step.endswith("examine"):
                index.examine_appended(count)
        elif step == "remove":
            index.remove_prefix(len(entries[:count]))
            del entries[:count]
        elif step == "evict":
            evict(entries[int(fraction * len(entries)) :][:count])
        else:
            cutoff = int(fraction * (total + 1))
            found = [each for part in index.slices(0, {queue.line.id: cutoff}) for each in part]
            assert loaded_below(found, cutoff) == loaded_below(entries, cutoff)


@needs_interpreted
@pytest.mark.parametrize("evicted_count", [0, COUNT - SLICE_SIZE])
@pytest.mark.parametrize("taken_count", [0, 777])
def test_a_search_of_a_long_settlement_visits_few_entries(evicted_count, taken_count):
    queue, transaction = make_queue(), Transaction()
    entries = [make_entry(queue, number, tag=number + 1) for number in range(COUNT)]
    evict(entries[:evicted_count])
    for start in range(0, COUNT, 400):
        transaction.settle(entries[start : start + 400], ACK)
    [settlement] = transaction.settlements
    settlement.take_first(taken_count)
    first = max(evicted_count, taken_count)
    with counting("_holds") as visit, counting("_lowest_loaded_indexes") as examine:
        slices = list(settlement.paging_slices({queue.line.id: first + 1}))
    assert slices[0][0] is entries[first]
    assert visit.call_count + examine.call_count * SLICE_SIZE <= 3 * SLICE_SIZE
