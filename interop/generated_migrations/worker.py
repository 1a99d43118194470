"""A Celery worker with default settings, including remote control and gossip, and with events.

Its arguments are the broker's URI and the queue type. It prints the number of each task.
"""

import os
import sys

import celery
from celery.signals import worker_ready

app = celery.Celery()


@app.task(name="record")
def record(number: int) -> None:
    os.write(1, f"task {number}\n".encode())


@worker_ready.connect
def announce(**_: object) -> None:
    os.write(1, b"ready\n")


if __name__ == "__main__":
    app.conf.broker_url, app.conf.task_default_queue_type = sys.argv[1:]
    # The solo pool would otherwise pause between batches of four tasks.
    options = ["--pool=solo", "--prefetch-multiplier=1000", "--task-events"]
    app.worker_main(["-q", "worker", *options, f"--hostname={os.getpid()}@localhost"])
