"""Measure a rate limit through two failovers: python -m interop.failures.celery_rate

Five Celery workers on three nodes take tasks from a queue with a limit of 50 a second. The queue's
leader is killed twice, and restarted. The exit code is 1 if a second has more tasks than the limit
allows, or if the mean between the failovers is not within 2% of the limit.
"""

import argparse
import math
import sys
import time
from bisect import bisect_left
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from amqbroker.console.client import ControlClient
from amqbroker.queues.rates.delivery_rate import LATENESS_MAX_S
from interop.cluster import three_nodes
from interop.failures import celery_rate_tasks
from interop.failures.celery_rate_tasks import BURST, PREFETCH, QUEUE, RATE_PER_S, app, note_time
from interop.failures.celery_worker import Worker, is_whole
from tests.support.polling import wait_until
from tests.support.process import BrokerProcess

WORKERS: Final = 5
FAILOVERS: Final = 2
TOLERANCE: Final = 0.02
# The rate with the tokens of a late timer, a burst from each of two leaders, and the tasks that the
# workers received in the second before.
PER_SECOND_MAX: Final = (
    math.ceil(RATE_PER_S * (1 + LATENESS_MAX_S)) + 2 * BURST + WORKERS * PREFETCH
)
# The longest gap between tasks that begins this soon after a kill is that failover's pause.
FAILOVER_S: Final = 2.0
_START_S: Final = 120.0


def ask(broker: BrokerProcess, command: str, **arguments: object) -> tuple[Any, list[list[Any]]]:
    """Return the result and the rows of a control command."""
    rows: list[list[Any]] = []
    with ControlClient(broker.data_dir, _START_S) as client:
        return client.ask(command, arguments, rows.extend)["result"], rows


def column(broker: BrokerProcess, name: str) -> Any:
    """Return one column of the limited queue."""
    return dict(ask(broker, "list_queues", columns=["name", name])[1])[QUEUE]


def prepare(nodes: list[BrokerProcess], stack: ExitStack, tasks: int) -> list[Worker]:
    """Fill and pause the queue, and start the workers on different nodes."""
    urls = [node.uri for node in nodes]
    app.conf.broker_url, app.conf.broker_transport_options = urls[0], {}
    for _ in range(tasks):
        note_time.delay()
    wait_until(lambda: column(nodes[0], "messages") == tasks, "all tasks are queued", _START_S)
    ask(nodes[0], "pause_queue", vhost="/", name=QUEUE)
    folder = Path(stack.enter_context(TemporaryDirectory()))
    workers = []
    for number in range(WORKERS):
        first = number % len(urls)
        own_urls = urls[first:] + urls[:first]
        workers.append(Worker(f"worker-{number}", own_urls, folder, celery_rate_tasks.__name__))
        stack.callback(workers[-1].stop)
    wait_until(lambda: column(nodes[0], "consumers") == WORKERS, "all workers consume", _START_S)
    return workers


def fail_over(nodes: list[BrokerProcess]) -> float:
    """Kill and restart the queue's leader, and return the time of the kill."""
    name = column(nodes[0], "leader")
    (leader,) = [node for node in nodes if ask(node, "cluster_status")[0]["node"] == name]
    killed_at = time.monotonic()
    leader.kill()
    # Let the others take over before the node returns.
    time.sleep(FAILOVER_S)
    leader.start_serving()
    wait_until(lambda: all(map(is_whole, nodes)), "the cluster has recovered", _START_S)
    return killed_at


def report(times: list[float], kills: list[float]) -> bool:
    """Print the figures for tasks that ran at these times. Return whether the limit has held."""
    busiest = max(bisect_left(times, each + 1.0) - place for place, each in enumerate(times))
    pauses = [
        max(
            end - start
            for start, end in pairwise(times)
            if kill < end and start < kill + FAILOVER_S
        )
        for kill in kills
    ]
    duration_s = times[-1] - times[0]
    mean = (len(times) - 1 - len(pauses)) / (duration_s - sum(pauses))
    print(f"{len(times)} tasks in {duration_s:.1f} s under a limit of {RATE_PER_S} a second")
    print(f"pauses of the failovers: {', '.join(f'{each:.2f} s' for each in pauses)}")
    print(f"busiest second: {busiest} tasks (at most {PER_SECOND_MAX} are allowed)")
    print(f"mean: {mean:.2f} a second, or {(len(times) - 1) / duration_s:.2f} with the pauses")
    return busiest <= PER_SECOND_MAX and abs(mean / RATE_PER_S - 1) <= TOLERANCE


def main() -> int:
    """Run the scenario and return the exit code."""
    parser = argparse.ArgumentParser(prog=f"python -m {__spec__.name}", description=__doc__)
    parser.add_argument("--seconds", type=int, default=60, help="duration (%(default)s)")
    seconds = parser.parse_args().seconds
    with three_nodes() as nodes, ExitStack() as stack:
        workers = prepare(nodes, stack, seconds * RATE_PER_S)
        ask(nodes[0], "resume_queue", vhost="/", name=QUEUE)
        began_at, kills = time.monotonic(), []
        for number in range(1, FAILOVERS + 1):
            # The failovers divide the run into equal parts.
            time.sleep(max(0.0, began_at + seconds * number / (FAILOVERS + 1) - time.monotonic()))
            kills.append(fail_over(nodes))
        # The mean rate is measured over the whole duration.
        time.sleep(max(0.0, began_at + seconds - time.monotonic()))
        wait_until(lambda: column(nodes[0], "messages") == 0, "all tasks are done", _START_S)
        times = sorted(each / 1e6 for worker in workers for each in worker.done())
    return 0 if report(times, kills) else 1


if __name__ == "__main__":
    sys.exit(main())
