"""Runs one workload on a deployment, injects its fault, and collects its figures."""

import argparse
import asyncio
import os
import random
import secrets
import signal
import time
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass

from production.client import CONFIRM_SELECT, Client
from production.deployment import HOST, Deployment, Node

SLOW_SYNC_MS = (50, 300)
FREEZE_S = 2.0
# TCP's second retransmission comes this long after a lost packet.
LOSS_S = 0.6
HICCUP_MS = 40


@dataclass(frozen=True)
class Row:
    """A workload. `start` prepares it and spawns its clients."""

    title: str
    size: int
    start: Callable[[Run], Awaitable[None]]
    # The round trips that a confirm needs, or None if the row does not time confirms.
    round_trips: int | None
    fault: str = ""
    # The queues' leader, the publishers' node and the remaining node. Node a is the controller.
    roles: str = "abc"
    faulty_node: str = "c"
    # Further seconds between the onset of the fault and the measurement.
    settle_s: float = 0


class Run:
    """The clients, queues and samples of one row on one deployment."""

    def __init__(self, deployment: Deployment, row: Row, options: argparse.Namespace) -> None:
        self._deployment, self._row, self._options = deployment, row, options
        nodes = dict(zip("abc", deployment.nodes * 3, strict=False))
        self.leader, self.publishers_node, other = (nodes[name] for name in row.roles)
        self.consumers_node = self.publishers_node if row.fault else other
        self._faulty_node = nodes[row.faulty_node]
        self.scale = options.slow_motion
        self.latencies: list[float] = []
        self.missing_replies = 0
        self.is_over = False
        # Runs between the onset of the fault and the measurement.
        self.prelude: Callable[[], Awaitable[None]] | None = None
        self._clients: list[Client] = []
        self._queues: list[str] = []
        self._tasks: list[asyncio.Task] = []

    async def connect(self, node: Node, confirms: bool = False) -> Client:
        _, client = await asyncio.get_running_loop().create_connection(Client, HOST, node.port)
        self._clients.append(client)
        await client.log_in()
        if confirms:
            await client.call(CONFIRM_SELECT, b"\0")
        return client

    async def new_queue(self, kind: str) -> str:
        queue = f"cloud-{secrets.token_hex(4)}"
        await self._admin.declare(queue, kind)
        self._queues.append(queue)
        return queue

    def spawn(self, work: Coroutine) -> None:
        self._tasks.append(asyncio.create_task(work))

    def repeat(self, operation: Callable[[], Awaitable], pause_s: float, is_timed: bool) -> None:
        """Repeat an operation until the run is over, with random pauses of `pause_s` on average."""

        async def loop() -> None:
            while True:
                await asyncio.sleep(random.uniform(0, 2 * pause_s * self.scale))
                if self.is_over:
                    return
                started_at = time.monotonic()
                await operation()
                if is_timed:
                    self.latencies.append(time.monotonic() - started_at)

        self.spawn(loop())

    async def measure(self) -> dict[str, float]:
        self._set_sync_ms(0)
        self._admin = await self.connect(self.leader)
        try:
            # A node's first login hashes the password. Simultaneous first logins could time out.
            for node in self._deployment.nodes:
                await (await self.connect(node)).close()
            await self._row.start(self)
            self._set_sync_ms(self._options.sync_ms * self.scale)
            if self._row.fault == "stop":
                self._faulty_node.set_sync_ms(max(SLOW_SYNC_MS), max(SLOW_SYNC_MS))
            if self._row.fault == "slow":
                self._faulty_node.set_sync_ms(*SLOW_SYNC_MS)
            for node in self._deployment.nodes if self._row.fault == "noisy" else ():
                node.set_hiccup_ms(HICCUP_MS)
            await asyncio.sleep(self._options.warm_up + self._row.settle_s)
            if self.prelude is not None:
                await self.prelude()
            return await self._sample()
        finally:
            self._set_sync_ms(0)
            for task in self._tasks:
                task.cancel()
            for client in self._clients[1:]:
                client.drop()
            async with asyncio.timeout(self._options.timeout):
                for queue in self._queues:
                    await self._admin.delete(queue)
            self._admin.drop()

    def _set_sync_ms(self, duration: float) -> None:
        for node in self._deployment.nodes:
            node.set_sync_ms(duration, duration)

    async def _interrupt(self, send: Callable[[int], None], seconds: float) -> None:
        await asyncio.sleep(1)
        send(signal.SIGSTOP)
        try:
            await asyncio.sleep(seconds)
        finally:
            send(signal.SIGCONT)

    def _counters(self) -> list[float]:
        each = self._deployment
        times = [time.monotonic(), each.cpu_seconds(), time.process_time(), each.starved_seconds()]
        times += [0, 0] if each.register is None else each.register.counters()
        return times + [n for node in each.nodes for n in (node.sync_count(), node.written_bytes())]

    async def _sample(self) -> dict[str, float]:
        faulty, call_later = self._faulty_node, asyncio.get_running_loop().call_later
        if self._row.fault == "frozen":
            self.spawn(self._interrupt(faulty.signal_machine, FREEZE_S))
        elif self._row.fault == "loss":
            self.spawn(self._interrupt(faulty.signal_network, LOSS_S))
        elif self._row.fault == "turns-slow":
            call_later(1, faulty.set_sync_ms, *SLOW_SYNC_MS)
        elif self._row.fault == "dead":
            for each in filter(None, (faulty, faulty.zookeeper)):
                self._deployment.pids.remove(each.pid)
            call_later(1, faulty.signal_machine, signal.SIGKILL)
        elif self._row.fault == "stop":
            self._deployment.pids.remove(self.publishers_node.pid)
            call_later(1, os.kill, self.publishers_node.pid, signal.SIGTERM)
        self.latencies.clear()
        before = self._counters()
        await asyncio.sleep(self._options.seconds)
        changes = [new - old for old, new in zip(before, self._counters(), strict=True)]
        wall_s, cpu_s, client_s, starved_s, register_writes, bypassed_s, *disks = changes
        count, self.is_over = len(self.latencies), True
        # The operations that are still in progress may be the slowest.
        await asyncio.gather(*self._tasks)
        if not count:
            raise RuntimeError("no operation finished in time")
        ordered = sorted(each * 1000 / self.scale for each in self.latencies)
        seconds = wall_s / self.scale
        return {
            "per_second": count / seconds,
            "p50_ms": ordered[len(ordered) // 2],
            "p99_ms": ordered[len(ordered) * 99 // 100],
            "max_ms": ordered[-1],
            "cpu_us": cpu_s * 1e6 / count,
            "syncs_per_second": max(disks[::2]) / seconds,
            "syncs_per_operation": max(disks[::2]) / count,
            "mb_per_second": max(disks[1::2]) / seconds / 1e6,
            "bytes_per_operation": max(disks[1::2]) / count,
            "least_bytes_per_operation": min(disks[1::2]) / count,
            "register_writes_per_second": register_writes / seconds,
            "bypassed_percent": 100 * bypassed_s / wall_s,
            "missing_replies": self.missing_replies,
            "client_busy": client_s / wall_s,
            "starved": starved_s / (cpu_s + client_s),
        }
