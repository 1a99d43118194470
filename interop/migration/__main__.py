"""Migrate a real RabbitMQ with `amqbroker ctl migrate`, while killing every process involved.

RabbitMQ holds numbered messages in 50 queues, a stream, and Celery tasks that wait for their
countdown. During the migration, amqbroker, RabbitMQ and the command itself are each killed with
SIGKILL and started again. Every message must arrive and every task must run. Finally, a rollback
must return new messages.
"""

import argparse
import json
import math
import signal
import time
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import pika

from interop.clients.python.address import Address
from interop.links import servers
from interop.links.proxy import Proxy
from interop.links.sites import check, numbers, until
from interop.migration import load, tasks
from interop.migration.command import TIMEOUT_S, running
from interop.migration.gate import Gate
from interop.rabbitmq_comparison.brokers import Node
from tests.support.process import BrokerProcess

TASK_COUNT: Final = 100
STREAM: Final = "events"
STREAM_LENGTH: Final = 2000


class Run:
    """A migration between two running brokers."""

    def __init__(self, ours: servers.Server[BrokerProcess], theirs: servers.Server[Node]) -> None:
        self._ours = ours
        self._theirs = theirs
        self._started_at = time.monotonic()

    def log(self, text: str) -> None:
        print(f"{time.monotonic() - self._started_at:6.1f} s  {text}", flush=True)

    def migrate_with_crashes(self, count: int) -> None:
        """Kill each process once, when RabbitMQ has delivered a given share of the messages."""
        ours, theirs = self._ours, self._theirs
        # The command starts with the queues for which RabbitMQ reports messages.
        path = f"queues/%2F/{tasks.FIRST_DELAY_QUEUE}"
        until(lambda: check(theirs.api.ask("GET", path)).get("messages"))
        with closing(Proxy(theirs.address)) as proxy, ExitStack() as stack:
            # RabbitMQ can need minutes to recover a million messages.
            options = ("--amqp", proxy.uri, f"--give-up={TIMEOUT_S}")
            gate = proxy.on_reply = Gate(load.PREFIX, count // 10)
            command = stack.enter_context(running(ours, theirs, *options))
            # Otherwise, the tasks might finish their countdown in RabbitMQ and prove nothing.
            until(lambda: self._count(tasks.FIRST_DELAY_QUEUE), TIMEOUT_S)
            self._before_kill("amqbroker", gate)
            ours.process.kill()
            proxy.cut()
            gate.move_to(count * 3 // 10)
            ours.process.start_serving()
            self._before_kill("RabbitMQ", gate)
            theirs.process.kill()
            proxy.cut()
            gate.move_to(count * 6 // 10)
            theirs.process.start()
            self._before_kill("the command", gate)
            command.kill()
            gate.move_to(math.inf)
            command = stack.enter_context(running(ours, theirs, *options))
            rows = json.loads(command.communicate(timeout=TIMEOUT_S)[0])
        assert command.returncode == 0, [row for row in rows if row["problem"]]
        assert not any(row["left"] for row in rows), rows
        assert check(self._ours.api.ask("GET", "parameters/shovel")) == []
        self.log(f"the command has finished, and reports {len(rows)} queues")

    def roll_back(self) -> None:
        """Return a routed message with another user's `user_id`, and the new part of the stream."""
        ours, theirs = self._ours, self._theirs
        ours.api.put("users/app", {"password": "app", "tags": ""})
        ours.api.put("permissions/%2F/app", dict.fromkeys(("configure", "write", "read"), ".*"))
        uri = f"amqp://app:app@{ours.address.host}:{ours.address.port}"
        with pika.BlockingConnection(pika.URLParameters(uri)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("returned", durable=True)
            channel.queue_bind("returned", "amq.topic", "#")
            channel.basic_publish("amq.topic", "a.b", b"m", pika.BasicProperties(user_id="app"))
            channel.basic_publish("", STREAM, str(STREAM_LENGTH).encode())
        with running(ours, theirs, "--rollback", "--settle=1") as command:
            command.communicate(timeout=TIMEOUT_S)
        assert command.returncode == 0
        with pika.BlockingConnection(pika.URLParameters(theirs.address.uri())) as connection:
            method, properties, _ = connection.channel().basic_get("returned", auto_ack=True)
        assert (method.routing_key, properties.user_id) == ("a.b", "app")
        assert read_stream(theirs.address) == numbers(STREAM_LENGTH + 1)
        self.log("the rollback has returned the new messages")

    def _before_kill(self, victim: str, gate: Gate) -> None:
        assert gate.wait_until_reached(TIMEOUT_S), f"only {gate.passed:,} deliveries"
        self.log(f"killing {victim} after {gate.passed:,} deliveries")

    def _count(self, prefix: str) -> int:
        """Return the number of messages in amqbroker's queues whose names have the prefix."""
        queues = check(self._ours.api.ask("GET", "queues?columns=name,messages"))
        return sum(row["messages"] for row in queues if row["name"].startswith(prefix))


def fill_stream(address: Address) -> None:
    with pika.BlockingConnection(pika.URLParameters(address.uri())) as connection:
        channel = connection.channel()
        channel.queue_declare(STREAM, durable=True, arguments={"x-queue-type": "stream"})
        *bodies, last = numbers(STREAM_LENGTH)
        for body in bodies:
            channel.basic_publish("", STREAM, body)
        channel.confirm_delivery()
        channel.basic_publish("", STREAM, last)


def read_stream(address: Address) -> list[str]:
    bodies = []
    with pika.BlockingConnection(pika.URLParameters(address.uri())) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=1000)
        arguments: dict[str, Any] = {"x-stream-offset": "first"}
        for method, _, body in channel.consume(STREAM, arguments=arguments, inactivity_timeout=1):
            if method is None:
                break
            bodies.append(body.decode())
            channel.basic_ack(method.delivery_tag)
    return bodies


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--messages", type=int, default=20_000, help="default: %(default)s")
    parser.add_argument("--rabbitmq", type=Path, help="a conda environment that contains RabbitMQ")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        TemporaryDirectory(prefix="migration-") as name,
        servers.rabbitmq(options.rabbitmq) as theirs,
        servers.amqbroker("target") as ours,
    ):
        directory, run = Path(name), Run(ours, theirs)
        messages = load.Load(directory)
        messages.fill(theirs.address, options.messages)
        fill_stream(theirs.address)
        tasks.send(theirs.address.uri(), TASK_COUNT)
        run.log(f"RabbitMQ has {options.messages:,} messages and {TASK_COUNT} countdown tasks")
        run.migrate_with_crashes(options.messages)

        done = directory / "done"
        with tasks.worker(ours.address.uri(), done):
            totals = messages.drain(ours.address)
            run.log(", ".join(f"{count:,} {outcome}" for outcome, count in totals.items()))
            assert totals["lost"] == totals["corrupt"] == 0
            copied = read_stream(ours.address)
            assert list(dict.fromkeys(copied)) == numbers(STREAM_LENGTH)
            run.log(f"the stream is complete, with {len(copied) - STREAM_LENGTH} duplicates")
            until(lambda: set(done.read_text().split()) == set(numbers(TASK_COUNT)), 60)
        run.log(f"all {TASK_COUNT} tasks have run")

        run.roll_back()


if __name__ == "__main__":
    main()
