"""The index of a journal file's messages, checked against a plain dictionary."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.store.file_index import FileIndex

INDEXES = st.integers(0, 12)
# Each step adds a message or drops a range of indexes.
STEPS = st.lists(INDEXES | st.tuples(INDEXES, INDEXES), max_size=40)


@given(STEPS)
def test_the_file_index_matches_a_dict(steps: list[int | tuple[int, int]]) -> None:
    fresh = FileIndex()
    model: dict[int, int] = {}
    index_at: dict[int, int] = {}
    for offset, step in enumerate(steps):
        if isinstance(step, int):
            fresh.add(step, offset)
            model[step] = offset
            index_at[offset] = step
        else:
            first, last = min(step), max(step)
            fresh.drop(first, last)
            model = {i: at for i, at in model.items() if not first <= i <= last}
    left: dict[int, int] = {}
    for offset in fresh.offsets():
        left[index_at[offset]] = offset
    assert left == model
