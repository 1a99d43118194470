"""The cases, and their Celery application. As a program, this is a worker."""

import sys
import time
from typing import Any, Final, NamedTuple

from celery import Celery
from celery.exceptions import Reject
from kombu import Exchange, Queue

#: The time between the first publish and the moment at which all tasks are due.
LEAD_S: Final = 15


class Case(NamedTuple):
    """A queue's arguments, and the tasks that it gets."""

    arguments: dict[str, Any] | None = None
    options: dict[str, Any] | None = None
    action: str = "return"
    tasks: int = 1
    #: The cases of one worker compete for its processes.
    worker: str = "classic"
    #: The number of tasks without an `eta` that are sent as the others become due.
    late_tasks: int = 0


LIMIT: Final = {"x-max-length": 3}
TTL: Final = {"x-message-ttl": 1000}
QUORUM: Final = {"x-queue-type": "quorum"}
ONCE: Final = {"x-message-deduplication": True, "x-deduplication-header": ["id", "retries"]}
CASES: Final = {
    "plain": Case(),
    "failure": Case(action="fail"),
    "retry": Case(action="retry"),
    "requeue": Case({"x-delivery-limit": 1}, action="requeue"),
    "revoked": Case(),
    "expires_early": Case(options={"expires": 5}),
    "expires_late": Case(options={"expires": 600}),
    "time_limit": Case(options={"time_limit": 10}),
    "compressed": Case(options={"compression": "zlib"}),
    "transient": Case(options={"delivery_mode": 1}),
    "deduplication": Case(ONCE, action="retry"),
    "queue_expires": Case({"x-expires": 10_000}),
    "ttl_zero": Case({"x-message-ttl": 0}),
    "ttl_burst": Case(TTL, action="work", tasks=8),
    "ttl_requeue": Case(TTL, action="requeue"),
    "max_length": Case(LIMIT, tasks=8, late_tasks=2),
    "max_bytes": Case({"x-max-length-bytes": 300}, tasks=8),
    "reject_publish": Case(LIMIT | {"x-overflow": "reject-publish"}, tasks=8, late_tasks=2),
    "priority": Case({"x-max-priority": 9}, action="work", worker="priority", late_tasks=40),
    "delay_queues": Case(QUORUM, worker="quorum"),
    "delay_queues_retry": Case(QUORUM, action="retry", worker="quorum"),
}


def make_app(uri: str, results: str, worker: str) -> Any:
    """Return an application with the recommended settings, and the queues of one worker."""
    app = Celery(broker=uri, backend=f"file://{results}")
    app.conf.update(
        broker_transport_options={"confirm_publish": True},
        task_acks_late=True,
        task_publish_retry=False,
        worker_prefetch_multiplier=1,
        task_queues=[
            Queue(name, Exchange(name, "topic"), name, queue_arguments=case.arguments)
            for name, case in CASES.items()
            if case.worker == worker
        ],
    )

    @app.task(name="act", bind=True)
    def act(task: Any, action: str) -> float:
        started_at = time.time()
        if action == "fail":
            raise ValueError(action)
        if action == "retry" and not task.request.retries:
            raise task.retry(countdown=1)
        if action == "requeue" and not task.request.delivery_info["redelivered"]:
            raise Reject(requeue=True)
        time.sleep(0.5 if action == "work" else 0)
        return started_at

    return app


if __name__ == "__main__":
    options = ["--concurrency=2", "--without-mingle", "--without-gossip", "--loglevel=info"]
    make_app(*sys.argv[1:]).worker_main(["worker", *options, f"--hostname={sys.argv[3]}"])
