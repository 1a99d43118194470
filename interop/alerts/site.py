"""A broker or a cluster, with its own Prometheus and its Celery workers."""

import json
import os
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final
from urllib.parse import quote

from kombu import Queue

from interop.alerts.tasks import application
from tests.support.auth.certificates import Authority
from tests.support.polling import FailedError, wait_until
from tests.support.ports import free_port
from tests.support.process import BrokerProcess
from tests.support.program import Program

ROOT: Final = Path(__file__).parents[2]
TICK_S: Final = 5
START_S: Final = 120.0

# An alert's name, and its queue or "".
Alert = tuple[str, str]


class Site:
    """In a cluster, the first node leads the queues, and the workers use the last."""

    def __init__(self, folder: Path, stack: ExitStack, zookeeper: str) -> None:
        folder.mkdir()
        self._folder, self._stack = folder, stack
        self.bad_release = folder / "bad-release"
        self.tls = Authority(folder).tls()
        targets = [f"127.0.0.1:{free_port()}" for _ in range(3 if zookeeper else 1)]
        self.nodes = [
            self._start_node(*each, zookeeper) for each in zip("abc", targets, strict=False)
        ]
        self._prometheus = f"127.0.0.1:{free_port()}"
        self._start_prometheus(targets)
        wait_until(
            lambda: len(self._query("up == 1")) == len(targets), "all are scraped", START_S, 1
        )
        self.app = application(self.nodes[0].uri)
        stack.callback(self.app.close)
        self.declare([Queue("failed"), *self.app.conf.task_queues])

    def declare(self, queues: list[Queue]) -> None:
        """Declare queues. On a busy machine, a change of the controller may interrupt that."""
        with self.app.connection_for_write() as connection:
            for queue in queues:
                bound = queue(connection.default_channel)
                connection.ensure(bound, bound.declare, max_retries=10)()

    def use_zookeeper(self, hosts: str) -> None:
        """Reload all nodes with these servers."""
        for name, node in zip("abc", self.nodes, strict=True):
            file = self._folder / f"{name}.yaml"
            settings = json.loads(file.read_text())
            settings["cluster"]["zookeeper"]["hosts"] = hosts.split(",")
            file.write_text(json.dumps(settings))
            node.control("reload")

    def _start_node(self, name: str, metrics: str, zookeeper: str) -> BrokerProcess:
        settings: dict[str, object] = {
            "listeners": [f"127.0.0.1:{free_port()}"],
            "management": {"listeners": [], "metrics_listeners": [metrics]},
            "tls_listeners": ["127.0.0.1:0"],
            "tls": self.tls,
        }
        if zookeeper:
            settings["cluster"] = {
                "name": self._folder.name,
                "node": name,
                "bind": "127.0.0.1:0",
                "secret": "known to the nodes of this run",
                "zookeeper": {"hosts": zookeeper.split(",")},
            }
        file, data = self._folder / f"{name}.yaml", self._folder / name
        file.write_text(json.dumps(settings))
        command = [
            sys.executable,
            "-m",
            "amqbroker",
            "serve",
            f"--config={file}",
            f"--data-dir={data}",
        ]
        return self._stack.enter_context(BrokerProcess(command, data, cwd=ROOT))

    def _start_prometheus(self, targets: list[str]) -> None:
        settings = {
            "global": {"scrape_interval": "15s", "evaluation_interval": "15s"},
            "rule_files": [str(ROOT / "config" / "alerts.yaml")],
            "scrape_configs": [{"job_name": "amqbroker", "static_configs": [{"targets": targets}]}],
        }
        file = self._folder / "prometheus.yaml"
        file.write_text(json.dumps(settings))
        self._run(
            "Server is ready",
            *("prometheus", f"--config.file={file}", f"--web.listen-address={self._prometheus}"),
            f"--storage.tsdb.path={self._folder / 'prometheus'}",
        )

    def _run(self, ready: str, *command: str) -> Program:
        environment = {**os.environ, "BAD_RELEASE": str(self.bad_release)}
        program = Program(command, cwd=ROOT, environment=environment)
        program.start()
        self._stack.callback(program.close)
        # A worker cannot stop while a task hangs.
        self._stack.callback(self.bad_release.unlink, missing_ok=True)
        if not program.await_log(ready, timeout_s=START_S):
            raise FailedError(f"{command} did not start:\n{program.log_tail()}")
        return program

    def start_worker(self, processes: int, *queues: str) -> Program:
        return self._run(
            r" ready\.",
            *(
                sys.executable,
                "-m",
                "celery",
                "-A",
                "interop.alerts.tasks",
                "-b",
                self.nodes[-1].uri,
            ),
            *("worker", "-l", "info", "-c", str(processes), "-Q", ",".join(queues)),
            *("-n", f"{queues[0]}-{time.monotonic_ns()}@localhost"),
        )

    def send(self, queue: str, fault: str = "", seconds: float = 0.1, **options: object) -> None:
        self.app.send_task("work", [fault, seconds], queue=queue, **options)

    def alerts(self, state: str = "firing") -> list[Alert]:
        found = self._query(f'ALERTS{{alertstate="{state}"}}')
        return sorted((labels["alertname"], labels.get("queue", "")) for labels in found)

    def _query(self, expression: str) -> list[dict[str, str]]:
        url = f"http://{self._prometheus}/api/v1/query?query={quote(expression)}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return [each["metric"] for each in json.load(response)["data"]["result"]]

    def report(self, text: str) -> None:
        print(f"{self._folder.name:<8} {text}", flush=True)


def ticks(seconds: float) -> Iterator[float]:
    """Yield the elapsed time every TICK_S, until `seconds` have passed."""
    started = time.monotonic()
    while (elapsed := time.monotonic() - started) < seconds:
        yield elapsed
        time.sleep(TICK_S)  # The rules are defined in real time.
