"""The list of unacknowledged deliveries, checked against a dict, and its memory use."""

from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.message import evicted_message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.unacked import COMPACT_MIN, SETTLED_PREFIX_MAX, UnackedDeliveries
from tests.support.factories import make_entry, make_queue

# Each step has the number of deliveries to add, an action, and a fraction that picks a tag.
STEPS = st.lists(
    st.tuples(
        st.integers(0, 5) | st.integers(60, 200),
        st.sampled_from(
            [
                *("take", "take", "until", "until", "below", "part", "again", "all", "restore"),
                *("replace", "unload", "unknown"),
            ]
        ),
        st.floats(0, 1),
    ),
    min_size=1,
    max_size=30,
)


def for_paging(unacked: UnackedDeliveries) -> list[QueueEntry]:
    return [entry for entries in unacked.paging_slices({}) for entry in entries]


class UnackedModel:
    """An `UnackedDeliveries` and its reference model, a dict by delivery tag."""

    def __init__(self) -> None:
        self.unacked = UnackedDeliveries()
        self.model: dict[int, QueueEntry] = {}
        self.taken: list[QueueEntry] = []
        self.queue = make_queue()
        self.next_tag = 1

    def add(self, count: int) -> None:
        """Add deliveries. Some tags are skipped, as no-ack deliveries would use them."""
        for _ in range(count):
            self._add(make_entry(self.queue, self.next_tag, tag=self.next_tag))

    def _add(self, entry: QueueEntry) -> None:
        self.next_tag += 1 + self.next_tag % 3 // 2
        self.unacked.add(entry)
        self.model[entry.delivery_tag] = entry

    def pick(self, fraction: float) -> int:
        """Return an outstanding tag, or 0 if there is none."""
        tags = list(self.model) or [0]
        return tags[int(fraction * (len(tags) - 1))]

    def step(self, action: str, fraction: float) -> None:
        """Apply one action to the list and to the model."""
        tag = self.pick(fraction)
        if action == "take":
            entry = self.unacked.take(tag)
            assert entry is self.model.get(tag)
            self._settle([entry] if entry is not None else [])
        elif action == "until":
            wanted = [entry for key, entry in self.model.items() if key <= tag]
            found = self.unacked.take_until(tag)
            assert found == (wanted or None)
            self._settle(wanted)
        elif action == "below":
            # The bound need not be an outstanding tag.
            wanted = [entry for key, entry in self.model.items() if key < tag + 1]
            assert self.unacked.take_below(tag + 1) == wanted
            self._settle(wanted)
        elif action == "part":
            count = 1 + int(fraction * 10)
            wanted = [entry for key, entry in self.model.items() if key <= tag]
            found = self.unacked.take_batch_before(tag, count)
            assert found == wanted[: len(found)]
            assert found or len(wanted) <= count
            self._settle(found)
        elif action == "replace":
            # After a leader change, the tag refers to a different entry.
            entry = make_entry(self.queue, 10**6 + tag, tag=tag)
            entry.outstanding = True
            self.unacked.replace({tag: entry})
            if tag in self.model:
                self.model[tag] = entry
        elif action == "unload":
            for entry in list(self.model.values())[: int(fraction * 10)]:
                entry.message = evicted_message(1)
        elif action == "all":
            assert self.unacked.take_all() == list(self.model.values())
            self._settle(list(self.model.values()))
        elif action == "again":
            # Requeued and delivered once more: the same entries under new tags.
            back, self.taken = self.taken, []
            for entry in back:
                entry.delivery_tag = self.next_tag
                self._add(entry)
        elif action == "restore":
            self.unacked.restore(self.taken)
            self.model |= {entry.delivery_tag: entry for entry in self.taken}
            self.model = dict(sorted(self.model.items()))
            self.taken = []
        else:
            for unknown in {0, -1, tag + 1, self.next_tag, *(e.delivery_tag for e in self.taken)}:
                if unknown not in self.model:
                    assert self.unacked.take(unknown) is None
                    assert self.unacked.take_until(unknown) is None

    def check(self) -> None:
        """Assert that the contents and the `outstanding` flags match the model."""
        entries = list(self.model.values())
        assert self.unacked.entries() == entries
        assert self.unacked.first_tag() == min(self.model, default=0)
        assert self.unacked.last_tag() == max(self.model, default=0)
        loaded = [entry for entry in entries if not entry.message.is_evicted()]
        with patch("amqbroker.queues.paging.held_index.SLICE_SIZE", 4):
            offered = for_paging(self.unacked)
        assert [entry for entry in offered if not entry.message.is_evicted()] == loaded
        assert offered[:1] == loaded[:1]
        assert self.unacked.count == len(self.model)
        assert all(entry.outstanding for entry in self.model.values())
        assert not any(entry.outstanding for entry in self.taken)
        assert all(self.unacked.has_message(each.queue_id, each.index) for each in entries)
        assert not any(self.unacked.has_message(each.queue_id, each.index) for each in self.taken)

    def _settle(self, entries: list[QueueEntry]) -> None:
        """Remove settled entries from the model, and assert that the list is compacted."""
        for entry in entries:
            del self.model[entry.delivery_tag]
        self.taken += entries
        if entries:
            assert len(self.unacked._entries) <= max(COMPACT_MIN, 2 * len(self.model))


@pytest.mark.long
@given(STEPS)
def test_unacked_deliveries_match_a_dict(steps: list[tuple[int, str, float]]) -> None:
    model = UnackedModel()
    for count, action, fraction in steps:
        model.add(count)
        model.step(action, fraction)
        model.check()


def test_one_unsettled_delivery_does_not_prevent_compaction() -> None:
    unacked, queue = UnackedDeliveries(), make_queue()
    unacked.add(make_entry(queue, 0, tag=1))
    for tag in range(2, 10_000):
        unacked.add(make_entry(queue, tag, tag=tag))
        assert unacked.take(tag) is not None
    assert unacked.count == 1
    assert len(unacked._entries) <= 2 * COMPACT_MIN


def test_acking_in_order_keeps_the_list_within_twice_the_unacked_count() -> None:
    unacked, queue = UnackedDeliveries(), make_queue()
    for tag in range(1, 5_000):
        unacked.add(make_entry(queue, tag, tag=tag))
        if tag > 100:
            assert unacked.take(tag - 100) is not None
        assert len(unacked._entries) <= 202


def test_the_oldest_settled_deliveries_of_a_long_list_are_freed_in_groups() -> None:
    unacked, queue = UnackedDeliveries(), make_queue()
    count = 3 * SETTLED_PREFIX_MAX
    for index in range(count):
        entry = make_entry(queue, index)
        entry.delivery_tag = index + 1
        unacked.add(entry)
    assert len(for_paging(unacked)) == count
    unacked.take_until(SETTLED_PREFIX_MAX)
    assert len(unacked._entries) == len(for_paging(unacked)) == count - SETTLED_PREFIX_MAX
    assert (unacked.first_tag(), unacked.take(count)) == (SETTLED_PREFIX_MAX + 1, entry)
