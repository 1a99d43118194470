"""Index ranges, checked against a plain set."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.store.ranges import Ranges, difference, merged

PIECES = st.lists(
    st.tuples(st.integers(0, 40), st.integers(0, 6)).map(lambda p: (p[0], p[0] + p[1])), max_size=12
)


def members(ranges: list[tuple[int, int]]) -> list[int]:
    """Return every index, in the order of the ranges."""
    return [index for first, last in ranges for index in range(first, last + 1)]


@given(PIECES, st.integers(-1, 50))
def test_ranges_behave_like_a_set_of_integers(pieces: list[tuple[int, int]], bound: int) -> None:
    ranges = Ranges()
    model: set[int] = set()
    for first, last in pieces:
        new = set(range(first, last + 1)) - model
        assert ranges.add(first, last) == len(new)
        model |= new
        assert ranges.total == len(model)
        items = ranges.items()
        assert members(items) == sorted(model)
        assert all(b[0] > a[1] + 1 for a, b in pairwise(items))
    for index in range(52):
        assert ranges.contains(index) == (index in model)
        assert ranges.covers(index, index + 2) == (model >= {index, index + 1, index + 2})
        assert ranges.overlaps(index, index + 2) == bool(model & {index, index + 1, index + 2})
        assert members(ranges.intersection(index, index + 9)) == sorted(
            model & set(range(index, index + 10))
        )
    assert members(ranges.items_from(bound)) == sorted(i for i in model if i >= bound)
    ranges.remove_after(bound)
    assert members(ranges.items()) == sorted(i for i in model if i <= bound)
    assert ranges.total == len(members(ranges.items()))


@given(PIECES, st.integers(-1, 50))
def test_remove_through_removes_all_indexes_up_to_the_bound(
    pieces: list[tuple[int, int]], bound: int
) -> None:
    ranges = Ranges()
    for first, last in pieces:
        ranges.add(first, last)
    before = members(ranges.items())
    assert ranges.remove_through(bound) == sum(index <= bound for index in before)
    left = [index for index in before if index > bound]
    assert members(ranges.items()) == left
    assert ranges.total == len(left)
    if left:
        assert ranges.first() == left[0]


@given(PIECES.filter(bool))
def test_merged_ranges_are_disjoint_and_in_order(pieces: list[tuple[int, int]]) -> None:
    disjoint: list[tuple[int, int]] = []
    for first, last in pieces:
        if not set(range(first, last + 1)) & set(members(disjoint)):
            disjoint.append((first, last))
    result = merged(list(disjoint))
    assert members(result) == sorted(members(disjoint))
    assert all(b[0] > a[1] + 1 for a, b in pairwise(result))


@given(PIECES, PIECES)
def test_difference_subtracts_a_subset_of_the_ranges(
    pieces: list[tuple[int, int]], others: list[tuple[int, int]]
) -> None:
    ranges = Ranges()
    part = Ranges()
    for first, last in pieces:
        ranges.add(first, last)
    for first, last in others:
        for index in range(first, last + 1):
            if ranges.contains(index):
                part.add(index, index)
    left = sorted(set(members(ranges.items())) - set(members(part.items())))
    assert members(difference(ranges.items(), part.items())) == left


@given(PIECES.filter(bool))
def test_merged_accepts_overlapping_ranges(pieces: list[tuple[int, int]]) -> None:
    expected = sorted(set(members(pieces)))
    assert members(merged(list(pieces))) == expected


@given(st.sets(st.integers(0, 30)), st.integers(0, 30), st.integers(0, 30))
def test_removing_a_range_matches_a_set(indexes: set[int], first: int, last: int) -> None:
    ranges = Ranges()
    for index in indexes:
        ranges.add(index, index)
    ranges.remove_range(first, last)
    left = sorted(indexes - set(range(first, last + 1)))
    assert [i for low, high in ranges.items() for i in range(low, high + 1)] == left
    assert ranges.total == len(left)
