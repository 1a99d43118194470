"""Compare two brokers, of which one has `schedule-header` in a policy for all queues."""

import json
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from multiprocessing import get_context
from tempfile import TemporaryDirectory
from typing import Any, Final

from amqp.exceptions import MessageNacked
from kombu.exceptions import OperationalError

from interop import broker
from interop.celery_schedule import cases
from interop.celery_schedule.cases import CASES, LEAD_S
from tests.support.polling import wait_until
from tests.support.program import Program

#: Tasks that are due together may start in any order, and take two seconds in total.
TOLERANCE_S: Final = 4.0
#: The intended difference: the queue's TTL does not drop a scheduled task after a requeue either.
ONLY_WITH_OPTION: Final = {"ttl_requeue": {"SUCCESS": 1}}
#: A due task also waits for more urgent ones, because retries would otherwise starve those.
MAY_START_LATER: Final = "priority"

#: The final states of a case's tasks, and the latest start after their due time.
Outcome = tuple[dict[str, int], float]


def has_prefetch_room(node: Any) -> bool:
    """Return whether no channel has reached its prefetch limit."""
    columns = ("global_prefetch_count", "messages_unacknowledged")
    rows = json.loads(node.control("list_channels", *columns, "--json"))
    return not any(0 < row[columns[0]] <= row[columns[1]] for row in rows)


def send_all(node: Any, apps: dict[str, Any], due_at: float) -> dict[str, list[Any]]:
    results = defaultdict(list)
    with apps["classic"].connection() as connection:
        declare = connection.default_channel.queue_declare
        for name, case in sorted(CASES.items(), key=lambda item: item[0] != "ttl_zero"):
            options = {"queue": name, "eta": datetime.fromtimestamp(due_at, UTC)} | (
                case.options or {}
            )
            for _ in range(case.tasks):
                # The task would expire in the queue if the worker were slow to raise its limit.
                if "x-message-ttl" in (case.arguments or {}):
                    wait_until(lambda: has_prefetch_room(node), "the worker can take a task")
                results[name].append(apps[case.worker].send_task("act", [case.action], **options))
                wait_until(lambda name=name: not declare(name, True)[1], "the task is held")
    results["revoked"][0].revoke()
    assert time.time() < due_at - 1, "sending took too long"
    for name, offset_s in (("priority", -1), ("max_length", 0.1), ("reject_publish", 0.1)):
        time.sleep(max(due_at + offset_s - time.time(), 0))
        case = CASES[name]
        for _ in range(case.late_tasks):
            with suppress(MessageNacked, OperationalError):
                sent = apps[case.worker].send_task("act", [case.action], queue=name, priority=9)
                results[name].append(sent)
    return results


def run_side(command: str, has_option: bool) -> dict[str, Outcome]:
    with ExitStack() as stack:
        node = stack.enter_context(broker.started(command))
        if has_option:
            node.control("set_policy", "all", ".*", '{"schedule-header": "eta"}')
        directory = stack.enter_context(TemporaryDirectory())
        apps = {}
        for name in ("quorum", "priority", "classic"):
            apps[name] = cases.make_app(node.uri, directory, name)
            worker = Program([sys.executable, "-m", cases.__name__, node.uri, directory, name])
            worker.start()
            stack.enter_context(closing(worker)).expect_log(" ready", timeout_s=60)
        due_at = time.time() + LEAD_S
        results = send_all(node, apps, due_at)
        wait_until(results["priority"][-1].ready, "the backlog has run")

        def is_idle() -> bool:
            return not any(
                row["messages"] for row in json.loads(node.control("list_queues", "--json"))
            )

        wait_until(is_idle, "all queues are empty")
        outcomes = {}
        for name, sent in results.items():
            starts = [
                each.result - due_at for each in sent[: CASES[name].tasks] if each.successful()
            ]
            outcomes[name] = (
                dict(Counter(each.state for each in sent)),
                round(max(starts, default=0), 1),
            )
        return outcomes


def compare(command: str) -> None:
    # Forked processes would choose the same ports.
    with ProcessPoolExecutor(2, get_context("spawn")) as pool:
        plain, scheduled = pool.map(run_side, [command] * 2, [False, True])
    different = []
    for name in CASES:
        print(f"{name:20} without: {plain[name]!s:40} with: {scheduled[name]}")
        is_punctual = abs(plain[name][1] - scheduled[name][1]) <= TOLERANCE_S
        is_punctual |= name == MAY_START_LATER and scheduled[name][1] > plain[name][1]
        if scheduled[name][0] != ONLY_WITH_OPTION.get(name, plain[name][0]) or not is_punctual:
            different.append(name)
    assert not different, f"the option changes {', '.join(different)}"
