"""The ids of added lines are unique, name their queue, and sort in delivery order."""

import pytest

from amqbroker.store.line_ids import QUEUE_ID_MAX, SLOT_MAX, base_id, offset_of, rank_of, slot_of


@pytest.mark.parametrize("queue_id", [1, 7 << 32, QUEUE_ID_MAX])
def test_added_lines_surround_the_base_line_and_can_be_traced_to_their_queue(queue_id):
    urgent = list(range(57, 30, -1))
    slots = [*urgent, 0, *(slot for slot in range(SLOT_MAX, 0, -1) if slot not in urgent)]
    ids = [queue_id + (slot and offset_of(slot)) for slot in slots]
    assert sorted(set(ids), key=rank_of, reverse=True) == ids
    assert max(ids) < 1 << 63
    assert {base_id(each) for each in ids} == {queue_id}
    assert [slot_of(each - queue_id) for each in ids] == slots
