"""Runs applications.py, and accounts for its messages from the clients' own records."""

import shutil
import subprocess
import sys
import time
from itertools import pairwise
from pathlib import Path
from typing import Final

from tests.support.polling import wait_until

LIBRARIES: Final = ("pika", "aio_pika", "celery")
WAIT_S: Final = 120


class Load:
    def __init__(self, cluster: str) -> None:
        self._folder = Path(shutil.copytree(f"{cluster}/clients", f"{cluster}-load"))
        shutil.copy(Path(__file__).with_name("applications.py"), self._folder)
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, *names: str) -> None:
        for name in names:
            with (self._folder / f"{name}.log").open("a") as log:
                command = [sys.executable, "applications.py", name]
                self._processes[name] = subprocess.Popen(
                    command, cwd=self._folder, stdout=log, stderr=log
                )

    def stop(self, role: str) -> None:
        for name, process in self._processes.items():
            if name.endswith(role):
                process.terminate()

    def trust(self, authorities: str) -> None:
        """Replace the CA file. Only aio-pika does not read it again for each connection."""
        shutil.copy(authorities, self._folder)
        for name in [each for each in self._processes if each.startswith("aio_pika")]:
            self._processes[name].terminate()
            self._processes[name].wait()
            self.start(name)

    def records(self, file: str) -> dict[int, float]:
        """Return the time at which each message was first recorded."""
        path = self._folder / file
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return {int(number): float(at) for number, at in map(str.split, reversed(lines))}

    def pauses_since(self, start: float) -> dict[str, float]:
        """Wait for new messages, and return each library's longest time without one."""
        now = time.monotonic()
        return {
            library: self._pause(library, start, now)
            for library in LIBRARIES
            if f"{library}_consumer" in self._processes
        }

    def _pause(self, library: str, start: float, now: float) -> float:
        def has_resumed() -> bool:
            confirmed = self.records(f"{library}.confirmed")
            received = self.records(f"{library}.received")
            return sum(confirmed.get(number, 0) > now for number in received) >= 5

        wait_until(has_resumed, f"{library} delivers new messages", WAIT_S, 0.5)
        times = sorted(at for at in self.records(f"{library}.received").values() if at > start)
        return round(max(later - earlier for earlier, later in pairwise([start, *times])), 1)

    def account(self, library: str) -> None:
        confirmed = self.records(f"{library}.confirmed").keys()
        wait_until(
            lambda: confirmed <= self.records(f"{library}.received").keys(),
            f"{library} has received every confirmed message",
            WAIT_S,
        )
        print(f"  {library}: all {len(confirmed)} confirmed messages arrived")
