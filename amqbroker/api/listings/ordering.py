"""Sort keys, and a sort that is divided into short steps.

A key is a single string, because strings are compared much faster than tuples.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Any, Final

from amqbroker.api.listings.documents import ABSENT

# Separates the parts of a key. It sorts before every other character.
SEPARATOR: Final = "\0"
# The number of keys that are sorted in one step.
RUN_SIZE: Final = 1000
# Each run contributes this fraction of its keys to the choice of the boundaries between steps.
SAMPLE_STEP: Final = 50

_DOUBLE: Final = Struct(">d")
_INVERTED: Final = bytes(range(255, -1, -1))


def rank(value: object) -> str:
    """Return a value's sort key. Numbers sort before strings, and no value sorts as 0."""
    if value is None or value is ABSENT:
        value = 0
    if not isinstance(value, (int, float)):
        return "2" + str(value)
    # Positive doubles are ordered like their bytes, and negative ones in reverse.
    number = float(value)
    data: bytes = _DOUBLE.pack(abs(number))
    if number < 0:
        return "0" + data.translate(_INVERTED).decode("latin-1")
    return "1" + data.decode("latin-1")


def value_at(item: object, names: Sequence[str]) -> object:
    """Return the value at a path such as `message_stats.publish`, or None."""
    for name in names:
        item = item.get(name) if isinstance(item, dict) else None
    return item


def sort_steps(keys: list[Any], count: int, is_reversed: bool, found: list[int]) -> Iterator[None]:
    """Fill `found` with the positions of the first `count` keys in sort order. Ties keep their
    order. Yields after each step.

    Runs of keys are sorted first. A sample of them gives boundaries, and the parts of all runs that
    lie between two boundaries are then merged in one step.
    """
    key = keys.__getitem__
    # Reversing the positions before and after an ascending sort keeps the order of ties.
    positions = range(len(keys))[:: -1 if is_reversed else 1]
    runs: list[list[int]] = []
    for start in range(0, len(keys), RUN_SIZE):
        run = sorted(positions[start : start + RUN_SIZE], key=key)
        runs.append(run[-count:] if is_reversed else run[:count])
        yield None
    sample = sorted([keys[position] for run in runs for position in run[::SAMPLE_STEP]])
    starts = [0] * len(runs)
    step = RUN_SIZE // SAMPLE_STEP
    for boundary in [*sample[step::step], None]:
        part: list[int] = []
        for index, run in enumerate(runs):
            stop = len(run) if boundary is None else bisect_left(run, boundary, key=key)
            part += run[starts[index] : stop]
            starts[index] = stop
        found += sorted(part, key=key) if len(runs) > 1 else part
        yield None
    if is_reversed:
        found.reverse()
    del found[count:]
