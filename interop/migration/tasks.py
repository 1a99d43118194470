"""A Celery application whose countdown tasks wait in the broker.

With quorum queues, Celery routes a delayed task through a chain of TTL queues that its routing key
selects. The task reaches its worker only if the migration preserves that key.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import celery
from kombu.transport import native_delayed_delivery as delays

#: Names the file to which the worker appends the number of each task.
DONE_VARIABLE: Final = "MIGRATION_CELERY_DONE"
#: Tasks are delayed by 16 to 19 s, so all of them first wait in the queue with a TTL of 16 s.
FIRST_DELAY_QUEUE: Final = delays.level_name(4)
_COUNTDOWNS_S: Final = (16, 17, 18, 19)

app = celery.Celery("migration")
app.conf.update(
    task_default_queue_type="quorum",
    task_default_exchange_type="topic",
    broker_transport_options={"confirm_publish": True},
    worker_enable_remote_control=False,
    # The solo pool would otherwise pause between batches of four tasks.
    worker_prefetch_multiplier=1000,
)


@app.task(ignore_result=True)
def record(number: int) -> None:
    with open(os.environ[DONE_VARIABLE], "a", encoding="ascii") as done:
        done.write(f"{number}\n")


def declare(uri: str) -> None:
    """Declare the queues as a worker would."""
    app.conf.broker_url = uri
    with app.connection() as connection:
        queue = app.amqp.queues[app.conf.task_default_queue]
        queue(connection.default_channel).declare()
        delays.declare_native_delayed_delivery_exchanges_and_queues(connection, "quorum")
        delays.bind_queue_to_native_delayed_delivery_exchange(connection, queue)


def send(uri: str, count: int) -> None:
    """Declare the queues, and send countdown tasks."""
    declare(uri)
    for number in range(count):
        record.apply_async([number], countdown=_COUNTDOWNS_S[number % len(_COUNTDOWNS_S)])
    app.close()


@contextmanager
def worker(uri: str, done: Path) -> Iterator[None]:
    """Run a worker that records its tasks in the file `done`."""
    done.touch()
    command = [
        sys.executable,
        "-W",
        "ignore",
        "-m",
        "celery",
        "-q",
        "-A",
        __name__,
        "-b",
        uri,
        "worker",
    ]
    command += ["--pool=solo", "--without-gossip", "--without-mingle", "--loglevel=error"]
    environment = {**os.environ, DONE_VARIABLE: str(done), "C_FORCE_ROOT": "1"}
    with subprocess.Popen(command, env=environment) as process:
        try:
            yield
        finally:
            # A task is acknowledged before it runs, so killing the worker could lose one.
            process.terminate()
