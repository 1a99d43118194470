"""Scrapes the brokers as a monitoring system would, and samples their use of resources."""

import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Final

from interop.failures.record import Record
from interop.failures.soak.cluster import SecureMachines
from interop.failures.soak.growth import Usage

PERIOD_S: Final = 5.0
METRICS_PATHS: Final = ("/metrics", "/metrics/per-object")
API_PATHS: Final = ("overview", "attention", "queues", "connections", "consumers", "nodes")
MIB: Final = 1 << 20


@dataclass(frozen=True)
class Latency:
    """The times from publish to confirm in one sampling period."""

    at_s: float
    seconds: list[float]
    has_fault: bool


class Monitor:
    """A thread that samples the cluster, and one per broker that scrapes it."""

    def __init__(self, machines: SecureMachines, record: Record) -> None:
        self.usage: dict[str, list[Usage]] = {name: [] for name in machines.brokers}
        self.latencies: list[Latency] = []
        self.scrapes = dict.fromkeys(machines.brokers, 0)
        self._machines = machines
        self._record = record
        self._started_at = 0.0
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._keep_sampling, daemon=True)]
        for name in machines.brokers:
            scraper = threading.Thread(target=self._keep_scraping, args=[name], daemon=True)
            self._threads.append(scraper)

    def start(self) -> None:
        self._started_at = time.monotonic()
        self._record.latencies = []
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._is_over.set()
        if self._threads[0].is_alive():
            self._threads[0].join()

    def elapsed_s(self) -> float:
        return time.monotonic() - self._started_at

    def _keep_scraping(self, name: str) -> None:
        while not self._is_over.wait(PERIOD_S):
            # A fault can make any request fail. The run checks that most succeed.
            with suppress(OSError, HTTPException):
                for path in METRICS_PATHS:
                    self._machines.scrape(name, path)
                for path in API_PATHS:
                    self._machines.request(name, "GET", path)
                self.scrapes[name] += 1

    def _keep_sampling(self) -> None:
        had_fault = False
        while not self._is_over.wait(PERIOD_S):
            seconds, self._record.latencies = self._record.latencies, []
            has_fault = bool(self._record.fault)
            self.latencies.append(Latency(self.elapsed_s(), seconds, has_fault or had_fault))
            had_fault = has_fault
            for name in self._machines.brokers:
                # The process may be dead, and a file may be deleted while it is being counted.
                with suppress(OSError, StopIteration):
                    self.usage[name].append(self._usage_of(name))

    def _usage_of(self, name: str) -> Usage:
        pid = self._machines.brokers[name].pid
        process = Path(f"/proc/{pid}")
        status = (process / "status").read_text().splitlines()
        # VmRSS includes the pages of program files, which the kernel may reclaim at any time.
        anonymous_kib = next(int(line.split()[1]) for line in status if line.startswith("RssAnon"))
        files = (self._machines.data(name) / "broker").rglob("*")
        return Usage(
            at_s=self.elapsed_s(),
            pid=pid,
            memory_mib=anonymous_kib / 1024,
            descriptors=len(list((process / "fd").iterdir())),
            disk_mib=sum(file.stat().st_blocks for file in files) * 512 / MIB,
        )
