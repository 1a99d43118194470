"""Check that Celery workers serve backlogged queues evenly when three nodes lead them.

Two workers on different nodes consume three queues, with default and with recommended settings.
Each worker must take a third of its tasks from each queue. Then one worker stays busy, and the
other must get every task that the busy worker has not reserved.
"""

import os
import sys
import warnings
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final

from interop import checklist, cluster
from interop.celery_app.spread import declare_on
from interop.celery_page.checks import BASE, PAGE
from interop.celery_page.project import URL, Project, files_of
from tests.support.polling import FailedError, wait_until
from tests.support.process import BrokerProcess

BACKLOG: Final = 200
POOL_SIZE: Final = 2
SAMPLE: Final = 150
TOLERANCE: Final = 0.1
#: The index of each worker's node.
WORKERS: Final = {"busy": 0, "free": 2}
TASK: Final = """
import time
from pathlib import Path

import shop

@app.task(bind=True, ignore_result=True)
def work(self, queue):
    worker = self.request.hostname.partition("@")[0]
    Path(f"{worker}.started").touch()
    while Path("calls").read_text().count(worker) >= int(Path(worker).read_text() or 0):
        time.sleep(0.02)
    time.sleep(0.02)
    shop.run(f"{worker}:{queue}")
"""


def _allow(project: Project, worker: str, count: int) -> None:
    """Make a worker's tasks block once it has finished `count` of them."""
    (project.directory / worker).write_text(str(count))


def _start_workers(project: Project, nodes: list[BrokerProcess], queues: list[str]) -> None:
    for worker, node in WORKERS.items():
        _allow(project, worker, 0)
        project.celery(
            *("-A", "tasks", "--broker", nodes[node].uri, "worker", f"--hostname={worker}@shares"),
            *(f"--concurrency={POOL_SIZE}", f"--queues={','.join(queues)}"),
        )
    project.expect(lambda: len(list(project.directory.glob("*.started"))), len(WORKERS))


def _shares(project: Project, queues: list[str], skipped: int) -> list[list[int]]:
    """Let both workers run, and return how many tasks each took from each queue."""
    end = skipped + SAMPLE
    for worker in WORKERS:
        _allow(project, worker, end)
    project.expect(lambda: all(len(project.calls(worker)) >= end for worker in WORKERS), True)
    return [
        [project.calls(worker)[skipped:end].count(f"{worker}:{queue}") for queue in queues]
        for worker in WORKERS
    ]


def check(nodes: list[BrokerProcess], settings: str) -> None:
    """Run the workers with `default` or `recommended` settings, and print the figures."""
    files = files_of(PAGE, BASE)
    files["tasks.py"] += TASK
    if settings == "default":
        files["celeryconfig.py"] = f'broker_url = "{URL}"\n'
    queues = [f"{settings}-{name}" for name in cluster.NAMES]
    total = BACKLOG * len(queues)
    with ExitStack() as stack:
        project = Project(stack, files, {URL: nodes[1].uri})
        tasks = project.load()
        declare_on(tasks.app, nodes, {queue: node for node, queue in enumerate(queues)})
        for queue in queues * BACKLOG:
            tasks.work.apply_async([queue], queue=queue)
        # With early acks, the running tasks do not count towards the prefetch limit.
        conf = tasks.app.conf
        reserved = POOL_SIZE * (conf.worker_prefetch_multiplier + (not conf.task_acks_late))
        _start_workers(project, nodes, queues)
        # A worker's first queue fills the prefetch window before the others have a consumer.
        shares = _shares(project, queues, skipped=reserved)
        _allow(project, "free", total)
        with suppress(FailedError):
            wait_until(lambda: len(project.calls("")) >= total - reserved, "the queues are empty")
        waiting = total - reserved - len(project.calls(""))
        print(f"{settings}: shares {shares}; {waiting} unreserved tasks wait beside an idle worker")
        fair = SAMPLE / len(queues)
        assert all(abs(n - fair) <= TOLERANCE * fair for row in shares for n in row), shares
        assert waiting <= 0, f"{waiting} tasks wait while a worker is idle"
        _allow(project, "busy", total)
        project.expect(lambda: len(project.calls("")), total)


def main() -> int:
    """Run the checks and return the exit code."""
    warnings.filterwarnings("ignore", "Task name .* is already registered")
    with cluster.three_nodes() as nodes:
        checks = {name: partial(check, nodes, name) for name in ("default", "recommended")}
        return 0 if checklist.run(checks, check_s=None, total_s=300) else 1


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    os._exit(code)  # Celery's finalizers would try to reconnect to the stopped brokers.
