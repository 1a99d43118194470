"""The clients that work while faults are injected. None of them waits for a reply."""

from pamqp.commands import Basic, Channel, Confirm, Connection, Queue

from tests.sim.features.queues import GROUP, ID
from tests.sim.parts import log_in
from tests.support.odd_headers import LATIN_1, publish_with
from tests.support.peer import Message


def properties_of(body):
    """Return the properties of a persistent message that has an id and belongs to a group."""
    return Basic.Properties(delivery_mode=2, headers={ID: body.decode(), GROUP: int(body) % 5})


class Client:
    """A client of one site, which reconnects to a random node after losing its connection."""

    def __init__(self, run, site):
        self.site, self.random, self.ledger = site, run.random, run.ledger
        self.peer = None

    def step(self):
        if self.peer is not None:
            self.read()
        if self.peer is not None:
            self.act()
        elif self.site.up() and self.random.random() < 0.2:
            self.peer = log_in(self.random.choice(self.site.up()))
            self.peer.send(1, Channel.Open())
            self.on_connected()

    def read(self):
        peer = self.peer
        for number, item in peer.waiting():
            peer._inbox[number].popleft()
            if isinstance(item, (Connection.Close, Channel.Close, Basic.Cancel)):
                peer.transport.close()
            else:
                self.receive(item)
        if peer.transport.closed:
            self.peer = None

    def close(self):
        if self.peer is not None:
            self.peer.transport.close()
            self.read()

    def on_connected(self):
        """Prepare a new channel."""

    def receive(self, item):
        """Handle a method or a message."""

    def act(self):
        """Perform a random action."""


class Publisher(Client):
    """Publishes to all routes that start in its site, and never repeats a message."""

    def __init__(self, run, site):
        super().__init__(run, site)
        self._entries = [
            (route, exchange, key)
            for route in run.scenario.routes
            for entry_site, exchange, key in route.entries
            if entry_site is site
        ]

    def on_connected(self):
        self._unconfirmed, self._count = {}, 0
        self.peer.send(1, Confirm.Select())

    def receive(self, item):
        if isinstance(item, (Basic.Ack, Basic.Nack)):
            for number in list(self._unconfirmed):
                if number == item.delivery_tag or (item.multiple and number < item.delivery_tag):
                    body = self._unconfirmed.pop(number)
                    if isinstance(item, Basic.Ack):
                        self.ledger.confirmed.add(body)

    def act(self):
        if self._entries and self.random.random() < 0.2:
            route, exchange, key = self.random.choice(self._entries)
            self._count += 1
            self._unconfirmed[self._count] = body = self.ledger.new_body(route, self.peer)
            channel = self.peer.channel(1)
            if route.has_odd_messages and int(body) % 7 == 0:
                publish_with(channel, key, body, LATIN_1)
            else:
                channel.publish(body, exchange=exchange, key=key, properties=properties_of(body))


class Worker(Client):
    """A slow consumer of one queue. It disconnects occasionally, unless `is_steady` is set."""

    def __init__(self, run, site, queue, is_steady=False):
        super().__init__(run, site)
        self.queue = (site, queue)
        self._is_steady = is_steady

    def on_connected(self):
        self._tags = []
        self.peer.send(1, Basic.Qos(prefetch_count=3))
        self.peer.send(1, Basic.Consume(queue=self.queue[1]))

    def receive(self, item):
        if isinstance(item, Message):
            self._tags.append(item.method.delivery_tag)
            self.ledger.record(self.queue, item.body, is_repeat=item.method.redelivered)

    def act(self):
        chance = self.random.random()
        if chance < 0.01 and not self._is_steady:
            self.close()
        elif chance < 0.2 and self._tags:
            self.peer.send(1, Basic.Ack(self._tags.pop(0)))


class Binder(Client):
    """A client that keeps binding and unbinding a queue."""

    def __init__(self, run, site, queue, exchange):
        super().__init__(run, site)
        self._queue, self._exchange = queue, exchange

    def act(self):
        if self.random.random() < 0.04:
            method = self.random.choice((Queue.Bind, Queue.Unbind))
            key = f"key-{self.random.randrange(5)}"
            self.peer.send(1, method(queue=self._queue, exchange=self._exchange, routing_key=key))
