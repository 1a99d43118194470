"""The index of a journal file's messages, checked against a plain dictionary.

The segment index used in recovery gives the same results as a linear scan.
"""

from hypothesis import example, given
from hypothesis import strategies as st

from amqbroker.store.format.records import SegmentRecord
from amqbroker.store.recovery.indexes import FileIndex, RecoveredSegments
from tests.support.store.journal import SEED

INDEXES = st.integers(0, 12)
# Each step adds a message or drops a range of indexes.
STEPS = st.lists(INDEXES | st.tuples(INDEXES, INDEXES), max_size=40)

SEGMENT_INDEXES = range(30)
SEGMENT_STEPS = st.tuples(
    st.sampled_from(["put", "settle"]), st.integers(0, 19), st.integers(0, 10)
)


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


def part(first: int, count: int) -> SegmentRecord:
    """Return the record of a segment whose number is its first index."""
    return SegmentRecord(1, first, SEED, first, first + count - 1, first, count, 100, count, 0, 0)


@given(st.lists(SEGMENT_STEPS, max_size=30))
@example([("put", 5, 2), ("put", 0, 10), ("settle", 8, 0), ("settle", 5, 0), ("put", 5, 0)])
def test_the_segment_index_matches_a_linear_scan_even_with_overlaps(
    steps: list[tuple[str, int, int]],
) -> None:
    segments = RecoveredSegments()
    ranges: dict[int, set[int]] = {}
    settled: dict[int, set[int]] = {}
    for kind, first, count in steps:
        if kind == "put":
            segments.put(part(first, count))
            ranges[first] = set(range(first, first + count))
            settled[first] = settled.get(first, set()) & ranges[first]
        else:
            segments.settle(first, first + count)
            for number, indexes in ranges.items():
                settled[number] |= indexes & set(range(first, first + count + 1))
        live = {number: ranges[number] - settled[number] for number in sorted(ranges)}
        assert {index for index in SEGMENT_INDEXES if segments.has(index)} == set().union(
            *live.values()
        )
        assert [(each.number, each.live()) for each in segments.live()] == [
            (number, len(indexes)) for number, indexes in live.items() if indexes
        ]
        assert segments.is_empty() == (not any(ranges.values()))
