"""Runs the applications of programs/ on one cluster, while each node is restarted and killed.

The run fails if an application does not resume, or if a message that its framework reported as sent
is never handled. The programs count their messages in files, outside the broker.
"""

import argparse
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

from amqbroker.console.client import ControlClient, result_or_raise
from interop.cluster import NAMES, three_nodes
from interop.rabbitmq_comparison import brokers
from tests.support.polling import FailedError, wait_until
from tests.support.ports import free_port
from tests.support.process import BrokerProcess
from tests.support.program import Program

PROGRAMS: Final = Path(__file__).parent / "programs"
OUTPUT: Final = Path("build/applications").absolute()
# The commands of each worker and its producer, by the name of their queue.
COMMANDS: Final = {
    "oslo": ("python -m oslo_app worker", "python -m oslo_app"),
    "dramatiq": ("python -m dramatiq dramatiq_app --processes 1", "python -m dramatiq_app"),
    "taskiq": ("python -m taskiq worker taskiq_app:broker --workers 1", "python -m taskiq_app"),
    "faststream": ("python -m faststream_app worker", "python -m faststream_app"),
    "nestjs": ("node {}/nestjs_app.js worker", "node {}/nestjs_app.js"),
}
POLICY: Final = '{"ha-mode": "all", "ha-sync-mode": "automatic"}'
WAIT_S: Final = 90.0
# An application has resumed once this many new messages have been sent and handled.
RESUMED_COUNT: Final = 10
HANG_S: Final = 12


@contextmanager
def running(command: list[str], log: Path, environment: dict[str, str]) -> Iterator[Program]:
    """Run a program in its log's directory, and kill it and its children on exit."""
    log.parent.mkdir(parents=True, exist_ok=True)
    variables = os.environ | environment
    program = Program(command, environment=variables, cwd=log.parent, log_file=log, detached=True)
    program.start()
    try:
        yield program
    finally:
        with suppress(ProcessLookupError):
            os.killpg(program.pid, signal.SIGKILL)
        program.wait()


@contextmanager
def balancer(nodes: list[BrokerProcess]) -> Iterator[str]:
    """Run HAProxy for the frameworks that accept only one address, and yield that address."""
    address = f"127.0.0.1:{free_port()}"
    lines = ["listen amqp", f"bind {address}", "balance roundrobin", "option redispatch 1"]
    lines += ["timeout connect 3s", "timeout client 3h", "timeout server 3h"]
    lines += [f"server {node.port} {node.address}" for node in nodes]
    (OUTPUT / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    with running(["haproxy", "-f", "haproxy.cfg"], OUTPUT / "haproxy.log", {}):
        yield address


def records(name: str, kind: str) -> list[tuple[int, float]]:
    """Return the numbers and times that an application has recorded. See programs/count.py."""
    file = OUTPUT / name / kind
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    return [(int(number), float(at)) for number, at in map(str.split, lines)]


def numbers(name: str, kind: str) -> set[int]:
    return {number for number, _ in records(name, kind)}


def missing(name: str) -> set[int]:
    return numbers(name, "sent") - numbers(name, "done")


def await_traffic(names: list[str]) -> None:
    earlier = {name: numbers(name, "sent") for name in names}
    for name in names:

        def has_resumed(name: str = name) -> bool:
            new = numbers(name, "sent") - earlier[name]
            return len(new & numbers(name, "done")) >= RESUMED_COUNT

        wait_until(has_resumed, f"{name} handles new messages", WAIT_S, 0.5)


def await_queues(node: BrokerProcess, names: list[str]) -> None:
    """Wait until each application's queue has a consumer, and is in sync on all nodes."""

    def are_whole() -> bool:
        rows: list[list] = []
        with ControlClient(node.data_dir, WAIT_S) as client:
            client.ask("list_queues", {"columns": ["name", "consumers", "in_sync"]}, rows.extend)
        whole = {name for name, count, in_sync in rows if count and len(in_sync) == len(NAMES)}
        return whole.issuperset(names)

    wait_until(are_whole, "all queues have their consumers and replicas", WAIT_S, 0.5)


def check_no_problems(node: BrokerProcess) -> None:
    """Fail if any node accuses a client of a mistake. Log all findings."""
    with (OUTPUT / "findings.log").open("a") as file:
        print(node.control("list_findings", "--notes"), file=file)
    rows: list[list] = []
    with ControlClient(node.data_dir, WAIT_S) as client:
        result_or_raise(client.ask("list_client_problems", {}, rows.extend))
    if rows:
        raise FailedError(f"client problems: {rows}")


def disturb(nodes: list[BrokerProcess], names: list[str]) -> None:
    """Restart each node, and then kill each. The applications must resume while it is down."""
    await_traffic(names)
    for kill in (False, True):
        for name, node in zip(NAMES, nodes, strict=True):
            print(f"{'killing' if kill else 'draining and stopping'} {name}", flush=True)
            # A node forgets its record when it stops.
            check_no_problems(node)
            if not kill:
                node.control("drain")
            node.stop(signal.SIGKILL if kill else signal.SIGTERM)
            await_traffic(names)
            save_log(name, node)
            node.start_serving()
            await_queues(node, names)


def save_log(name: str, node: BrokerProcess) -> None:
    with (OUTPUT / f"{name}.log").open("a") as file:
        file.write("\n".join(node.lines))


def starter(
    stack: ExitStack, frameworks: Path, nodes: list[str], address: str, **variables: str
) -> Callable[[str, str, str], Program]:
    """Return a function that starts one of an application's programs."""
    environment = variables | {
        "NODES": ",".join(nodes),
        "BALANCER": address,
        "PATH": f"{frameworks}/bin:{os.environ['PATH']}",
        "PYTHONPATH": str(PROGRAMS),
        "NODE_PATH": str(frameworks / "node_modules"),
    }

    def start(name: str, command: str, log: str) -> Program:
        words = [word.format(PROGRAMS) for word in command.split()]
        return stack.enter_context(running(words, OUTPUT / name / log, environment))

    return start


def finish(names: list[str], producers: list[Program]) -> None:
    for name in names:
        (OUTPUT / name / "stop").touch()
    for producer in producers:
        producer.wait(WAIT_S)
    wait_until(lambda: not any(map(missing, names)), "every sent message is handled")


def run_with_timeout(frameworks: Path, names: list[str], on_rabbitmq: bool) -> None:
    """Let a task of each application, and a delay of Dramatiq's, outlast a consumer timeout."""
    with brokers.rabbitmq() if on_rabbitmq else brokers.ours() as broker, ExitStack() as stack:
        controls = broker.controls
        if on_rabbitmq:
            # By default, RabbitMQ looks for timeouts once a minute.
            controls.control("eval", "application:set_env(rabbit, channel_tick_interval, 500).")
        controls.set_policy("timeout", ".*", {"consumer-timeout": HANG_S * 1000 // 2})
        address = f"127.0.0.1:{broker.address.port}"
        start = starter(stack, frameworks, [address], address, HANG_S=str(HANG_S))
        for name in names:
            start(name, COMMANDS[name][0], "worker.log")

        def are_consumed() -> bool:
            return set(names) <= set(controls.control("list_consumers").split())

        wait_until(are_consumed, "all queues have their consumers", WAIT_S, 3)
        producers = [start(name, COMMANDS[name][1], "producer.log") for name in names]
        wait_until(lambda: all(records(name, "hung") for name in names), "tasks hang", WAIT_S)
        time.sleep(2.5 * HANG_S)
        await_traffic(names)
        finish(names, producers)
        if [number for number, _ in records("dramatiq", "done")].count(12) > 1:
            raise FailedError("Dramatiq repeated its delayed task")
        if not on_rabbitmq and "unroutable" in (findings := controls.control("list_findings")):
            raise FailedError(f"replies count as lost messages: {findings}")


def run(frameworks: Path, names: list[str]) -> None:
    with three_nodes() as nodes, balancer(nodes) as address, ExitStack() as stack:
        for name, node in zip(NAMES, nodes, strict=True):
            stack.callback(save_log, name, node)
        nodes[0].control("set_policy", "ha", ".*", POLICY)
        start = starter(stack, frameworks, [node.address for node in nodes], address)
        for name in names:
            start(name, COMMANDS[name][0], "worker.log")
        await_queues(nodes[0], names)
        producers = [start(name, COMMANDS[name][1], "producer.log") for name in names]
        disturb(nodes, names)
        finish(names, producers)
        check_no_problems(nodes[0])


def report(names: list[str]) -> None:
    row = "{:<12}{:>8}{:>8}{:>10}{:>14}{:>15}".format
    print(row("application", "sent", "lost", "repeated", "failed sends", "longest pause"))
    for name in names:
        times = [at for _, at in records(name, "done")]
        pause_s = max((later - at for at, later in pairwise(times)), default=0)
        repeated = len(times) - len(numbers(name, "done"))
        sent, failed = len(numbers(name, "sent")), len(numbers(name, "failed"))
        print(row(name, sent, len(missing(name)), repeated, failed, f"{pause_s:.1f} s"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("frameworks", type=Path, help="the environment that has the frameworks")
    parser.add_argument("--only", nargs="+", choices=COMMANDS, default=list(COMMANDS))
    parser.add_argument(
        "--timeout",
        choices=("amqbroker", "rabbitmq"),
        help="instead of restarts, exceed a consumer timeout on a single node of this broker",
    )
    options = parser.parse_args()
    shutil.rmtree(OUTPUT, ignore_errors=True)
    OUTPUT.mkdir(parents=True)
    try:
        frameworks = options.frameworks.absolute()
        if options.timeout:
            run_with_timeout(frameworks, options.only, options.timeout == "rabbitmq")
        else:
            run(frameworks, options.only)
    except FailedError as error:
        sys.exit(f"FAILED: {error}; the logs are in {OUTPUT}")
    finally:
        report(options.only)


if __name__ == "__main__":
    main()
