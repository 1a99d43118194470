"""Sets of message indexes, stored as inclusive ranges.

The settled indexes of a queue usually form a single range that grows at its end. Out-of-order
acknowledgements create additional ranges until the gaps are filled.

Invariants of `Ranges`: `_firsts` and `_lasts` are sorted and equally long, ranges neither overlap
nor touch, and `total` is the number of indexes in the set.
"""

from bisect import bisect_left, bisect_right
from typing import Final, final

from mypy_extensions import i64

NO_BOUNDS: Final[list[int]] = []


@final
class Ranges:
    """A set of integers, stored as sorted inclusive ranges."""

    __slots__ = ("_firsts", "_lasts", "total")

    def __init__(self) -> None:
        # Most sets stay empty, and share one empty list to save memory.
        self._firsts = NO_BOUNDS
        self._lasts = NO_BOUNDS
        self.total: i64 = 0

    def add(self, first: i64, last: i64) -> i64:
        """Add a range and return the number of indexes that were not yet in the set."""
        before = self.total
        firsts = self._firsts
        lasts = self._lasts
        if not lasts:
            self._firsts = [first]
            self._lasts = [last]
            self.total += last - first + 1
        elif first > lasts[-1] + 1:
            firsts.append(first)
            lasts.append(last)
            self.total += last - first + 1
        elif first == lasts[-1] + 1:
            lasts[-1] = last
            self.total += last - first + 1
        else:
            self._merge(first, last)
        return self.total - before

    def contains(self, index: i64) -> bool:
        position = bisect_right(self._firsts, index) - 1
        return position >= 0 and self._lasts[position] >= index

    def covers(self, first: i64, last: i64) -> bool:
        """Return whether every index from `first` to `last` is in the set."""
        position = bisect_right(self._firsts, first) - 1
        return position >= 0 and self._lasts[position] >= last

    def overlaps(self, first: i64, last: i64) -> bool:
        """Return whether any index from `first` to `last` is in the set."""
        if self.total == 0:
            return False
        position = bisect_left(self._lasts, first)
        return position < len(self._firsts) and self._firsts[position] <= last

    def intersection(self, first: i64, last: i64) -> list[tuple[int, int]]:
        """Return the ranges, clipped to the indexes from `first` to `last`."""
        return [
            (max(self._firsts[at], int(first)), min(self._lasts[at], int(last)))
            for at in range(bisect_left(self._lasts, first), bisect_right(self._firsts, last))
        ]

    def items(self) -> list[tuple[int, int]]:
        """Return the ranges as sorted (first, last) pairs."""
        return list(zip(self._firsts, self._lasts, strict=True))

    def first(self) -> i64:
        """Return the smallest index. The set must not be empty."""
        return self._firsts[0]

    def first_from(self, index: i64) -> i64:
        """Return the smallest index that is at least `index`, or -1 if there is none."""
        position = bisect_left(self._lasts, index)
        return max(i64(self._firsts[position]), index) if position < len(self._lasts) else -1

    def remove(self, index: i64) -> None:
        """Remove an index, if it is in the set."""
        self.remove_range(index, index)

    def remove_range(self, first: i64, last: i64) -> None:
        """Remove the indexes from `first` to `last`."""
        start = bisect_left(self._lasts, first)
        end = bisect_right(self._firsts, last)
        if start >= end or first > last:
            return
        lowest, highest = self._firsts[start], self._lasts[end - 1]
        for position in range(start, end):
            self.total -= min(self._lasts[position], last) - max(self._firsts[position], first) + 1
        firsts: list[int] = []
        lasts: list[int] = []
        if lowest < first:
            firsts.append(lowest)
            lasts.append(first - 1)
        if highest > last:
            firsts.append(last + 1)
            lasts.append(highest)
        self._firsts[start:end] = firsts
        self._lasts[start:end] = lasts

    def remove_through(self, last: i64) -> i64:
        """Remove all indexes up to and including `last`, and return how many were removed."""
        before = self.total
        count = bisect_right(self._lasts, last)
        for position in range(count):
            self.total -= self._lasts[position] - self._firsts[position] + 1
        del self._firsts[:count]
        del self._lasts[:count]
        if self._firsts and self._firsts[0] <= last:
            self.total -= last - self._firsts[0] + 1
            self._firsts[0] = last + 1
        return before - self.total

    def remove_after(self, last: i64) -> None:
        """Remove all indexes greater than `last`."""
        while self._firsts and self._firsts[-1] > last:
            self.total -= self._lasts.pop() - self._firsts.pop() + 1
        if self._lasts and self._lasts[-1] > last:
            self.total -= self._lasts[-1] - last
            self._lasts[-1] = last

    def items_from(self, first: i64) -> list[tuple[int, int]]:
        """Return the ranges, clipped to the indexes from `first` onward."""
        return [
            (max(low, int(first)), high)
            for low, high in zip(self._firsts, self._lasts, strict=True)
            if high >= first
        ]

    def _merge(self, first: i64, last: i64) -> None:
        """Insert a range, merging it with any overlapping or adjacent ranges."""
        start = bisect_left(self._lasts, first - 1)
        end = bisect_right(self._firsts, last + 1)
        merged_first: int = first
        merged_last: int = last
        for position in range(start, end):
            merged_first = min(merged_first, self._firsts[position])
            merged_last = max(merged_last, self._lasts[position])
            self.total -= self._lasts[position] - self._firsts[position] + 1
        if end == start + 1:
            # Extending one range is the common case, and needs no temporary lists.
            self._firsts[start] = merged_first
            self._lasts[start] = merged_last
        else:
            self._firsts[start:end] = [merged_first]
            self._lasts[start:end] = [merged_last]
        self.total += merged_last - merged_first + 1


def merged(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the ranges with overlapping or adjacent ones merged.

    The list must not be empty, and is sorted in place.
    """
    ranges.sort()
    result: list[tuple[int, int]] = []
    first, last = ranges[0]
    for next_first, next_last in ranges:
        if next_first > last + 1:
            result.append((first, last))
            first = next_first
            last = next_last
        else:
            last = max(last, next_last)
    result.append((first, last))
    return result


def split(
    ranges: list[tuple[int, int]], at: int
) -> tuple[list[tuple[int, int]], list[tuple[int, int]]]:
    """Split sorted ranges into two lists: indexes below `at`, and indexes from `at` onward."""
    before: list[tuple[int, int]] = []
    rest: list[tuple[int, int]] = []
    for first, last in ranges:
        if last < at:
            before.append((first, last))
        elif first >= at:
            rest.append((first, last))
        else:
            before.append((first, at - 1))
            rest.append((at, last))
    return before, rest


def difference(
    ranges: list[tuple[int, int]], removed: list[tuple[int, int]]
) -> list[tuple[int, int]]:
    """Return the indexes in `ranges` that are not in `removed`. Both lists must be sorted."""
    found: list[tuple[int, int]] = []
    position = 0
    for first, last in ranges:
        start = first
        while position < len(removed) and removed[position][1] < start:
            position += 1
        at = position
        while at < len(removed) and removed[at][0] <= last:
            if removed[at][0] > start:
                found.append((start, removed[at][0] - 1))
            start = max(start, removed[at][1] + 1)
            at += 1
        if start <= last:
            found.append((start, last))
    return found


def ranges_of(pairs: list[tuple[int, int]]) -> Ranges:
    """Return the set of the numbers in these (first, last) pairs."""
    result = Ranges()
    for first, last in pairs:
        result.add(first, last)
    return result
