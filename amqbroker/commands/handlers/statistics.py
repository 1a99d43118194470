"""Samples the broker's statistics periodically, for `list_nodes` and `queue_samples`."""

import os
import resource
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, final

import anyio
import anyio.lowlevel

from amqbroker import __version__
from amqbroker.commands.handlers.node import NodeCommands
from amqbroker.commands.handlers.plaintext import plaintext_nodes
from amqbroker.commands.handlers.remote_guest import admits_remote_guest
from amqbroker.commands.recount import current_census
from amqbroker.commands.registry import On, Result, Rows
from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.actions import find_queue
from amqbroker.management.listings.connections import count_channels
from amqbroker.management.listings.ledgers import node_totals
from amqbroker.management.listings.state_columns import TOTALS
from amqbroker.management.listings.statistics import (
    COUNTER_INDEXES,
    MESSAGE_COUNT_INDEXES,
    UNACKED_COUNT_INDEX,
    sampled_intervals,
    samples,
)
from amqbroker.queues.discard import REASONS
from amqbroker.runtime.traffic import CHURN_COUNTERS, SAMPLE_INTERVAL_S, History
from amqbroker.server.loop.pauses import BACKGROUND
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import CHUNK_SIZE, TimeSlices, collect
from amqbroker.sessions.monitoring.sampling import (
    MINUTE_SAMPLES_MAX,
    SAMPLES_PER_HOUR,
    SAMPLES_PER_MINUTE,
    SamplingPass,
)

# The columns of `list_nodes`, which returns one row per node.
NODE_COLUMNS: Final = ("name", "facts")
SERIES: Final = {
    **{name: (index,) for name, index in COUNTER_INDEXES.items()},
    **MESSAGE_COUNT_INDEXES,
}
# Time series that are recorded for the node, but not for queues or virtual hosts. In each sample
# they come after the traffic counters and the counts of ready and unacknowledged messages.
NODE_ONLY_SERIES: Final = (*CHURN_COUNTERS, *[f"dead_letter_{reason}" for reason in REASONS])
NODE_SERIES: Final = {
    **SERIES,
    **{name: (index,) for index, name in enumerate(NODE_ONLY_SERIES, UNACKED_COUNT_INDEX + 1)},
}
# Added to each sleep, because a timer that fired early would sample the same interval twice.
TIMER_MARGIN_S: Final = 0.01


@final
class Statistics:
    """The sampling task and the commands that report statistics."""

    def __init__(
        self, runner: Runner, admin: NodeCommands, on_sampled: Callable[[], None] = lambda: None
    ) -> None:
        self._on_sampled = on_sampled
        self._first_sample = int(runner.node.broker.wall_ms()) // (SAMPLE_INTERVAL_S * 1000)
        self._runner = runner
        self._admin = admin
        admin.commands.add(On.ALL_NODES, self.list_nodes)
        admin.commands.add(On.LEADER, self.queue_samples)

    async def run(self, has_charts: bool = True) -> None:
        """Take one sample per interval until cancelled. Ages and ledgers need samples too."""
        while True:
            sampling = SamplingPass(self._runner.node.broker)
            steps = TimeSlices(iter(partial(sampling.step, CHUNK_SIZE), False))
            while self._run_slice(steps):
                await anyio.lowlevel.checkpoint()
            if has_charts:
                self._on_sampled()
            await anyio.sleep(SAMPLE_INTERVAL_S - time.time() % SAMPLE_INTERVAL_S + TIMER_MARGIN_S)

    def _run_slice(self, steps: TimeSlices[bool]) -> bool:
        """Sample for one time slice, and return whether more steps remain.

        The slice counts as a turn, because long turns trigger the collection of young objects.
        """
        self._runner.pauses.switch_to(BACKGROUND)
        self._runner.end_turn()
        for _ in steps.take():
            pass
        return not steps.is_done

    async def list_nodes(
        self,
        samples: int = 0,
        vhosts: Sequence[str] = (),
        minutes: int = 0,
        only_vhosts: Sequence[str] | None = None,
        brief: bool = False,
    ) -> Rows:
        """Return one row with this node's state, counters and recent samples.

        `only_vhosts` limits the figures of virtual hosts to these. `brief` omits the node's totals,
        for which it would visit all connections.
        """
        broker = self._runner.node.broker
        first = max(self._first_sample, broker.history.first_known())
        samples = min(samples, int(broker.context.sample_number) - first)
        facts: Result = {
            "memory_alarm": bool(broker.alarms.memory_is_low),
            "disk_alarm": bool(broker.alarms.is_disk_low_or_full()),
            "fault": self._admin.failure(),
            "listeners": self._admin.describe_listeners(),
        }
        if not brief:
            facts |= await self._totals(samples, minutes)
        names = list(broker.vhosts if only_vhosts is None else only_vhosts)
        if names:
            await current_census(broker)
        series = partial(_vhost_series, broker, samples, set(vhosts))
        facts["vhost_totals"] = await _by_vhost(broker, names, partial(_vhost_totals, broker))
        facts["vhosts"] = await _by_vhost(broker, names, series)
        return Rows(list(NODE_COLUMNS), iter([[broker.name, facts]]))

    async def _totals(self, samples: int, minutes: int) -> Result:
        broker = self._runner.node.broker
        # This also brings the census up to date.
        status = await self._admin.usage()
        await anyio.lowlevel.checkpoint()
        objects = _count_objects(broker)
        await anyio.lowlevel.checkpoint()
        files = _count_open_files()
        minutes = min(minutes, max(1, self._sampled_minutes()))
        cluster = broker.cluster
        return {
            "version": __version__,
            "os_pid": str(os.getpid()),
            "uptime_s": status["uptime_s"],
            "processors": os.cpu_count() or 1,
            "memory_bytes": status["memory_resident_bytes"] or status["memory_accounted_bytes"],
            "memory_limit_bytes": status["memory_limit_bytes"],
            "memory_parts": status["memory"],
            "disk_free_bytes": status["disk_free_bytes"],
            "disk_free_limit_bytes": status["disk_free_limit_bytes"],
            "disk_health": status["disk_health"],
            "ledger": node_totals(broker),
            "disk_is_slow": cluster is not None and cluster.has_slow_disk(cluster.node_id),
            "is_demoted": cluster is not None and cluster.is_demoted(cluster.node_id),
            "bypassed_s": 0.0 if cluster is None else cluster.bypassed_s(),
            "replica_lag_s": 0.0 if cluster is None else cluster.replica_lag_s(),
            "sync_count": self._runner.node.sync_count,
            "sync_s": self._runner.node.sync_s,
            "plaintext_nodes": len(await plaintext_nodes(broker, self._admin.commands)),
            "remote_guest": await admits_remote_guest(broker),
            "files_open": files,
            "files_max": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            "under_maintenance": status["under_maintenance"],
            "data_dir": status["data_dir"],
            **objects,
            **{name: status[name] for name in TOTALS},
            **await self._reachability(),
            "logins": {name: list(counts) for name, counts in broker.churn.logins.items()},
            "churn": dict(zip(CHURN_COUNTERS, broker.churn.counters(), strict=True)),
            "series": _recent_series(broker.history, broker, samples, NODE_SERIES),
            "minutes": _per_minute_series(broker, minutes) if minutes else {},
        }

    def _sampled_minutes(self) -> int:
        return (
            int(self._runner.node.broker.context.minute) - self._first_sample // SAMPLES_PER_MINUTE
        )

    async def _reachability(self) -> Result:
        """Report whether ZooKeeper is unreachable, and how many nodes and queues are."""
        status = await self._admin.commands.run_locally("cluster_status", {})
        assert isinstance(status, dict), status
        members = status["members"]
        assert isinstance(members, list), members
        # A node's former disk counts only while a queue waits for it.
        needed = [each for each in members if each["leaderless"] or not each["replaced"]]
        return {
            "zookeeper_unreachable": not status["coordinator_answers"],
            "zookeeper": status["zookeeper"],
            "nodes_unreachable": len({each["name"] for each in needed if not each["running"]}),
            "queues_down": sum(member["leaderless"] for member in members),
        }

    async def queue_samples(self, vhost: str, name: str, samples: int = 0) -> Result:
        """Return the most recent samples of a queue's counters and message counts."""
        broker = self._runner.node.broker
        queue = find_queue(broker, vhost, name)
        samples = min(samples, sampled_intervals(queue))
        return _recent_series(queue.traffic.history, broker, samples)


def _recent_series(
    history: History, broker: Broker, count: int, known: dict[str, tuple[int, ...]] = SERIES
) -> Result:
    """Return the last `count` + 1 samples of each series, newest first.

    The extra sample allows `count` rates to be computed. `at_ms` is the time of the newest sample.
    """
    sample_number = int(broker.context.sample_number)
    found: Result = {"at_ms": sample_number * SAMPLE_INTERVAL_S * 1000}
    count = max(2, min(count + 1, SAMPLES_PER_HOUR))
    for name, indexes in known.items():
        found[name] = samples(history, sample_number, indexes, count)
    return found


def _per_minute_series(broker: Broker, count: int) -> Result:
    """Return the node's last `count` + 1 per-minute samples of each series, newest first."""
    minute = int(broker.context.minute)
    found: Result = {"at_ms": minute * 60_000}
    for name, indexes in SERIES.items():
        found[name] = samples(
            broker.context.minute_history, minute, indexes, min(count + 1, MINUTE_SAMPLES_MAX)
        )
    return found


async def _by_vhost(
    broker: Broker, names: list[str], describe: Callable[[VirtualHost], object]
) -> Result:
    """Describe those of the virtual hosts that exist, regularly yielding to the event loop."""
    found = filter(None, map(broker.vhosts.get, names))
    return dict(await collect((each.name, describe(each)) for each in found))


def _vhost_series(broker: Broker, samples: int, sampled: set[str], vhost: VirtualHost) -> object:
    """Return a virtual host's counters, with recent samples if it is in `sampled`."""
    return _recent_series(vhost.traffic.history, broker, samples if vhost.name in sampled else 0)


def _vhost_totals(broker: Broker, vhost: VirtualHost) -> Result:
    """Return a virtual host's numbers of blocked, delayed and dead-lettering messages."""
    totals = broker.context.census.totals([vhost])
    return {name: totals[name] for name in TOTALS}


def _count_objects(broker: Broker) -> Result:
    """Count the node's objects and messages. Exchange and queue counts are cluster-wide."""
    totals = broker.context.census.totals(list(broker.vhosts.values()))
    channels, publishers = count_channels(broker)
    return {
        "connections": broker.open_connections,
        "channels": channels,
        "publishers": publishers,
        "consumers": totals["consumers"],
        "exchanges": sum(len(vhost.exchanges) for vhost in broker.vhosts.values()),
        "queues": sum(len(vhost.queues) for vhost in broker.vhosts.values()),
        "queues_led": totals["queues"],
        "copies_behind": totals["copies_behind"],
        "messages_ready": totals["messages_ready"],
        "messages_unacknowledged": totals["messages_unacknowledged"],
    }


def _count_open_files() -> int:
    """Return the number of open file descriptors, or 0 if it is unavailable."""
    with suppress(OSError):
        # Linux 6.2 and later report the number as the size of this directory.
        if count := os.stat("/proc/self/fd").st_size:
            return count
    try:
        return len(os.listdir("/dev/fd"))
    except OSError:
        return 0
