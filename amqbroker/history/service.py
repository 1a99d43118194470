"""The tasks that record a node's charts and events, write them and copy them to other nodes."""

import logging
from collections.abc import Awaitable, Callable
from typing import Final, final

import anyio

from amqbroker import __version__
from amqbroker.core.events.audit import Event, node_event
from amqbroker.history.blocks import Block, source_of
from amqbroker.history.copies import Copies, RunCommand
from amqbroker.history.event_log import EventLog, blocks_of
from amqbroker.history.recorder import ChartRecorder
from amqbroker.history.rows import RowBuffer
from amqbroker.history.store import QUEUES, TOTALS, HistoryStore
from amqbroker.runtime.throttles import TokenBucket
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect
from amqbroker.store.io.files import DataDirectory

INTERVAL_S: Final = 60
# Readings are taken this long after each full minute, when that minute's sample is complete.
READING_DELAY_S: Final = 1.0
# A longer time between two readings is a gap: the process was frozen, or the clock has jumped.
GAP_S: Final = 3 * INTERVAL_S
# The share of their budget that the rows of queues may use over the retention period, and at once.
SUSTAINED_SHARE: Final = 0.75
BURST_SHARE: Final = 0.0625
# The pause after each write, during which events accumulate.
PAUSE_S: Final = 0.25
# The time for which a stopping node tries to write its history, and then to copy it.
LAST_WRITE_S: Final = 3.0
LAST_COPY_S: Final = 0.5

logger = logging.getLogger("amqbroker")


@final
class HistoryService:
    """The history of one running node. `charts` is None while no charts are recorded."""

    def __init__(self, runner: Runner, run_command: RunCommand, directory: DataDirectory) -> None:
        self._runner = runner
        self._broker = broker = runner.node.broker
        node_id = "" if broker.cluster is None else broker.cluster.node_id
        self.source = source_of(node_id)
        self.store = HistoryStore(broker, directory.path)
        self.events = EventLog(broker)
        self.charts: ChartRecorder | None = None
        self._copies = Copies(broker, run_command, node_id)
        self._copy_targets: list[str] = []
        self._read_at_s = 0
        self._row_allowance = TokenBucket(float("inf"), 0.0)
        self._chart_lock = anyio.Lock()
        self._event_lock = anyio.Lock()
        broker.events.recorder = self.events.add
        runner.on_log_line = self.events.add_log_line
        details: dict[str, object] = {"version": __version__}
        recovered = directory.recovered
        if recovered.files and not (recovered.clean or recovered.has_outdated_stop):
            details["after_crash"] = True
        self.events.add(node_event("node_started", details))

    def now_s(self) -> int:
        """Bring the node's clock up to date, and return the wall-clock time."""
        return self._runner.administer(lambda _: self.store.now_s())

    async def run(self) -> None:
        """Write and copy the history until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(_repeat, self._wait_for_events, self._write_events)
            tasks.start_soon(_repeat, self._wait_for_minute, self.record_charts)
            tasks.start_soon(_repeat, self._copies.wait, self._copies.send)

    def note_sample(self) -> None:
        """Take note of a completed sampling pass. The first one starts the charts."""
        if self.charts is None and self.store.limits(QUEUES).bytes_max:
            self._read_at_s = self.now_s()
            self.charts = ChartRecorder(self._broker, self.source, self._read_at_s)
        if self.charts is not None:
            self.charts.note_sample()

    async def close(self) -> None:
        """Record the stop, and write what is still in memory."""
        self.events.summarize(is_final=True)
        self.add_command_event(node_event("node_stopped", {}))
        with anyio.move_on_after(LAST_WRITE_S):
            await _logging_bugs(self._write_events)
            await _logging_bugs(lambda: self.record_charts(is_final=True))
        with anyio.move_on_after(LAST_COPY_S):
            await _logging_bugs(self._copies.send)

    def add_command_event(self, event: Event) -> None:
        self._runner.administer(lambda _: self.events.add(event))

    # Events.

    async def _wait_for_events(self) -> None:
        with anyio.move_on_after(INTERVAL_S):
            await self.events.has_news.wait()

    async def _write_events(self) -> None:
        async with self._event_lock:
            self.events.summarize()
            if self.events.has_news.is_set():
                self.events.has_news = anyio.Event()
            # A reload is an event, so this is also how the files learn of new keys and limits.
            await self.store.maintain()
            for log, pending in self.events.pending.items():
                lines = list(pending)
                blocks = list(blocks_of(self.source, lines))
                is_off = not self.store.limits(log).bytes_max
                if blocks and (is_off or await self.store.append(log, blocks)):
                    self._copies.add(log, blocks)
                    for _ in lines:
                        pending.popleft()

    # Charts.

    async def _wait_for_minute(self) -> None:
        await anyio.sleep(INTERVAL_S - self.store.now_s() % INTERVAL_S + READING_DELAY_S)

    async def record_charts(self, *, is_final: bool = False) -> None:
        """Take a reading, and write the intervals that are due."""
        charts = self.charts
        if charts is None:
            return
        async with self._chart_lock:
            now_s = self.now_s()
            end_s = now_s + 1 if is_final else now_s - now_s % INTERVAL_S
            buffers = {TOTALS: charts.totals, QUEUES: charts.queues}
            if not 0 <= now_s - self._read_at_s <= GAP_S:
                for log, buffer in buffers.items():
                    await self._write_rows(log, buffer, self._read_at_s)
                    buffer.start_s = end_s - 1
                    buffer.request_keyframe()
            self._read_at_s = now_s
            await collect(charts.read(now_s))
            if (targets := self._copies.targets()) != self._copy_targets:
                self._copy_targets = targets
                charts.totals.request_keyframe()
                charts.queues.request_keyframe()
            await self._write_rows(TOTALS, charts.totals, end_s)
            if self._may_write_queues(now_s) or is_final:
                self._row_allowance.tokens -= await self._write_rows(QUEUES, charts.queues, end_s)

    def unwritten_rows(self, keys: list[bytes], *, is_total: bool) -> Block | None:
        """Return the rows of these keys that were read, but wait for a longer interval."""
        if self.charts is None:
            return None
        buffer = self.charts.totals if is_total else self.charts.queues
        end_s = self._read_at_s - self._read_at_s % INTERVAL_S
        is_pending = end_s > buffer.start_s and not self._chart_lock.locked()
        return buffer.preview(keys, end_s) if is_pending else None

    def _may_write_queues(self, now_s: int) -> bool:
        """Return whether the budget lasts for the retention period if the rows are written now.

        Otherwise the interval grows, so many busy queues cost resolution instead of days.
        """
        limits = self.store.limits(QUEUES)
        # This node also stores as many copies as it sends.
        share = limits.bytes_max / (1 + len(self._copy_targets))
        self._row_allowance.burst = share * BURST_SHARE
        self._row_allowance.per_s = share * SUSTAINED_SHARE / limits.age_s_max
        self._row_allowance.refill(now_s)
        return self._row_allowance.tokens >= 0

    async def _write_rows(self, log: str, buffer: RowBuffer, end_s: int) -> int:
        """End a buffer's interval and write it. Return the number of bytes written."""
        if end_s <= buffer.start_s:
            return 0
        blocks = await collect(buffer.take(end_s))
        size = await self.store.append(log, blocks)
        if not size:
            buffer.request_keyframe()
        self._copies.add(log, blocks)
        return size


async def _repeat(wait: Callable[[], Awaitable[None]], work: Callable[[], Awaitable[None]]) -> None:
    while True:
        await wait()
        await _logging_bugs(work)
        await anyio.sleep(PAUSE_S)


async def _logging_bugs(work: Callable[[], Awaitable[None]]) -> None:
    try:
        await work()
    except Exception:  # A bug in the history must not stop the broker.
        logger.exception("an internal error lost some history: please report this as a bug")
