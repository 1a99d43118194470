"""The Celery application. Its tasks fail while the file that `BAD_RELEASE` names exists."""

import os
import signal
import time
from pathlib import Path

from celery import Celery
from celery.exceptions import Reject
from kombu import Exchange, Queue

BACKOFF = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 2000}
LIMIT = {"x-delivery-limit": 2}
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
ARGUMENTS = {
    "dropped": LIMIT,
    "dead_lettered": LIMIT | DEAD_LETTERS,
    "retried_forever": BACKOFF | {"x-delayed-retry-min": 30_000},
    "requeued_forever": {},
    "poisoned": {},
    "hung_after_eta": {},
    "hung_behind_countdowns": {},
    "plain": {},
    "scheduled": {"x-schedule-header": "eta"},
    "grouped": {"x-group-header": "customer"},
    "flaky": BACKOFF | LIMIT | DEAD_LETTERS,
}


def application(url: str | None = None) -> Celery:
    """Return an application with the settings that the Celery guide recommends."""
    made = Celery("alerts", broker=url, set_as_current=False)
    made.conf.update(
        broker_transport_options={"confirm_publish": True},
        broker_connection_timeout=60,
        task_acks_late=True,
        task_reject_on_worker_lost=True,
        worker_prefetch_multiplier=1,
        task_queues=[
            Queue(name, Exchange(name), name, queue_arguments=arguments)
            for name, arguments in ARGUMENTS.items()
        ],
    )
    return made


app = application()


@app.task(name="work")
def work(fault: str = "", seconds: float = 0.1) -> None:
    bad_release = Path(os.environ["BAD_RELEASE"])
    time.sleep(seconds)  # The task's work.
    if fault == "invalid" or (fault == "reject" and bad_release.exists()):
        raise Reject("failed", requeue=True)
    if fault == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    while fault == "hang" and bad_release.exists():
        time.sleep(1)  # A call without a timeout.
