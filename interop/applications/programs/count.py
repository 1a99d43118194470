"""The addresses of the cluster, and the files in which a program counts its messages.

A producer sends numbers until the file `stop` exists. It records each as `sent` if its framework
reports success, and otherwise as `failed`. A worker records each number that it handles as `done`.
"""

import os
import time
import traceback
from contextlib import contextmanager
from itertools import count, takewhile

NODES = os.environ["NODES"].split(",")
BALANCER_URL = f"amqp://guest:guest@{os.environ['BALANCER']}/"
INTERVAL_S = 0.05
TIMEOUT_S = 5
HANG_S = int(os.environ.get("HANG_S", "0"))


def record(kind, number):
    with open(kind, "a") as file:
        file.write(f"{number} {time.time()}\n")


def duration_s(number):
    """Return how long a task takes. With HANG_S, the first attempt at number 11 is slow."""
    if number != 11 or os.path.exists("hung"):
        return 0
    record("hung", number)
    return HANG_S


def numbers():
    return takewhile(lambda _: not os.path.exists("stop"), count())


@contextmanager
def sending(number):
    try:
        yield
    except Exception:
        traceback.print_exc(limit=0)
        record("failed", number)
    else:
        record("sent", number)
