"""Keeps the pauses of Python's cyclic garbage collector short, however large the heap is.

A collection takes time in proportion to the objects that it examines: seconds for 100,000 queues.
The three generations are therefore kept small, and the survivors of the oldest are *frozen*, which
hides them from later collections. Reference counting still frees a frozen object, and the broker
breaks the reference cycles of the objects that it deletes (core/topology/cleanup.py).

A frozen cycle that nothing breaks is freed only by a full collection. That is the last resort, for
memory that the broker's own accounting cannot explain.
"""

import gc
import logging
import sys
import time
from itertools import chain
from typing import Final, final

from amqbroker.core.resources.alarms import MEMORY_HYSTERESIS_DIVISOR, Alarms, format_megabytes

YOUNG_OBJECTS_MAX: Final = 4_000
# Every third collection examines the oldest generation.
GC_THRESHOLDS: Final = (YOUNG_OBJECTS_MAX, 0, 0)
OLDEST: Final = 2
# Such a collector reports each automatic collection as one of generation 1, even if it skips it.
IS_INCREMENTAL: Final = sys.version_info < (3, 14, 5)
# Fewer survivors than this are not frozen, so that a small broker always finds all its garbage.
SURVIVORS_MAX: Final = 10_000
# A few objects can be expensive too, such as a list of a million entries. A collection therefore
# runs after this much busy time, and its survivors are frozen if it took this much CPU time.
BUSY_S_PER_COLLECTION: Final = 0.04
SLOW_COLLECTION_S: Final = 0.002
# A young object of this size, such as a list of 65,536 entries, is frozen without a collection. It
# could grow to a million entries before the next collection, which would traverse them all.
LARGE_OBJECT_BYTES: Final = 512 * 1024
# The minimum interval after a collection that froze nothing, as a multiple of its duration. This
# limits the cost of examining the same survivors repeatedly.
COST_RATIO: Final = 100
# The time that the event loop must have been busy before the young objects are counted again.
BUSY_S_PER_COUNT: Final = 0.02
# The interval between the counts while the event loop stays busy.
COUNT_INTERVAL_S: Final = 0.03
# Without an alarm, unexplained memory causes a full collection once it has grown by this much, and
# by a multiple of the explained memory, and has stayed so for a number of measurements. A cluster
# node with 10,000 replicated queues reaches a multiple of 1.5 without any garbage.
GROWTH_BYTES_MIN: Final = 64 * 1024 * 1024
GROWTH_FACTOR: Final = 2
GROWTH_MEASUREMENTS: Final = 60
# The measurements start again when the explained memory has risen by this fraction. A node that is
# still loading queues, as in a catch-up, also holds temporary data.
LOADING_DIVISOR: Final = 16
# The average size of a small object.
BLOCK_BYTES: Final = 96

logger = logging.getLogger("amqbroker")


@final
class Collector:
    """The garbage collection policy of a broker that has its own process."""

    def __init__(self) -> None:
        self._counted_at_busy_s = 0.0
        self._collected_at_busy_s = 0.0
        self._collection_interval_s = BUSY_S_PER_COLLECTION
        # The lowest unexplained memory since the last full collection, which is not garbage.
        self._settled_bytes = 0
        self._grown_count = 0
        # The explained memory at the first of those measurements.
        self._accounted_at_growth = 0

    def install(self) -> None:
        """Apply the policy to the whole process."""
        gc.set_threshold(*GC_THRESHOLDS)
        gc.callbacks.append(freeze_survivors)

    def limit_young_objects(self, busy_s: float) -> bool:
        """Run a collection if one is due or there are too many young objects.

        If a young object is large, freeze all objects instead.

        `busy_s` is the event loop's total busy time. Return whether to call again after
        `COUNT_INTERVAL_S`.

        Python counts allocations minus deallocations. While queues are being replaced, that count
        stays low, although the generation gains every new queue.
        """
        if not gc.isenabled() or abs(busy_s - self._counted_at_busy_s) < BUSY_S_PER_COUNT:
            return False
        self._counted_at_busy_s = busy_s
        is_due = abs(busy_s - self._collected_at_busy_s) > self._collection_interval_s
        sizes = young_object_sizes()
        if max(sizes, default=0) > LARGE_OBJECT_BYTES:
            gc.freeze()
        elif is_due or len(sizes) > YOUNG_OBJECTS_MAX:
            self._collected_at_busy_s = busy_s
            self._collect()
        return True

    def _collect(self) -> None:
        """Collect all objects that are not frozen, and set the interval until the next run."""
        started_at = time.thread_time()
        gc.collect(OLDEST)
        took_s = time.thread_time() - started_at
        if took_s > SLOW_COLLECTION_S:
            gc.freeze()
            self._collection_interval_s = BUSY_S_PER_COLLECTION
        else:
            self._collection_interval_s = max(BUSY_S_PER_COLLECTION, took_s * COST_RATIO)

    def needs_full_collection(self, alarms: Alarms, resident: int, accounted: int) -> bool:
        """Return whether garbage may explain a measurement that the alarms have not seen yet."""
        used = alarms.used_bytes(resident, accounted)
        self._settled_bytes = min(self._settled_bytes, used - accounted)
        growth = used - accounted - self._settled_bytes
        has_grown = growth > max(GROWTH_BYTES_MIN, GROWTH_FACTOR * accounted)
        is_loading = accounted - self._accounted_at_growth > accounted // LOADING_DIVISOR
        if is_loading or self._grown_count == 0:
            self._accounted_at_growth = accounted
            self._grown_count = 0
        self._grown_count = self._grown_count + 1 if has_grown else 0
        watermark = alarms.memory_watermark
        may_cause_alarm = used > watermark > accounted + self._settled_bytes
        if may_cause_alarm and growth > watermark // MEMORY_HYSTERESIS_DIVISOR:
            return True
        return self._grown_count >= GROWTH_MEASUREMENTS

    def excuse_growth(self) -> None:
        """Note that the growth so far has a known cause. Only an impending alarm overrides this."""
        self._grown_count = 0

    def record_full_collection(self, alarms: Alarms, resident: int, accounted: int) -> None:
        """Note the measurement after a full collection."""
        self._settled_bytes = alarms.used_bytes(resident, accounted) - accounted
        self._grown_count = 0


def count_unfrozen_objects(generation: int | None = None) -> int:
    """Return the number of tracked objects that are not frozen, in one generation or in all.

    A thread fails if a list refers to the tuple that it is building. No bytecode may therefore run
    while the list of objects exists, because the interpreter could switch threads there.
    """
    return next(map(len, map(gc.get_objects, [generation])))


def young_object_sizes() -> list[int]:
    """Return the size of each object in the youngest generation.

    The collector is disabled meanwhile, because its callbacks run bytecode. See
    `count_unfrozen_objects` for why that is unsafe.
    """
    gc.disable()
    try:
        return list(map(sys.getsizeof, chain.from_iterable(map(gc.get_objects, [0]))))
    finally:
        gc.enable()


def freeze_survivors(phase: str, details: dict[str, int]) -> None:
    """Freeze the oldest generation if it is large after a collection. A `gc.callbacks` callback."""
    if phase != "stop":
        return
    is_examined = details["generation"] == OLDEST
    if IS_INCREMENTAL and details["generation"] == 1:
        # A skipped collection leaves the young objects, whose garbage must not be frozen.
        is_examined = count_unfrozen_objects(0) < YOUNG_OBJECTS_MAX // 10
    if is_examined and count_unfrozen_objects() > SURVIVORS_MAX:
        gc.freeze()


def collect_everything(resident: int, accounted: int) -> int:
    """Run a full collection, which includes frozen objects. Estimate the bytes freed."""
    started_at = time.monotonic()
    blocks = sys.getallocatedblocks()
    gc.unfreeze()
    count = gc.collect()
    gc.freeze()
    logger.info(
        "a full garbage collection freed %d objects in %.2f s; it ran because the process used %s, "
        "of which the broker could explain %s",
        count,
        time.monotonic() - started_at,
        format_megabytes(resident),
        format_megabytes(accounted),
    )
    return max(0, blocks - sys.getallocatedblocks()) * BLOCK_BYTES
