"""The test loop: load, kill, restart, check. The restarted broker serves the next round."""

import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

from pamqp import commands

from amqbroker.console.client import ControlClient
from tests.support.balance import describe_unbalanced
from tests.support.client import Client, ClientError, Delivery, ack_frame, publish
from tests.support.polling import WAIT_S
from tests.support.process import BrokerProcess, ForkedBroker

from .ledger import NUMBERS_PER_PUBLISHER, Found, QueueLedger, read_body
from .load import FANOUT, Committer, Consumer, Definer, Loader, Publisher, delete, name_of

# Two queues are only filled and two are also consumed. The fanout exchange feeds one of each pair.
QUEUES = ("filled", "filled-by-fanout", "consumed", "consumed-by-fanout")
CONSUMED = QUEUES[2:]
ROUTES = {
    "filled": ("filled",),
    "consumed": ("consumed",),
    FANOUT: ("filled-by-fanout", "consumed-by-fanout"),
}
PUBLISHERS = (Publisher, Publisher, Publisher, Committer)
TRANSIENT_QUEUE = "transient"

LOAD_S = (0.02, 0.5)
# Acks are written within 50 ms. The rest is a margin for a busy machine.
ACK_S = 0.2
# Delay before killing a starting broker, chosen to hit recovery or the time just after it.
START_KILL_S = (0.01, 0.2)
CLEAN_STOP_CHANCE = 0.1
START_KILL_CHANCE = 0.15
# Small files force frequent file rotation, snapshots and deletions.
JOURNAL_FILE_BYTES = (65_536, 65_536, 1_048_576, 67_108_864)
BACKLOG_MAX = 2_000


class Report(NamedTuple):
    """The results of one round."""

    number: int
    ending: str
    sent: int
    confirmed: int
    acked: int
    found: int
    start_s: float
    problems: list[str]

    def __str__(self) -> str:
        return (
            f"round {self.number}: {self.ending}, {self.sent} sent, {self.confirmed} confirmed, "
            f"{self.acked} acked, {self.found} found, started in {self.start_s:.2f} s"
        )


class Rounds:
    """A test run, with the state that carries over between rounds.

    Its methods raise ClientError if the broker fails during a check.
    """

    def __init__(self, directory: Path, seed: int) -> None:
        self._directory = directory
        self._random = Random(seed)
        self._ledgers = {name: QueueLedger(name) for name in QUEUES}
        self._numbers = [count(each * NUMBERS_PER_PUBLISHER) for each in range(len(PUBLISHERS))]
        self._defined: set[int] = set()
        self._definition_numbers = count()
        self._broker = self._start()
        client = Client(self._broker.port)
        client.call(
            commands.Exchange.Declare(exchange=FANOUT, exchange_type="fanout", durable=True),
            commands.Exchange.DeclareOk,
        )
        for queue in QUEUES:
            client.call(commands.Queue.Declare(queue=queue, durable=True), commands.Queue.DeclareOk)
        for queue in ROUTES[FANOUT]:
            client.call(commands.Queue.Bind(queue=queue, exchange=FANOUT), commands.Queue.BindOk)
        client.drop()

    def run(self, rounds: int) -> Iterator[Report]:
        """Run the given number of rounds, yielding a report for each."""
        for number in range(1, rounds + 1):
            yield self._round(number)

    def end(self) -> None:
        """Terminate the broker."""
        self._broker.end()

    def _settings(self) -> dict[str, object]:
        """Return additional settings for every start."""
        return {}

    def _keep_under_load(self, seconds: float) -> None:
        time.sleep(seconds)

    def _while_down(self) -> list[str]:
        """A hook that runs while the broker is stopped. Return any problems found in its files."""
        return []

    def _start(self) -> BrokerProcess:
        broker = ForkedBroker(
            self._directory,
            log={"level": "info"},
            store={"journal_file_size_bytes": self._random.choice(JOURNAL_FILE_BYTES)},
            **self._settings(),
        )
        if broker.failed:
            broker.end()
            raise ClientError("the broker does not start:\n" + "\n".join(broker.lines))
        return broker

    def _round(self, number: int) -> Report:
        random, port = self._random, self._broker.port
        loaders = self._loaders(port)
        ending = "stopped" if random.random() < CLEAN_STOP_CHANCE else "killed"
        load_s = random.uniform(*LOAD_S)
        with suppress(ClientError):
            client = Client(port)
            client.call(commands.Queue.Declare(queue=TRANSIENT_QUEUE), commands.Queue.DeclareOk)
            client.drop()
        for loader in loaders:
            loader.start()
        self._keep_under_load(load_s)
        unbalanced = self._unbalanced()
        ended_at = time.monotonic()
        self._broker.send_signal(signal.SIGTERM if ending == "stopped" else signal.SIGKILL)
        for loader in loaders:
            loader.join()
        problems = unbalanced + [loader.fault for loader in loaders if loader.fault]
        code = self._broker.wait()
        if ending == "stopped" and code != 0:
            problems.append(f"exit code {code} after SIGTERM")
        self._broker.end()
        if random.random() < START_KILL_CHANCE:
            ending += ", killed while it started"
            self._kill_during_startup()
        problems += self._while_down()
        self._broker = self._start()
        problems += [line for line in self._broker.lines if " ERROR " in line]
        publishers = [loader for loader in loaders if isinstance(loader, Publisher)]
        consumers = [loader for loader in loaders if isinstance(loader, Consumer)]
        self._update_ledgers(publishers, consumers)
        acks_until = ended_at if ending.startswith("stopped") else ended_at - ACK_S
        found = self._check_queues(acks_until, problems)
        problems += self._unbalanced()
        self._check_definitions(loaders, problems)
        return Report(
            number,
            ending,
            sum(len(publisher.sent) for publisher in publishers),
            sum(sent.confirmed for publisher in publishers for sent in publisher.sent),
            sum(len(consumer.acks_sent) for consumer in consumers),
            found,
            self._broker.start_s,
            problems,
        )

    def _unbalanced(self) -> list[str]:
        """Describe each queue whose message ledger, as the broker reports it, does not balance."""
        rows = []
        with ControlClient(self._directory, WAIT_S) as client:
            answer = client.ask("list_queues", {"columns": ["name", "ledger"]}, rows.extend)
        assert "error" not in answer, answer
        return describe_unbalanced(rows)

    def _kill_during_startup(self) -> None:
        broker = ForkedBroker(self._directory, wait=False, **self._settings())
        time.sleep(self._random.uniform(*START_KILL_S))
        broker.end()

    def _loaders(self, port: int) -> list[Loader]:
        random = self._random
        loaders: list[Loader] = [
            kind(port, random.getrandbits(32), numbers, ROUTES)
            for kind, numbers in zip(PUBLISHERS, self._numbers, strict=True)
        ]
        for queue in CONSUMED:
            known = set(self._ledgers[queue].messages)
            loaders.append(Consumer(port, random.getrandbits(32), queue, known))
        seed = random.getrandbits(32)
        loaders.append(Definer(port, seed, self._definition_numbers, self._defined))
        return loaders

    def _update_ledgers(self, publishers: list[Publisher], consumers: list[Consumer]) -> None:
        """Copy the clients' records into the ledgers."""
        for publisher in publishers:
            for sent in publisher.sent:
                for queue in sent.queues:
                    self._ledgers[queue].published(sent.number, sent.persistent, sent.confirmed)
        for queue, consumer in zip(CONSUMED, consumers, strict=True):
            ledger = self._ledgers[queue]
            ledger.delivered(consumer.delivered)
            ledger.acked(consumer.acks_sent)
            for at, numbers in consumer.settled:
                ledger.settled(numbers, at)

    def _check_queues(self, acks_until: float, problems: list[str]) -> int:
        total = 0
        for queue, ledger in self._ledgers.items():
            client = Client(self._broker.port)
            try:
                found, last_tag = read_queue(client, queue)
                problems += ledger.check(found, acks_until)
                ledger.keep(found)
                total += len(found)
                # Ack all, half or none of the messages. Closing the connection requeues the rest.
                share = self._random.choice((0, 0.5, 1)) if len(found) < BACKLOG_MAX else 1
                if acked := int(share * len(found)):
                    client.send(ack_frame(last_tag - len(found) + acked, True))
                    client.call(commands.Basic.Qos(), commands.Basic.QosOk)
                    numbers = [each.number for each in found[:acked]]
                    ledger.acked(set(numbers))
                    ledger.settled(numbers, time.monotonic())
            except ValueError as error:
                problems.append(f"{queue}: {error}")
            finally:
                client.drop()
        return total

    def _check_definitions(self, loaders: list[Loader], problems: list[str]) -> None:
        definer = next(loader for loader in loaders if isinstance(loader, Definer))
        port = self._broker.port
        client = Client(port)
        client.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
        for number in sorted(definer.existing):
            name = name_of(number)
            try:
                client.send(publish(name, "", b"", persistent=False))
                ok = client.call(
                    commands.Queue.Declare(queue=name, passive=True), commands.Queue.DeclareOk
                )
                if ok.message_count != 1:
                    problems.append(f"queue {name} is not bound any more")
                client.call(commands.Queue.Purge(queue=name), commands.Queue.PurgeOk)
            except ClientError as error:
                problems.append(f"definition {name}: {error}")
                client.drop()
                client = Client(port)
        client.drop()
        gone = sorted(definer.deleted)
        for number in self._random.sample(gone, min(len(gone), 3)):
            if exists(port, commands.Queue.Declare(queue=name_of(number), passive=True)):
                problems.append(f"queue {name_of(number)} was deleted and is back")
            if exists(port, commands.Exchange.Declare(exchange=name_of(number), passive=True)):
                problems.append(f"exchange {name_of(number)} was deleted and is back")
        if exists(port, commands.Queue.Declare(queue=TRANSIENT_QUEUE, passive=True)):
            problems.append("the queue that is not durable outlived the broker")
        self._forget_definitions(definer.existing)

    def _forget_definitions(self, existing: set[int]) -> None:
        """Delete all but ten of the declared queues and exchanges, to keep later rounds fast."""
        client = Client(self._broker.port)
        for number in sorted(existing)[10:]:
            delete(client, number)
            existing.discard(number)
        client.drop()


def read_queue(client: Client, queue: str) -> tuple[list[Found], int]:
    """Consume all ready messages without acking, and return them with the last delivery tag.

    Raise ValueError if a body is corrupt.
    """
    ok = client.call(commands.Queue.Declare(queue=queue, passive=True), commands.Queue.DeclareOk)
    wanted = ok.message_count or 0
    found: list[Found] = []
    last_tag = 0
    if wanted:
        client.call(commands.Basic.Consume(queue=queue), commands.Basic.ConsumeOk)
    while len(found) < wanted:
        for event in client.receive():
            if isinstance(event, Delivery):
                found.append(Found(read_body(event.body), event.redelivered))
                last_tag = event.tag
    return found, last_tag


def exists(port: int, passive: commands.Queue.Declare | commands.Exchange.Declare) -> bool:
    """Return whether a passive declaration succeeds."""
    client = Client(port)
    try:
        if isinstance(passive, commands.Queue.Declare):
            client.call(passive, commands.Queue.DeclareOk)
        else:
            client.call(passive, commands.Exchange.DeclareOk)
    except ClientError:
        return False
    finally:
        client.drop()
    return True
