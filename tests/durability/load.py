"""Clients that load the broker until it dies by publishing, consuming and changing definitions.

Each runs in its own thread until its connection is lost, and records what it sent and received. The
records are read only after the thread has finished.
"""

import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from itertools import count
from random import Random

from pamqp import commands, frame

from tests.support.client import (
    CHANNEL,
    Client,
    ClientError,
    Confirm,
    Delivery,
    Event,
    ack_frame,
    nack_frame,
    publish,
)

from .ledger import NUMBERS_PER_PUBLISHER, make_body, read_body

# The route name that stands for the fanout exchange. All other route names are queues.
FANOUT = "to-some"
LARGE_BODY_BYTES = 200_000


class Loader(threading.Thread):
    """A client thread that runs until it is disconnected. `fault` describes any broker error."""

    def __init__(self, port: int, seed: int) -> None:
        super().__init__()
        self._port = port
        self.random = Random(seed)
        self.fault = ""

    def run(self) -> None:
        """Generate load until the broker dies, then process the events that are still buffered."""
        with suppress(ClientError):
            client = Client(self._port)
            try:
                with suppress(ClientError):
                    self.work(client)
                while True:
                    self.handle_events(client.receive())
            finally:
                client.drop()

    def work(self, client: Client) -> None:
        """Generate load until ClientError is raised."""
        raise NotImplementedError

    def handle_events(self, events: list[Event]) -> None:
        """Record events received from the broker."""
        raise NotImplementedError


class Sent:
    """A published message, its target queues, and whether it was confirmed."""

    __slots__ = ("confirmed", "number", "persistent", "queues")

    def __init__(self, number: int, queues: tuple[str, ...], persistent: bool) -> None:
        self.number = number
        self.queues = queues
        self.persistent = persistent
        self.confirmed = False


class Publisher(Loader):
    """A client that publishes bursts in confirm mode, with a limit on unconfirmed messages."""

    def __init__(
        self, port: int, seed: int, numbers: count[int], routes: Mapping[str, tuple[str, ...]]
    ) -> None:
        super().__init__(port, seed)
        self._numbers = numbers
        self._routes = routes
        self.sent: list[Sent] = []
        # Length of the prefix of `sent` that is fully confirmed.
        self._confirmed = 0

    def work(self, client: Client) -> None:
        client.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
        burst = self.random.choice((1, 5, 20, 100))
        while True:
            client.send(b"".join(self._next() for _ in range(self.random.randint(1, burst))))
            while self._confirmed < len(self.sent) - burst:
                self.handle_events(client.receive())

    def _next(self) -> bytes:
        random = self.random
        route = random.choice(list(self._routes))
        number = next(self._numbers)
        persistent = random.random() < 0.95
        self.sent.append(Sent(number, self._routes[route], persistent))
        kind = random.random()
        size = random.randint(1, 400)
        if kind < 0.05:
            size = 0
        elif kind > 0.998:
            size = LARGE_BODY_BYTES
        exchange, key = (FANOUT, "") if route == FANOUT else ("", route)
        return publish(exchange, key, make_body(number, size), persistent=persistent)

    def handle_events(self, events: list[Event]) -> None:
        """Record confirms."""
        for event in events:
            if not isinstance(event, Confirm):
                continue
            if not event.acked:
                self.fault = f"message {self.sent[event.tag - 1].number} was nacked"
            first = self._confirmed if event.multiple else event.tag - 1
            for sent in self.sent[first : event.tag]:
                sent.confirmed = event.acked
            while self._confirmed < len(self.sent) and self.sent[self._confirmed].confirmed:
                self._confirmed += 1


class Committer(Publisher):
    """A transactional publisher. Each commit-ok confirms the messages since the previous one."""

    def work(self, client: Client) -> None:
        client.call(commands.Tx.Select(), commands.Tx.SelectOk)
        commit = frame.marshal(commands.Tx.Commit(), CHANNEL)
        while True:
            burst = self.random.randint(1, 30)
            client.send(b"".join(self._next() for _ in range(burst)) + commit)
            while self._confirmed < len(self.sent):
                self.handle_events(client.receive())

    def handle_events(self, events: list[Event]) -> None:
        """Record commits."""
        for event in events:
            if isinstance(event, commands.Tx.CommitOk):
                for sent in self.sent[self._confirmed :]:
                    sent.confirmed = True
                self._confirmed = len(self.sent)


class Consumer(Loader):
    """A consumer that acks most messages, requeues some, and leaves some unacknowledged.

    `known` holds the messages left from the previous round, which have all been delivered before.
    """

    def __init__(self, port: int, seed: int, queue: str, known: set[int]) -> None:
        super().__init__(port, seed)
        self._queue = queue
        self._delivered_before = known
        self.delivered: set[int] = set()
        self.acks_sent: set[int] = set()
        # Groups of messages whose acks the broker has certainly received, each with a timestamp.
        self.settled: list[tuple[float, list[int]]] = []
        # Numbers of the unacknowledged messages, by delivery tag.
        self._unacked: dict[int, int] = {}
        # A basic.qos round trip proves that the broker has read all earlier acks. These are the
        # messages acked since the last such probe, and those that the pending probe covers.
        self._acked: list[int] = []
        self._probed: list[int] | None = None
        self._last: dict[int, int] = {}

    def work(self, client: Client) -> None:
        """Consume messages and settle them at random."""
        prefetch = self.random.choice((1, 10, 200))
        qos = frame.marshal(commands.Basic.Qos(prefetch_count=prefetch), CHANNEL)
        client.send(qos)
        client.expect(commands.Basic.QosOk)
        client.send(frame.marshal(commands.Basic.Consume(queue=self._queue), CHANNEL))
        while True:
            self.handle_events(client.receive())
            frames = self._settle(len(self._unacked) >= prefetch)
            if self._probed is None and self._acked:
                self._probed, self._acked = self._acked, []
                frames += qos
            if frames:
                client.send(frames)

    def handle_events(self, events: list[Event]) -> None:
        """Record deliveries and the replies to basic.qos probes."""
        for event in events:
            if isinstance(event, Delivery):
                try:
                    self._take(event, read_body(event.body))
                except ValueError as error:
                    self.fault = str(error)
            elif isinstance(event, commands.Basic.QosOk) and self._probed is not None:
                self.settled.append((time.monotonic(), self._probed))
                self._probed = None

    def _take(self, delivery: Delivery, number: int) -> None:
        if number in self.acks_sent or number in self._unacked.values():
            self.fault = f"message {number} was delivered twice"
        if not delivery.redelivered:
            if number in self.delivered or number in self._delivered_before:
                self.fault = f"message {number} was delivered before and does not say redelivered"
            publisher = number // NUMBERS_PER_PUBLISHER
            if number < self._last.get(publisher, -1):
                self.fault = f"message {number} came after {self._last[publisher]}"
            self._last[publisher] = number
        self.delivered.add(number)
        self._unacked[delivery.tag] = number

    def _settle(self, is_full: bool) -> bytes:
        """Return frames that settle some of the unacknowledged messages."""
        if not self._unacked:
            return b""
        chance = self.random.random()
        if chance < 0.3 or is_full:
            last = max(self._unacked)
            self._ack(list(self._unacked))
            return ack_frame(last, True)
        some = [tag for tag in self._unacked if self.random.random() < 0.5]
        if chance < 0.7:
            self._ack(some)
            return b"".join(ack_frame(tag, False) for tag in some)
        if chance < 0.8:
            for tag in some[:5]:
                del self._unacked[tag]
            return b"".join(nack_frame(tag, False, True) for tag in some[:5])
        return b""

    def _ack(self, tags: list[int]) -> None:
        numbers = [self._unacked.pop(tag) for tag in tags]
        self.acks_sent.update(numbers)
        self._acked += numbers


class Definer(Loader):
    """A client that declares and deletes durable queues, each bound to its own exchange.

    `existing` and `deleted` hold only those whose state the broker has confirmed.
    """

    def __init__(self, port: int, seed: int, numbers: count[int], existing: set[int]) -> None:
        super().__init__(port, seed)
        self._numbers = numbers
        self.existing = existing
        self.deleted: set[int] = set()

    def work(self, client: Client) -> None:
        """Declare and delete queues at random. Delete one only while at least five exist."""
        while True:
            if len(self.existing) < 5 or self.random.random() < 0.5:
                number = next(self._numbers)
                declare(client, number)
                self.existing.add(number)
            else:
                number = self.random.choice(sorted(self.existing))
                self.existing.discard(number)
                delete(client, number)
                self.deleted.add(number)

    def handle_events(self, events: list[Event]) -> None:
        """Ignore replies that are read only after the broker has died."""


def name_of(number: int) -> str:
    """Return the name shared by the queue and the exchange with this number."""
    return f"defined-{number}"


def declare(client: Client, number: int) -> None:
    """Declare a queue and an exchange, and bind them."""
    name = name_of(number)
    client.call(commands.Queue.Declare(queue=name, durable=True), commands.Queue.DeclareOk)
    client.call(
        commands.Exchange.Declare(exchange=name, exchange_type="fanout", durable=True),
        commands.Exchange.DeclareOk,
    )
    client.call(commands.Queue.Bind(queue=name, exchange=name), commands.Queue.BindOk)


def delete(client: Client, number: int) -> None:
    name = name_of(number)
    client.call(commands.Queue.Delete(queue=name), commands.Queue.DeleteOk)
    client.call(commands.Exchange.Delete(exchange=name), commands.Exchange.DeleteOk)
