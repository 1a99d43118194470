"""Detecting physical memory and cgroup limits, and the alarms raised by real measurements."""

import asyncio
import logging
import os
import sys
from pathlib import Path

import pytest
from pamqp.commands import Connection

from amqbroker.commands.handlers import definitions
from amqbroker.commands.registry import Commands
from amqbroker.config import Amount, Config, Disk, Memory
from amqbroker.node import PeerInfo
from amqbroker.queues.paging.memory import UNKNOWN_FREE_SPACE
from amqbroker.server.loop import time_slices
from amqbroker.server.loop.garbage import GROWTH_MEASUREMENTS, Collector
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import LARGE_CHUNK_SIZE
from amqbroker.server.resources import monitor
from amqbroker.server.resources.monitor import (
    TRIM_BYTES,
    TRIM_DIVISOR,
    TRIM_INTERVALS,
    ResourceLimits,
    TrimPolicy,
    machine_memory_bytes,
    resident_bytes,
)
from amqbroker.testing import broker
from tests.support.interpreted import needs_interpreted
from tests.support.node import MemoryNode
from tests.support.process import broker_process

GIB = 1 << 30
MACHINE = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def test_resident_memory_is_reported_or_none_if_it_cannot_be_measured(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    resident = resident_bytes()
    assert resident is not None
    assert 1024 * 1024 < resident < 8 * GIB
    monkeypatch.setattr(monitor, "STATM", Path("/nowhere"))
    monkeypatch.setitem(sys.modules, "psutil", None)
    assert resident_bytes() is None


def test_mapped_files_are_not_counted(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "statm").write_text("90000 15000 6000 1 0 20000 0\n")
    monkeypatch.setattr(monitor, "STATM", tmp_path / "statm")
    assert resident_bytes() == 9000 * os.sysconf("SC_PAGE_SIZE")


# The machine's memory.


def cgroup_file(folder: Path, text: str) -> Path:
    """Write a stand-in for /proc/self/cgroup, and return its path."""
    path = folder / "cgroup"
    path.write_text(text)
    return path


def write(path: Path, text: str) -> None:
    """Write a file, creating its parent directories."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def test_physical_memory_is_used_without_a_cgroup_limit(tmp_path: Path) -> None:
    assert machine_memory_bytes(tmp_path / "cgroup", tmp_path) == MACHINE
    assert machine_memory_bytes(cgroup_file(tmp_path, "0::/a\nnonsense\n"), tmp_path) == MACHINE


def test_the_smallest_limit_of_all_enclosing_cgroups_applies(tmp_path: Path) -> None:
    root = tmp_path / "root"
    write(root / "a/b/memory.max", "max\n")
    write(root / "a/memory.max", "1000000\n")
    write(root / "memory.max", "2000000\n")
    assert machine_memory_bytes(cgroup_file(tmp_path, "0::/a/b\n"), root) == 1_000_000


def test_a_cgroup_v1_memory_limit_is_detected(tmp_path: Path) -> None:
    root = tmp_path / "root"
    write(root / "memory/a/memory.limit_in_bytes", "3000000\n")
    text = "9:cpu,memory:/a\n3:cpuset:/b\n0::/\n"
    assert machine_memory_bytes(cgroup_file(tmp_path, text), root) == 3_000_000


def test_the_root_cgroup_limit_applies_inside_a_container(tmp_path: Path) -> None:
    root = tmp_path / "root"
    write(root / "memory.max", "4000000\n")
    text = "0::/system.slice/docker-1.scope\n"
    assert machine_memory_bytes(cgroup_file(tmp_path, text), root) == 4_000_000


def test_a_cgroup_limit_above_physical_memory_is_ignored(tmp_path: Path) -> None:
    write(tmp_path / "root/memory/memory.limit_in_bytes", "9223372036854771712\n")
    text = "9:memory:/\n"
    assert machine_memory_bytes(cgroup_file(tmp_path, text), tmp_path / "root") == MACHINE


# Limits.


def test_the_default_resource_limits_match_rabbitmq() -> None:
    limits = ResourceLimits(Config(), 10 * GIB)
    assert limits.memory_bytes_max == 4 * GIB
    assert limits.disk_free_bytes_min == 50_000_000
    assert limits.queue_bytes_max == 128 * 1024**2


@pytest.mark.parametrize(
    ("memory", "machine_mib", "watermark_mib", "is_too_small"),
    [
        (Memory(), 128, 64, False),
        (Memory(), 96, 64, False),
        (Memory(), 64, 48, True),
        (Memory(high_watermark=Amount(share=0.25)), 128, 32, True),
        (Memory(high_watermark=Amount(0)), 1024, 0, True),
    ],
)
def test_the_default_watermark_exceeds_an_empty_broker_or_the_log_says_so(
    caplog, memory, machine_mib, watermark_mib, is_too_small
):
    limits = ResourceLimits(Config(memory=memory), machine_mib << 20)
    assert limits.memory_bytes_max == watermark_mib << 20
    assert ("even an empty broker" in caplog.text) == is_too_small


def test_the_disk_limit_may_be_relative_to_memory() -> None:
    config = Config(disk=Disk(free_limit=Amount(share=1.5)))
    assert ResourceLimits(config, 10 * GIB).disk_free_bytes_min == 15 * GIB


def test_the_queue_memory_limit_is_capped_at_half_the_high_watermark(
    caplog: pytest.LogCaptureFixture,
) -> None:
    config = Config(memory=Memory(high_watermark=Amount(100 * 1024**2)))
    with caplog.at_level(logging.WARNING):
        assert ResourceLimits(config, GIB).queue_bytes_max == 50 * 1024**2
    assert "memory.queue_bytes_max is 134217728 bytes, too close" in caplog.text


def test_the_high_watermark_is_capped_at_physical_memory(caplog: pytest.LogCaptureFixture) -> None:
    config = Config(memory=Memory(high_watermark=Amount(GIB)))
    with caplog.at_level(logging.WARNING):
        assert ResourceLimits(config, GIB // 2).memory_bytes_max == GIB // 2
    assert (
        "memory.high_watermark is 1073741824 bytes, but the machine has only 536870912"
        in caplog.text
    )


# Returning free heap memory to the operating system.


def test_a_heap_trim_is_due_only_after_enough_new_memory_is_free() -> None:
    trimming = TrimPolicy()
    assert not trimming.is_due(TRIM_BYTES - 1, 0)
    assert trimming.is_due(TRIM_BYTES, 0)
    trimming.record_trim(TRIM_BYTES)
    assert not any(trimming.is_due(2 * TRIM_BYTES - 1, 0) for _ in range(3 * TRIM_INTERVALS))
    assert trimming.is_due(2 * TRIM_BYTES, 0)
    # Trims are rate-limited, however much memory is free.
    trimming.record_trim(0)
    assert [trimming.is_due(GIB, 0) for _ in range(TRIM_INTERVALS)] == [
        *[False] * (TRIM_INTERVALS - 1),
        True,
    ]


def test_the_trim_threshold_grows_with_the_heap_size() -> None:
    assert not TrimPolicy().is_due(GIB // TRIM_DIVISOR - 1, GIB)
    assert TrimPolicy().is_due(GIB // TRIM_DIVISOR, GIB)


def test_the_trim_baseline_drops_when_untrimmable_memory_is_released() -> None:
    trimming = TrimPolicy()
    assert trimming.is_due(GIB, 0)
    trimming.record_trim(GIB)
    assert not any(trimming.is_due(0, 0) for _ in range(TRIM_INTERVALS))
    assert trimming.is_due(TRIM_BYTES, 0)


# Alarms from real measurements.


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"memory": {"high_watermark": "1MiB"}}, "low on memory"),
        ({"disk": {"free_limit": "1000000GB"}}, "low on disk"),
    ],
)
def test_low_memory_or_disk_space_blocks_publishers(
    tmp_path: Path, settings: dict[str, object], reason: str
) -> None:
    with broker_process(tmp_path, **settings) as process:
        process.expect_log(f"WARNING amqbroker the broker is {reason}: publishers are blocked")
        ch = process.channel()
        ch.publish(exchange="amq.fanout")
        assert ch.peer.expect(Connection.Blocked).reason == reason


@needs_interpreted
def test_the_disk_is_measured_before_the_first_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    rooms: list[int] = []
    settle = Runner._finish_turn

    def watched(runner: Runner) -> None:
        rooms.append(int(runner.node.broker.memory.disk_budget))
        settle(runner)

    monkeypatch.setattr(Runner, "_finish_turn", watched)
    with broker():
        assert rooms[0] < UNKNOWN_FREE_SPACE


def test_a_new_limit_applies_to_the_last_estimate_if_there_are_many_connections() -> None:
    node = MemoryNode()
    alarms = node.broker.alarms
    for number in range(LARGE_CHUNK_SIZE + 1):
        node.node.client_connected(10_000 + number, PeerInfo("", 0, "", 0), node.now)
    alarms.measure_memory(2 * GIB, GIB)
    alarms.memory_watermark = GIB

    async def check() -> None:
        runner = Runner(node.node, None, None, None, lambda: node.now)
        monitor.check_alarms(runner)
        runner.halt()

    asyncio.run(check())
    assert (alarms.memory_is_low, alarms.accounted_memory_bytes) == (True, GIB)
    assert "memory" in node.broker.alarm_reason


@pytest.mark.skipif(monitor.find_malloc_trim() is None, reason="needs glibc")
def test_freed_memory_above_the_watermark_is_returned_at_every_measurement() -> None:
    node = MemoryNode()
    node.broker.alarms.memory_watermark = 1

    async def test() -> None:
        runner = Runner(node.node, None, None, None, lambda: node.now)
        resources, kept = monitor.ResourceMonitor(runner, None), []
        for _ in range(2):
            # Of 200 MB, a few blocks remain, so that glibc cannot shrink the heap by itself.
            kept += [b"x" * (100_000 + size) for size in range(2000)][99::100]
            before = resident_bytes()
            await resources._trim_heap(before)
            assert resident_bytes() < before - 100_000_000

    asyncio.run(test())


def test_the_memory_of_a_running_import_causes_no_full_collection(monkeypatch) -> None:
    collections = []
    monkeypatch.setattr(
        monitor, "collect_everything", lambda *sizes: collections.append(sizes) or 0
    )
    monkeypatch.setattr(time_slices, "SLICE_S", 0)
    node = MemoryNode()
    node.node.start_serving(0)
    node.broker.alarms.memory_watermark = 100 * GIB

    async def test() -> None:
        runner = Runner(node.node, None, None, None, lambda: node.now)
        resources = monitor.ResourceMonitor(runner, None, Collector())

        def measure_for_a_minute() -> None:
            for _ in range(GROWTH_MEASUREMENTS):
                resources._rule_out_garbage(GIB, GIB // 10)

        commands = definitions.DefinitionsCommands(runner, Commands())
        document = {"queues": [{"name": f"q{number}"} for number in range(5)]}
        task = asyncio.create_task(commands.import_definitions(document, "/", dry_run=True))
        await asyncio.sleep(0)
        measure_for_a_minute()
        assert not collections
        await task
        measure_for_a_minute()
        assert len(collections) == 1

    asyncio.run(test())
