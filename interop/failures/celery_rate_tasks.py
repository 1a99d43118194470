"""A Celery application with late acknowledgements, whose queue has a delivery rate limit."""

import os
import time
from typing import Final

import celery
from kombu import Queue

from interop.failures.celery_tasks import BROKERS_VARIABLE, DONE_VARIABLE

QUEUE: Final = "limited"
RATE_PER_S: Final = 50
BURST: Final = 5
LIMIT: Final = {"x-delivery-rate": f"{RATE_PER_S}/s", "x-delivery-burst": BURST}
# With this prefetch and without a pool, workers are faster than the limit even on a busy machine.
PREFETCH: Final = 4

app = celery.Celery("rate", broker=os.environ.get(BROKERS_VARIABLE), set_as_current=False)
app.conf.update(
    broker_transport_options={"confirm_publish": True},
    task_acks_late=True,
    task_default_queue=QUEUE,
    task_queues=[Queue(QUEUE, routing_key=QUEUE, queue_arguments=LIMIT)],
    worker_concurrency=1,
    worker_pool="solo",
    worker_prefetch_multiplier=PREFETCH,
)


@app.task(ignore_result=True)
def note_time() -> None:
    """Record when this task ran, in microseconds of a clock that all processes share."""
    with open(os.environ[DONE_VARIABLE], "a", encoding="ascii") as done:
        done.write(f"{time.monotonic_ns() // 1000}\n")
