"""A Celery project with the recommended settings. Run as a program, it is the worker."""

import sys
import time
from pathlib import Path

from celery import Celery

from interop.previous_release.deployment import FIRST
from tests.support.program import Program

QUEUE = "celery"
SCHEDULING = {"schedule-header": "eta"}


def create_app(urls):
    app = Celery("project", broker=urls, set_as_current=False)
    app.conf.update(
        broker_transport_options={"confirm_publish": True},
        broker_connection_timeout=60,
        task_acks_late=True,
        task_reject_on_worker_lost=True,
        worker_prefetch_multiplier=1,
    )
    return app


class Project:
    """The sender of tasks, and its worker."""

    def __init__(self, tenant):
        self._tenant = tenant
        urls = ";".join(tenant.uri(node) for node in range(len(tenant.deployment.nodes)))
        self._app = tenant.resources.enter_context(create_app(urls))
        log = tenant.directory / f"{tenant.name}.log"
        self._worker = Program([sys.executable, "-m", __name__, urls], log_file=log)
        self._busy_file = log.with_suffix(".busy")
        tenant.resources.callback(self._stop_worker)
        tenant.set_policy(SCHEDULING)

    def send(self, name, count=1, **options):
        """Send tasks, and return their ids."""
        ids = [f"{name}-{number}" for number in range(count)]
        for each in ids:
            self._app.send_task("work", [str(self._busy_file)], task_id=each, **options)
        return ids

    def started(self):
        """Return the ids of the tasks that the worker has started."""
        return [line.split()[1] for line in self._worker.lines if line.startswith("started ")]

    def not_started(self, ids):
        started = self.started()
        return [each for each in ids if each not in started]

    def start_worker(self, *, busy=False):
        """Start a worker. A busy one stays in its first task until `finish_task`."""
        if busy:
            self._busy_file.touch()
        self.send("first")
        self._worker.start()
        self._tenant.require(self.started, "the worker has started a task")

    def finish_task(self):
        self._busy_file.unlink()

    def _stop_worker(self):
        self._worker.kill()
        self.check_connection()

    def check_connection(self):
        """Record an interruption of the worker, unless a fault so far explains it."""
        is_lost = self._worker.find_log("Connection to broker lost")
        is_explained = self._tenant.deployment.was_disturbed(FIRST, self._worker.started_at)
        if is_lost and not is_explained:
            self._tenant.interruptions.add("the worker lost its connection")


def work(task, busy_file):
    print("started", task.request.id, file=sys.__stdout__, flush=True)
    while Path(busy_file).exists():
        time.sleep(0.1)


if __name__ == "__main__":
    worker = create_app(sys.argv[1])
    worker.task(work, name="work", bind=True)
    worker.worker_main(["--quiet", "worker", "--pool=solo", "--concurrency=1", "--without-mingle"])
