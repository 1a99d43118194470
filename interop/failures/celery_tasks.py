"""A Celery application with default settings, apart from its broker addresses."""

import os
from typing import Final

import celery

# One URL for each broker; the first one is where a worker begins.
BROKERS_VARIABLE: Final = "FAILURES_CELERY_BROKERS"
# The file that tells which tasks a worker has done.
DONE_VARIABLE: Final = "FAILURES_CELERY_DONE"

app = celery.Celery("failures", broker=os.environ.get(BROKERS_VARIABLE))


@app.task(ignore_result=True)
def note(number: int) -> None:
    """Write down that this one was done."""
    with open(os.environ[DONE_VARIABLE], "a", encoding="ascii") as done:
        done.write(f"{number}\n")
