"""Send Celery tasks to a worker process, and receive their results through the broker.

python examples/celery_task.py        (needs: amqbroker, celery)

To run only the worker against an existing broker, from this directory:
AMQP_URL=amqp://guest:guest@127.0.0.1:5672// celery -A celery_task worker
"""

import os
import subprocess
import sys
from pathlib import Path

from celery import Celery

from amqbroker.testing import broker

app = Celery("demo", broker=os.environ.get("AMQP_URL"), backend="rpc://")
app.conf.broker_connection_retry_on_startup = True
app.conf.broker_transport_options = {"confirm_publish": True}


@app.task(name="add")
def add(x: int, y: int) -> int:
    return x + y


def main() -> None:
    """Start a worker, then call the task directly, with a countdown and in a chain."""
    with broker() as amqp:
        app.conf.broker_url = amqp.url
        worker = subprocess.Popen(
            [
                *(sys.executable, "-m", "celery", "-A", "celery_task", "worker"),
                *("--concurrency", "2", "--loglevel", "WARNING"),
            ],
            cwd=Path(__file__).parent,
            env={**os.environ, "AMQP_URL": amqp.url},
        )
        try:
            total = add.delay(2, 3).get(timeout=30)
            print(f"2 + 3 = {total}")
            later = add.apply_async((20, 22), countdown=1).get(timeout=30)
            print(f"20 + 22, a second later = {later}")
            chained = (add.s(1, 1) | add.s(1)).apply_async().get(timeout=30)
            print(f"(1 + 1) + 1 = {chained}")
        finally:
            worker.terminate()
            worker.wait(30)
    assert (total, later, chained) == (5, 42, 3)


if __name__ == "__main__":
    main()
