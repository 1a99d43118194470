"""Test the failover of a default Celery worker: python -m interop.failures.celery_worker

Starts a three-node cluster and a worker connected to the controller. Each node is killed in turn,
starting with the controller. The worker must resume processing tasks within 5 seconds.
"""

import os
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from amqp.exceptions import AMQPError
from kombu.exceptions import OperationalError

from amqbroker.console.client import ControlClient
from interop import checklist
from interop.cluster import three_nodes
from interop.failures.celery_tasks import BROKERS_VARIABLE, DONE_VARIABLE, app, note
from tests.support.polling import wait_until
from tests.support.process import BrokerProcess

# How long a worker may wait when its broker dies.
PAUSE_S: Final = 5.0
PERIOD_S: Final = 0.05
TASKS: Final = "interop.failures.celery_tasks"
_START_S: Final = 40.0
_STOP_S: Final = 10.0
_ASK_S: Final = 5.0


class Worker:
    """A worker process, and what it has done."""

    def __init__(self, name: str, urls: list[str], folder: Path, module: str = TASKS) -> None:
        """Start a worker for the application in `module`. It begins with the first broker."""
        self._done = folder / f"{name}.done"
        self._done.touch()
        variables = {BROKERS_VARIABLE: ";".join(urls), DONE_VARIABLE: str(self._done)}
        words = [sys.executable, "-m", "celery", "-A", module, "worker"]
        self.log = folder / f"{name}.log"
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*words, "--hostname", f"{name}@failures"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=os.environ | variables,
            )

    def size(self) -> int:
        """Grows with every task that is done."""
        return self._done.stat().st_size

    def done(self) -> set[int]:
        """Return the numbers of the tasks that are done."""
        return set(self.runs())

    def runs(self) -> list[int]:
        """Return the task's number for each time that one has run."""
        return list(map(int, self._done.read_text().split("\n")[:-1]))

    def newest(self) -> int:
        """The highest number of a task that is done."""
        return max(self.done(), default=0)

    def stop(self) -> None:
        """End it."""
        self._process.terminate()
        try:
            self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


class Sender:
    """A program that sends tasks without end."""

    def __init__(
        self,
        urls: list[str],
        *,
        confirm: bool = False,
        rate_factor: float = 1.0,
        countdowns_s: tuple[float | None, ...] = (None,),
    ) -> None:
        """Start sending. The tasks get the countdowns in turn."""
        self._period_s = PERIOD_S / rate_factor
        self._countdowns_s = cycle(countdowns_s)
        app.conf.broker_url = ";".join(urls)
        app.conf.broker_transport_options = {"confirm_publish": confirm}
        # The numbers of the tasks that Celery sent without an error.
        self.sent: list[int] = []
        # Of the task that was sent last.
        self.number = 0
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._send, daemon=True)
        self._thread.start()

    def _send(self) -> None:
        while not self._is_over.wait(self._period_s):
            self.number += 1
            try:
                note.apply_async([self.number], countdown=next(self._countdowns_s))
            except OSError, OperationalError, AMQPError:
                # It was tried several times already; the next one may find a broker.
                continue
            self.sent.append(self.number)

    def stop(self) -> None:
        """No more tasks."""
        self._is_over.set()
        self._thread.join(_STOP_S)


class Check:
    """A worker and three brokers, each of which is killed once."""

    def __init__(self, brokers: list[BrokerProcess], worker: Worker, sender: Sender) -> None:
        self._brokers = brokers
        self._worker = worker
        self._sender = sender

    def worker_ready(self) -> None:
        """It does tasks."""
        self._wait(_START_S)

    def controller_killed(self) -> None:
        """The worker is connected to it."""
        self._kill(0)

    def second_killed(self) -> None:
        """Another one is the controller by now."""
        self._kill(1)

    def third_killed(self) -> None:
        """The last one."""
        self._kill(2)

    def _kill(self, number: int) -> None:
        broker = self._brokers[number]
        broker.kill()
        try:
            self._wait(PAUSE_S)
        finally:
            broker.start_serving()
        wait_until(lambda: all(map(is_whole, self._brokers)), "the cluster has recovered", _START_S)

    def _wait(self, limit_s: float) -> None:
        """Until a task is done that was sent after this moment: workers have others already."""
        number, since = self._sender.number, time.monotonic()
        while self._worker.newest() <= number:
            waited = time.monotonic() - since
            assert waited < limit_s, f"the worker has done nothing for {waited:.1f} s"
            time.sleep(PERIOD_S)


def is_whole(broker: BrokerProcess) -> bool:
    """Whether this node knows two others that run, and all queues that last are on all three."""
    queues: list[list[Any]] = []
    with ControlClient(broker.data_dir, _ASK_S) as client:
        status = client.ask("cluster_status", {}, queues.extend)["result"]
        client.ask("list_queues", {"columns": ["durable", "in_sync"]}, queues.extend)
    members = [each for each in status["members"] if each["running"]]
    return len(members) == 3 and all(len(in_sync) == 3 for durable, in_sync in queues if durable)


def main() -> int:
    """The exit code."""
    with TemporaryDirectory() as folder, three_nodes() as three, ExitStack() as stack:
        urls = [broker.uri for broker in three]
        worker = Worker("worker", urls, Path(folder))
        stack.callback(worker.stop)
        sender = Sender(urls[::-1])
        stack.callback(sender.stop)
        check = Check(three, worker, sender)
        names = ("worker_ready", "controller_killed", "second_killed", "third_killed")
        is_right = checklist.run(
            {name: getattr(check, name) for name in names}, check_s=None, total_s=150
        )
        if not is_right:
            print(worker.log.read_text(errors="replace")[-6000:])
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
