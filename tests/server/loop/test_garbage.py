"""The garbage collection policy: small generations, and a full collection as the last resort."""

import gc
import itertools
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from amqbroker.core.resources.alarms import Alarms
from amqbroker.server.loop import garbage
from amqbroker.server.loop.garbage import GROWTH_MEASUREMENTS, Collector, collect_everything

MIB = 1 << 20
# The most objects that a collection may examine, with a margin for the interpreter's bookkeeping.
EXAMINED_MAX = garbage.SURVIVORS_MAX + 4 * garbage.YOUNG_OBJECTS_MAX


@pytest.fixture
def examined():
    """Install the policy, and record how many objects each collection could examine."""
    sizes = []

    def record(phase, _details):
        if phase == "start":
            sizes.append(len(gc.get_objects()))

    thresholds, callbacks = gc.get_threshold(), gc.callbacks[:]
    gc.freeze()
    gc.collect()
    Collector().install()
    gc.callbacks.append(record)
    yield sizes
    gc.callbacks[:] = callbacks
    gc.set_threshold(*thresholds)


def test_collections_stay_small_while_the_heap_grows(examined):
    heap = [[] for _ in range(4 * EXAMINED_MAX)]
    assert 0 < max(examined) <= EXAMINED_MAX < len(heap)


def test_garbage_that_accompanies_growth_is_not_frozen(examined):
    heap, frozen_before = [], gc.get_freeze_count()
    for _ in range(4 * EXAMINED_MAX):
        heap.append([])
        cycle = []
        cycle.append(cycle)
    assert len(heap) // 2 < gc.get_freeze_count() - frozen_before < len(heap) + 1000


def test_objects_that_replace_others_do_not_accumulate_in_the_youngest_generation(examined):
    heap = [{0: []} for _ in range(3 * EXAMINED_MAX)]
    examined.clear()
    collector = Collector()
    for index in range(len(heap)):
        heap[index] = {0: []}
        if index % 5000 == 0:
            collector.limit_young_objects(float(index))
    gc.collect(0)
    assert max(examined) <= EXAMINED_MAX


@pytest.mark.parametrize(("slow_s", "is_frozen"), [(-1, True), (1000, False)])
def test_few_survivors_are_frozen_after_a_slow_collection(examined, monkeypatch, slow_s, is_frozen):
    monkeypatch.setattr(garbage, "SLOW_COLLECTION_S", slow_s)
    entries = [None]
    Collector().limit_young_objects(2 * garbage.BUSY_S_PER_COLLECTION)
    assert all(each is not entries for each in gc.get_objects()) is is_frozen


def test_a_large_young_list_is_frozen_without_a_collection(examined):
    collector = Collector()
    gc.collect()
    examined.clear()
    entries = [None] * (garbage.LARGE_OBJECT_BYTES // 4)
    collector.limit_young_objects(garbage.BUSY_S_PER_COUNT)
    assert not examined
    assert all(each is not entries for each in gc.get_objects())


@pytest.mark.parametrize(("took_s", "count"), [(0.0001, 6), (0.0014, 2), (0.1, 6)])
def test_collections_are_frequent_unless_they_reexamine_many_survivors(
    examined, monkeypatch, took_s, count
):
    """The broker is busy for 0.3 s."""
    monkeypatch.setattr(garbage.time, "thread_time", itertools.count(0, took_s).__next__)
    collector = Collector()
    gc.collect()
    examined.clear()
    for step in range(1, 7):
        collector.limit_young_objects(step * 0.05)
    assert len(examined) == count


def alarms_with(watermark):
    alarms = Alarms()
    alarms.memory_watermark = watermark
    alarms.measure_memory(50 * MIB, 50 * MIB)
    return alarms


def test_unexplained_memory_is_collected_once_before_it_raises_an_alarm():
    collector, alarms = Collector(), alarms_with(200 * MIB)
    assert not collector.needs_full_collection(alarms, 199 * MIB, 50 * MIB)
    assert collector.needs_full_collection(alarms, 201 * MIB, 50 * MIB)
    collector.record_full_collection(alarms, 201 * MIB, 50 * MIB)
    for _ in range(2 * GROWTH_MEASUREMENTS):
        assert not collector.needs_full_collection(alarms, 205 * MIB, 50 * MIB)


def test_explained_memory_never_causes_a_full_collection():
    collector, alarms = Collector(), alarms_with(200 * MIB)
    for _ in range(2 * GROWTH_MEASUREMENTS):
        assert not collector.needs_full_collection(alarms, 500 * MIB, 400 * MIB)


def test_the_unexplained_memory_of_a_large_cluster_node_causes_no_full_collection():
    collector, alarms = Collector(), alarms_with(10_000 * MIB)
    for _ in range(2 * GROWTH_MEASUREMENTS):
        assert not collector.needs_full_collection(alarms, 266 * MIB, 107 * MIB)


def test_far_from_the_watermark_only_lasting_growth_causes_a_full_collection():
    collector, alarms = Collector(), alarms_with(10_000 * MIB)
    sizes = [300] * (GROWTH_MEASUREMENTS - 1) + [60] + [300] * GROWTH_MEASUREMENTS
    needed = [collector.needs_full_collection(alarms, size * MIB, 50 * MIB) for size in sizes]
    assert needed == [False] * (len(sizes) - 1) + [True]


def test_a_node_that_is_still_loading_runs_no_full_collection():
    collector, alarms = Collector(), alarms_with(10_000 * MIB)
    for accounted in range(50, 50 + 3 * GROWTH_MEASUREMENTS):
        assert not collector.needs_full_collection(alarms, 1000 * MIB, accounted * MIB)
    sizes = alarms, 1000 * MIB, accounted * MIB
    assert any(collector.needs_full_collection(*sizes) for _ in range(GROWTH_MEASUREMENTS))


def test_excused_growth_is_collected_only_before_an_alarm():
    collector, alarms = Collector(), alarms_with(400 * MIB)
    for _ in range(2 * GROWTH_MEASUREMENTS):
        collector.excuse_growth()
        assert not collector.needs_full_collection(alarms, 300 * MIB, 50 * MIB)
    collector.excuse_growth()
    assert collector.needs_full_collection(alarms, 401 * MIB, 50 * MIB)


def test_collected_garbage_raises_no_alarm_although_the_allocator_keeps_it():
    alarms = alarms_with(200 * MIB)
    alarms.record_freed_garbage(100 * MIB)
    alarms.measure_memory(250 * MIB, 50 * MIB)
    assert not alarms.memory_is_low


@pytest.mark.long
def test_a_full_collection_frees_frozen_cycles(examined):
    cycles = [[] for _ in range(10_000)]
    for each in cycles:
        each.append(each)
    gc.freeze()
    del cycles, each
    assert collect_everything(0, 0) >= 10_000 * garbage.BLOCK_BYTES


@pytest.mark.parametrize("inspect", [garbage.count_unfrozen_objects, garbage.young_object_sizes])
def test_inspecting_objects_does_not_break_a_thread_that_builds_tuples(inspect):
    def build():
        return [tuple(str(number) for number in range(3)) for _ in range(20_000)]

    interval_s = sys.getswitchinterval()
    gc.freeze()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(build)
            while not future.done():
                inspect()
        assert len(future.result()) == 20_000
    finally:
        sys.setswitchinterval(interval_s)
        gc.unfreeze()
