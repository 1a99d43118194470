"""Follow MOVING.md under live traffic: cut over from RabbitMQ, and roll back.

Celery and other clients keep working on an untidy estate (estate.py), and every step is interrupted
once. The clients' own counts must show that no message is lost, and the backlogs of the queues
without clients must arrive unchanged, in order and without duplicates.
"""

import argparse
import json
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import pika

from interop.clients.python.address import Address
from interop.links import servers
from interop.links.servers import Server
from interop.links.sites import check, numbers, until
from interop.migration import estate, tasks
from interop.migration.command import TIMEOUT_S, press_ctrl_c, running
from interop.migration.estate import AUDIT, EVENTS, LIVE, OUTBOX, STREAM
from interop.migration.traffic import Client, Consumer, Publisher, TaskSender, Worker

CELERY: Final = "celery"
WAIT_S: Final = 180
#: The queue behind a delayed exchange that only amqbroker has, and its messages.
REMINDERS, REMINDER_COUNT, REMINDER_DELAY_MS = "reminders", 10, 60_000


class Rehearsal:
    """The brokers and their clients."""

    def __init__(self, ours: Server[Any], theirs: Server[Any], site: Server[Any]) -> None:
        self._ours, self._theirs, self._site = ours, theirs, site
        self._publishers: dict[str, Client] = {}
        self._consumers: dict[str, Client | Worker] = {}
        self._labels: list[str] = []
        self._started_at = time.monotonic()

    def log(self, text: str) -> None:
        print(f"{time.monotonic() - self._started_at:6.1f} s  {text}", flush=True)

    def start_clients(self, stack: ExitStack, done: Path) -> None:
        """Start the traffic. Two clients belong to the other site, and never switch."""
        there, site = self._theirs.address, self._site.address
        tasks.declare(there.uri())
        self._consumers[CELERY] = stack.enter_context(closing(Worker(there, done)))
        self._publishers[CELERY] = stack.enter_context(closing(TaskSender(there)))
        for queue, arguments in LIVE.items():
            route = (site, EVENTS, "") if queue == AUDIT else (there, "", queue)
            self._publishers[queue] = stack.enter_context(closing(Publisher(*route)))
            if arguments != STREAM:
                consumer = Consumer(site if queue == OUTBOX else there, queue)
                self._consumers[queue] = stack.enter_context(closing(consumer))
        until(lambda: all(each.numbers for each in self._consumers.values()), WAIT_S)

    def cut_over(self) -> None:
        """Move everything to amqbroker."""
        ours, theirs = self._ours, self._theirs
        self._fill(theirs.address, "cutover")
        self._follow(ours.address, self._has_bridge)
        self._finish(lambda: not check(theirs.api.ask("GET", "parameters/shovel")))
        assert ours.api.ask("GET", f"queues/%2F/{estate.UNUSED}").status == 200
        self._verify(ours.address)

    def roll_back(self) -> None:
        """Move everything back to RabbitMQ."""
        ours, theirs = self._ours, self._theirs
        self._fill(ours.address, "rollback")
        self._follow(theirs.address, self._has_shovels, "--rollback")
        self._delay_reminders()
        self._finish(self._has_bridge, "--rollback")
        found = [body.decode() for _, _, body in estate.read(theirs.address, REMINDERS)]
        assert found == numbers(REMINDER_COUNT), found
        self._verify(theirs.address)

    def _fill(self, address: Address, label: str) -> None:
        estate.fill(address, label)
        until(lambda: estate.has_backlogs(address), WAIT_S)
        self._labels.append(label)
        self.log(f"the {label} begins")

    def _follow(self, destination: Address, is_busy: Callable[[], object], *options: str) -> None:
        """Run the first three steps."""
        arguments = (self._ours, self._theirs, "--follow", *options)
        with running(*arguments):
            until(is_busy, WAIT_S)
            self.log("step 1: killing the command")
        consumers = [each for name, each in self._consumers.items() if name != OUTBOX]
        with running(*arguments) as command:
            until(self._has_shovels, WAIT_S)
            for client in consumers[2:]:
                client.switch(destination)
            self._wait_for_consumers()
            self.log("step 2: pressing Ctrl-C while the consumers switch")
            press_ctrl_c(command)
        publishers = [each for name, each in self._publishers.items() if name != AUDIT]
        with running(*arguments) as command:
            for client in consumers[:2]:
                client.switch(destination)
            # A crash may reorder a quorum queue and duplicate messages, so the backlogs go first.
            until(lambda: estate.has_backlogs(destination), WAIT_S)
            self._wait_for_consumers()
            for client in publishers[:3]:
                client.switch(destination)
            self.log("step 3: killing amqbroker while the publishers switch")
            self._ours.process.restart(kill=True)
            for client in publishers[3:]:
                client.switch(destination)
            self._wait_for_consumers()
            press_ctrl_c(command)

    def _finish(self, is_busy: Callable[[], object], *options: str) -> None:
        """Run step 4. It may fail only because delayed messages are not yet due."""
        arguments = (self._ours, self._theirs, "--move-links", *options)
        with running(*arguments) as command:
            until(is_busy, WAIT_S)
            self.log("step 4: pressing Ctrl-C while the links move")
            press_ctrl_c(command)
        deadline = time.monotonic() + WAIT_S
        while True:
            with running(*arguments) as command:
                rows = json.loads(command.communicate(timeout=TIMEOUT_S)[0])
            self.log(f"the command exits with {command.returncode}")
            if command.returncode == 0:
                return
            failed = [row for row in rows if row["problem"] or row["lost"]]
            assert failed, rows
            assert all("lacks the plugin" in row["problem"] for row in failed), failed
            assert time.monotonic() < deadline, failed

    def _delay_reminders(self) -> None:
        with estate.channel_to(self._ours.address) as channel:
            channel.confirm_delivery()
            arguments = {"x-delayed-type": "fanout"}
            channel.exchange_declare(
                "later", "x-delayed-message", durable=True, arguments=arguments
            )
            channel.queue_declare(REMINDERS, durable=True)
            channel.queue_bind(REMINDERS, "later")
            delay = pika.BasicProperties(delivery_mode=2, headers={"x-delay": REMINDER_DELAY_MS})
            for body in numbers(REMINDER_COUNT):
                channel.basic_publish("later", "", body, delay)

    def _wait_for_consumers(self) -> dict[str, set[int]]:
        """Wait until all messages that have been confirmed so far are consumed, and return them."""
        sent = {name: set(each.numbers) for name, each in self._publishers.items()}
        deadline = time.monotonic() + WAIT_S
        for name, consumer in self._consumers.items():
            while missing := sent[name] - set(consumer.numbers):
                assert time.monotonic() < deadline, f"{name}: {sorted(missing)} are lost"
                # The clients signal nothing, and a worker is another process.
                time.sleep(0.2)
        return sent

    def _verify(self, address: Address) -> None:
        """Count at the destination, while no command runs that could still fetch a message."""
        for name, sent in self._wait_for_consumers().items():
            if name in self._consumers:
                received = list(self._consumers[name].numbers)
            else:
                self._publishers[name].close()
                received = [int(body) for _, _, body in estate.read(address, name, True)]
                self._publishers[name].switch(address)
            lost, repeated = sent - set(received), len(received) - len(set(received))
            self.log(f"{name}: {len(sent):,} confirmed, {len(lost)} lost, {repeated} duplicated")
            assert not lost, sorted(lost)
        count = estate.check_backlogs(address, self._labels)
        self.log(f"backlogs: {count:,} messages, unchanged, in order and without duplicates")
        upstream_queues = [name for name in self._site_queues() if name.startswith("federation")]
        assert len(upstream_queues) == 1, upstream_queues

    def _site_queues(self) -> list[str]:
        return [row["name"] for row in check(self._site.api.ask("GET", "queues?columns=name"))]

    def _has_bridge(self) -> bool:
        return any(name.endswith("(bridge)") for name in self._site_queues())

    def _has_shovels(self) -> bool:
        names = [row["name"] for row in check(self._ours.api.ask("GET", "parameters/shovel"))]
        return any(name.startswith(("migrate: ", "rollback: ")) for name in names)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rabbitmq", type=Path, help="a conda environment that contains RabbitMQ")
    parser.add_argument("--nodes", type=int, default=1, help="of RabbitMQ; default: %(default)s")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        TemporaryDirectory(prefix="cutover-") as directory,
        servers.rabbitmq_cluster(options.nodes, options.rabbitmq) as nodes,
        servers.amqbroker("target") as ours,
        servers.amqbroker("site") as site,
        ExitStack() as clients,
    ):
        theirs = nodes[0]
        estate.declare(theirs, [node.address for node in nodes], site)
        rehearsal = Rehearsal(ours, theirs, site)
        rehearsal.start_clients(clients, Path(directory, "done"))
        rehearsal.cut_over()
        rehearsal.roll_back()


if __name__ == "__main__":
    main()
