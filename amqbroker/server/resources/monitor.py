"""Measures memory use and free disk space, and triggers the node's check of the system clock.

Measurements are taken once per second, and more often for a disk that is filling quickly. The node
decides whether to raise an alarm (core/resources/alarms.py).

A cgroup limit that is lower than the physical memory is used as the total memory. Sources:
RabbitMQ's `vm_memory_monitor` and `rabbit_disk_monitor`; cgroups(7).
"""

import asyncio
import ctypes
import gc
import logging
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, final

import anyio
import anyio.to_thread

from amqbroker.config import Config
from amqbroker.config.model import Memory
from amqbroker.core.resources.memory_usage import MemoryUsage
from amqbroker.errors import DiskError
from amqbroker.node import Node
from amqbroker.server.loop.garbage import COUNT_INTERVAL_S, Collector, collect_everything
from amqbroker.server.loop.pauses import TICK_S
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import CHUNK_SIZE, LARGE_CHUNK_SIZE, collect
from amqbroker.server.resources.damage_watch import DamageWatch
from amqbroker.sessions.flow.large_bodies import COPIES, MARGIN_DIVISOR
from amqbroker.store.io.files import DataDirectory

INTERVAL_S: Final = 1.0
# The minimum number of memory measurements between two heap trims, unless a trim is urgent.
TRIM_INTERVALS: Final = 10
# Trimming a large heap is slow. It happens only after unaccounted memory has grown by at least
# TRIM_BYTES, and by at least 1/TRIM_DIVISOR of the accounted memory.
TRIM_BYTES: Final = 1024 * 1024
TRIM_DIVISOR: Final = 16
# Queues page out at no more than 1/QUEUES_DIVISOR of the high watermark.
QUEUE_MEMORY_DIVISOR: Final = 2
# A low watermark never reduces the page-out threshold below this size.
QUEUE_MEMORY_BYTES_MIN: Final = 1024 * 1024

STATM: Final = Path("/proc/self/statm")
STATM_BYTES_MAX: Final = 256
MEMINFO: Final = Path("/proc/meminfo")
CGROUP: Final = Path("/proc/self/cgroup")
CGROUP_ROOT: Final = Path("/sys/fs/cgroup")
# An empty broker takes about this much memory.
PROCESS_BYTES_MIN: Final = 48 * 1024 * 1024
# The default watermark is raised to this, as far as it leaves a quarter of the machine free.
WATERMARK_BYTES_MIN: Final = 64 * 1024 * 1024
READ_POLL_S: Final = 0.05

logger = logging.getLogger("amqbroker")


def resident_bytes() -> int | None:
    """Return the resident set size without mapped files, which the kernel can evict, or None."""
    try:
        descriptor = os.open(STATM, os.O_RDONLY)
        try:
            resident, mapped = map(int, os.read(descriptor, STATM_BYTES_MAX).split()[1:3])
        finally:
            os.close(descriptor)
    except OSError, ValueError:
        return _resident_bytes_without_proc()
    return (resident - mapped) * os.sysconf("SC_PAGE_SIZE")


def _resident_bytes_without_proc() -> int | None:
    """Return the resident set size from psutil, which is a dependency only on macOS."""
    try:
        import psutil
    except ImportError, OSError:
        return None
    try:
        return int(psutil.Process().memory_info().rss)
    except OSError, psutil.Error:
        return None


def machine_memory_bytes(cgroup: Path = CGROUP, root: Path = CGROUP_ROOT) -> int:
    """Return the physical memory or the process's lowest cgroup limit, whichever is smaller."""
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min([machine, *cgroup_limits(cgroup, root, "memory.max", "memory.limit_in_bytes")])


def cgroup_limits(cgroup: Path, root: Path, v2_name: str = "", v1_name: str = "") -> Iterator[int]:
    """Yield the limits in the named files of all memory cgroups that contain the process."""
    try:
        lines = cgroup.read_text(encoding="utf-8").splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, path = [*line.split(":", 2), "", ""][:3]
        if v2_name and not controllers:
            yield from _limits_up_to_root(root, path, v2_name)
        elif v1_name and "memory" in controllers.split(","):
            yield from _limits_up_to_root(root / "memory", path, v1_name)


def _limits_up_to_root(root: Path, path: str, name: str) -> Iterator[int]:
    """Yield the memory limits of a cgroup and its ancestors, up to and including `root`.

    The root is included because a container may mount the process's own cgroup there.
    """
    directory = root / path.lstrip("/")
    while True:
        try:
            text = (directory / name).read_text(encoding="ascii").strip()
        except OSError:
            text = ""
        if text.isdigit():
            yield int(text)
        if directory == root:
            return
        directory = directory.parent


@final
class ResourceLimits:
    """The configured memory and disk limits, converted to bytes for this machine."""

    def __init__(self, config: Config, machine_bytes: int) -> None:
        self.memory_bytes_max = config.memory.high_watermark.to_bytes(machine_bytes)
        if config.memory.high_watermark == Memory().high_watermark:
            floor = min(WATERMARK_BYTES_MIN, machine_bytes * 3 // 4)
            self.memory_bytes_max = max(self.memory_bytes_max, floor)
        if self.memory_bytes_max < WATERMARK_BYTES_MIN:
            logger.warning(
                "memory.high_watermark is %d bytes, so even an empty broker may block publishers: "
                "it needs a watermark of 64 MiB, and 96 MiB of memory",
                self.memory_bytes_max,
            )
        if self.memory_bytes_max > machine_bytes:
            logger.warning(
                "memory.high_watermark is %d bytes, but the machine has only %d: using that as "
                "the limit",
                self.memory_bytes_max,
                machine_bytes,
            )
            self.memory_bytes_max = machine_bytes
        self.disk_free_bytes_min = config.disk.free_limit.to_bytes(machine_bytes)
        self.queue_bytes_max = config.memory.queue_bytes_max
        if self.queue_bytes_max > self.memory_bytes_max // QUEUE_MEMORY_DIVISOR:
            self.queue_bytes_max = max(
                self.memory_bytes_max // QUEUE_MEMORY_DIVISOR, QUEUE_MEMORY_BYTES_MIN
            )
            logger.warning(
                "memory.queue_bytes_max is %d bytes, too close to memory.high_watermark (%d): "
                "queues will page out at %d bytes",
                config.memory.queue_bytes_max,
                self.memory_bytes_max,
                self.queue_bytes_max,
            )


def with_swap_bytes(
    machine_bytes: int, meminfo: Path = MEMINFO, cgroup: Path = CGROUP, root: Path = CGROUP_ROOT
) -> int:
    """Return the sum of the machine's memory and the swap space that this process may use.

    /proc/meminfo shows the host's swap space even in a container.
    """
    try:
        swap_bytes = 1024 * int(meminfo.read_bytes().split(b"SwapTotal:")[1].split()[0])
    except OSError, IndexError, ValueError:
        # macOS has no such file, and adds swap space as needed.
        swap_bytes = machine_bytes if sys.platform == "darwin" else 0
    swap_bytes = min([swap_bytes, *cgroup_limits(cgroup, root, v2_name="memory.swap.max")])
    if 0 in cgroup_limits(cgroup, root, v1_name="memory.swappiness"):
        swap_bytes = 0
    # Version 1 limits the sum.
    totals = cgroup_limits(cgroup, root, v1_name="memory.memsw.limit_in_bytes")
    return min([machine_bytes + swap_bytes, *totals])


def set_limits(node: Node, config: Config) -> None:
    """Set the node's memory and disk limits from the configuration."""
    machine_bytes = machine_memory_bytes()
    limits = ResourceLimits(config, machine_bytes)
    total_bytes = node.broker.alarms.memory_total_bytes = with_swap_bytes(machine_bytes)
    is_encrypted = node.broker.journal.format.keyring is not None
    node.large_bodies.limit_to(max(total_bytes - PROCESS_BYTES_MIN, total_bytes // 2), is_encrypted)
    capacity = node.large_bodies.capacity_bytes
    if capacity < config.limits.message_size_bytes_max:
        logger.warning(
            "limits.message_size_bytes_max is %d bytes, but this machine's memory can receive only "
            "%d: larger messages are refused",
            config.limits.message_size_bytes_max,
            capacity,
        )
    node.limit_memory(limits.memory_bytes_max, limits.queue_bytes_max)
    node.limit_disk(limits.disk_free_bytes_min)


@final
class TrimPolicy:
    """Decides when to return free heap memory to the operating system."""

    def __init__(self) -> None:
        # The resident bytes that the broker's memory accounting did not explain after the last
        # trim.
        self._retained_bytes = 0
        self._measurements_until_trim = 0

    def is_due(self, unaccounted_bytes: int, accounted_bytes: int, is_urgent: bool = False) -> bool:
        """Return whether to trim now. Call this once per measurement."""
        self._retained_bytes = min(self._retained_bytes, max(0, unaccounted_bytes))
        self._measurements_until_trim -= 1
        threshold = max(TRIM_BYTES, accounted_bytes // TRIM_DIVISOR)
        if (
            self._measurements_until_trim > 0 and not is_urgent
        ) or unaccounted_bytes < self._retained_bytes + threshold:
            return False
        self._measurements_until_trim = TRIM_INTERVALS
        return True

    def record_trim(self, unaccounted_bytes: int) -> None:
        """Record how many resident bytes remain unaccounted for after a trim."""
        self._retained_bytes = max(0, unaccounted_bytes)


async def read_within_memory(
    node: Node, directory: DataDirectory, name: str, offset: int, length: int
) -> bytes:
    """Read part of a segment. A huge part waits for memory, and then pauses the large uploads."""
    bodies, broker, waited_s = node.large_bodies, node.broker, 0.0
    if COPIES * length <= broker.alarms.memory_total_bytes // MARGIN_DIVISOR:
        return await directory.read_at(name, offset, length)
    while bodies.delays_read(broker, length, resident_bytes() or 0, waited_s):
        await anyio.sleep(READ_POLL_S)
        waited_s += READ_POLL_S
        if trim := find_malloc_trim():
            await anyio.to_thread.run_sync(trim, 0)
    broker.memory.huge_read_count += 1
    try:
        return await directory.read_at(name, offset, length)
    finally:
        broker.memory.huge_read_count -= 1


def free_memory_bytes(node: Node) -> int:
    """Return the memory of the machine or container that this process does not use."""
    return max(node.broker.alarms.memory_total_bytes - (resident_bytes() or 0), 0)


def apply_limits(runner: Runner, config: Config) -> None:
    """Apply a configuration's alarm limits without waiting for the next measurement."""
    set_limits(runner.node, config)
    check_alarms(runner)


def check_alarms(runner: Runner) -> None:
    """Raise or clear the alarms according to the latest measurements."""
    measured = runner.node.broker.alarms
    measurement = runner.node.begin_usage_measurement()
    if measurement.step(LARGE_CHUNK_SIZE):
        # There are too many connections for a new estimate in one turn.
        measured.measure_memory(measured.memory_bytes, measured.accounted_memory_bytes)
        runner.node.broker.alarms_changed()
    else:
        runner.node.memory_measured(measured.memory_bytes, runner.now, measurement.usage)
    runner.node.disk_measured(measured.disk_free_bytes, runner.now)
    runner.end_turn()


@final
class ResourceMonitor:
    """The background task that reports memory use and free disk space to the node."""

    def __init__(
        self, runner: Runner, directory: DataDirectory, collector: Collector | None = None
    ) -> None:
        """`collector` is given only if the broker has its own process."""
        self._runner = runner
        self._collector = collector
        self._directory = directory
        self._damage_watch = DamageWatch(runner, directory)
        self._disk_error = ""
        self._malloc_trim = find_malloc_trim()
        self._trim_policy = TrimPolicy()
        self._suspended_s = _suspended_s()

    async def run(self) -> None:
        """Measure once per second, and also measure the disk whenever the node requests it."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._measure_disk_on_request)
            tasks.start_soon(self._watch_for_pauses)
            while True:
                await self.measure()
                if self._directory.may_have_temporary_backups:
                    tasks.start_soon(self._directory.remove_abandoned_backups)
                await anyio.sleep(INTERVAL_S)

    async def _watch_for_pauses(self) -> None:
        """Report garbage collections and the ticks of a timer to the account of pauses."""
        loop, pauses = self._runner.loop, self._runner.pauses
        timer: asyncio.Handle | None = None
        count_timer: asyncio.Handle | None = None

        def count_objects() -> None:
            nonlocal count_timer
            count_timer = None
            if self._collector is not None and self._collector.limit_young_objects(pauses.seconds):
                count_timer = loop.call_later(COUNT_INTERVAL_S, count_objects)

        # A burst of work could create a million young references before the next tick.
        def count_objects_soon() -> None:
            nonlocal count_timer
            count_timer = count_timer or loop.call_later(COUNT_INTERVAL_S, count_objects)

        # A plain timer costs an idle broker less than a task that sleeps.
        def tick() -> None:
            nonlocal timer
            if count_timer is None:
                count_objects()
            pauses.tick()
            timer = loop.call_later(TICK_S, tick)

        timer = loop.call_later(0, tick)
        pauses.on_busy_turn = count_objects_soon
        on_collection = pauses.on_collection
        gc.callbacks.append(on_collection)
        try:
            await anyio.sleep_forever()
        finally:
            gc.callbacks.remove(on_collection)
            pauses.on_busy_turn = None
            timer.cancel()
            if count_timer is not None:
                count_timer.cancel()

    async def _measure_disk_on_request(self) -> None:
        """Measure the disk on request, in a separate task so that a heap trim cannot delay it."""
        runner = self._runner
        while True:
            await runner.disk_check_requested.wait()
            await self.measure_disk()
            runner.disk_check_requested = anyio.Event()
            runner.end_turn()

    async def _trim_heap(self, resident: int) -> None:
        """Return the C library's free memory to the operating system, if a trim is due.

        A trim scans the whole heap, at about 0.2 ms per MiB.
        """
        alarms = self._runner.node.broker.alarms
        accounted = alarms.accounted_memory_bytes
        # The alarm ignores free heap memory, but fragmentation can keep it from being reused.
        is_large = 0 <= alarms.memory_watermark < resident
        is_urgent = is_large or alarms.memory_is_low or self._runner.node.broker.memory.is_scarce
        if self._malloc_trim is None or not self._trim_policy.is_due(
            resident - accounted, accounted, is_urgent
        ):
            return
        await anyio.to_thread.run_sync(self._malloc_trim, 0)
        usage = await self._estimate_usage()
        remaining = resident_bytes()
        if remaining is not None:
            self._trim_policy.record_trim(remaining - usage.used_bytes())

    async def _estimate_usage(self) -> MemoryUsage:
        measurement = self._runner.node.begin_usage_measurement()
        await collect(iter(lambda: measurement.step(CHUNK_SIZE), False))
        measurement.usage.buffers += self._runner.spool.memory_bytes()
        return measurement.usage

    def _rule_out_garbage(self, resident: int, accounted: int) -> int:
        """Run a full collection if garbage may be filling the memory. Return the resident bytes."""
        node, collector = self._runner.node, self._collector
        if collector is None or not node.is_serving:
            return resident
        alarms = node.broker.alarms
        if self._runner.running_imports:
            # The parsed definitions are not accounted for, but are freed when the import ends.
            collector.excuse_growth()
        if not collector.needs_full_collection(alarms, resident, accounted):
            return resident
        freed = collect_everything(resident, accounted)
        remaining = resident_bytes() or resident
        alarms.record_freed_garbage(max(0, freed - max(0, resident - remaining)))
        collector.record_full_collection(alarms, remaining, accounted)
        return remaining

    async def measure(self) -> None:
        """Measure memory and free disk space once, and trigger the node's check of the clock."""
        runner = self._runner
        usage = await self._estimate_usage()
        resident = resident_bytes()
        if resident is not None:
            resident = self._rule_out_garbage(resident, usage.used_bytes())
            runner.node.memory_measured(resident, runner.now, usage)
            await self._trim_heap(resident)
        earlier_s, self._suspended_s = self._suspended_s, _suspended_s()
        runner.node.check_clock(runner.now, self._suspended_s - earlier_s)
        await self.measure_disk()
        await self._damage_watch.poll()
        runner.end_turn()

    async def measure_disk(self) -> None:
        """Report the free disk space to the node.

        This is also called once before the first turn, because that turn may write messages to disk
        and must know how much space is free.
        """
        try:
            free = await self._directory.free_bytes()
        except DiskError as error:
            if str(error) != self._disk_error:
                logger.error(
                    "cannot measure free disk space, so the disk alarm will not work: %s",
                    error,
                )
            self._disk_error = str(error)
        else:
            self._disk_error = ""
            self._runner.node.disk_measured(free, self._runner.now)


def _suspended_s() -> float:
    """Return the time for which this machine has been suspended, or 0 if the system hides it."""
    if not hasattr(time, "CLOCK_BOOTTIME"):
        return 0.0
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)


def find_malloc_trim() -> Callable[[int], int] | None:
    """Return glibc's malloc_trim, or None with another C library."""
    function: Callable[[int], int] | None = getattr(ctypes.CDLL(None), "malloc_trim", None)
    return function
