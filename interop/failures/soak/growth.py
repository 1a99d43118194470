"""Decides whether a broker's use of a resource levels off."""

import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, groupby
from typing import Final

# In this time retention starts, and the caches and the heap do most of their growing. Growth is
# judged strictly only in a run that is at least twice as long.
WARM_UP_S: Final = 1200.0
WARM_UP_FACTOR: Final = 10
# Growth has levelled off if it fell to this fraction of the previous quarter's growth.
LEVELLING: Final = 0.5
QUARTERS: Final = 4


@dataclass(frozen=True)
class Usage:
    """One sample of a broker process."""

    at_s: float
    pid: int
    memory_mib: float
    descriptors: int
    disk_mib: float


@dataclass(frozen=True)
class Resource:
    """A field of `Usage`, and the growth from one quarter of a run to the next that is noise."""

    field: str
    title: str
    noise: float
    survives_restarts: bool = False

    def value(self, sample: Usage) -> float:
        return getattr(sample, self.field)


MEMORY: Final = Resource("memory_mib", "memory (MiB)", noise=2)
RESOURCES: Final = (
    MEMORY,
    Resource("descriptors", "file descriptors", noise=15),
    # Two journal files.
    Resource("disk_mib", "disk use (MiB)", noise=8, survives_restarts=True),
)


def by_process(samples: Sequence[Usage]) -> list[list[Usage]]:
    """Split the samples of one node at its restarts."""
    return [list(group) for _, group in groupby(samples, key=lambda sample: sample.pid)]


def longest_process(samples: Sequence[Usage]) -> list[Usage]:
    """Return the samples of the node's process that ran longest."""
    return max(by_process(samples), key=len, default=[])


def quarters(values: Sequence[float]) -> list[float]:
    """Return the median of each quarter of the values, or nothing if there are too few."""
    size = len(values) // QUARTERS
    if size == 0:
        return []
    starts = range(len(values) % QUARTERS, len(values), size)
    return [statistics.median(values[at : at + size]) for at in starts]


def quarter_medians(resource: Resource, samples: Sequence[Usage]) -> list[float]:
    """Return the `quarters` of one resource."""
    return quarters([resource.value(sample) for sample in samples])


def unbounded_growth(samples: Sequence[Usage]) -> Iterator[str]:
    """Describe each resource of a node that still grew at the end, and not much more slowly.

    A restart frees memory and descriptors, so they are judged in the process that ran longest.
    """
    longest = longest_process(samples)
    for resource in RESOURCES:
        judged = samples if resource.survives_restarts else longest
        medians = quarter_medians(resource, judged)
        if not medians:
            continue
        is_warm = judged[-1].at_s - judged[0].at_s >= 2 * WARM_UP_S
        noise = resource.noise * (1 if is_warm else WARM_UP_FACTOR)
        # Only a new peak is growth. A recovery from a dip is not.
        *_, second, third, last = accumulate(medians, max)
        if last - third > max(noise, LEVELLING * (third - second)):
            yield f"{resource.title} keeps growing: " + ", ".join(f"{m:.1f}" for m in medians)
