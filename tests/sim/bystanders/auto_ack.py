"""An auto-ack client that stays connected receives every confirmed message of its queue."""

from pamqp.commands import Basic, Confirm, Connection, Queue

from tests.sim.bystanders.client import Client, paused
from tests.support.messages import PERSISTENT
from tests.support.peer import Message

INTERVAL_S = 0.3


class Feed:
    """A durable queue, a publisher and a consumer, each on a random node."""

    subscribes = True

    def __init__(self, cluster, random, name):
        name = random.choice((name, f"one.{name}"))
        self._cluster, self._name, self._count, self._due_at = cluster, name, 0, 0.0
        arguments = {"x-queue-type": random.choice(("quorum", "classic", "classic"))}
        declare = Queue.Declare(queue=name, durable=True, arguments=arguments)
        Client(random.choice(cluster.up()), declare)
        cluster.advance(1.0)
        self._publisher = Client(random.choice(cluster.up()), Confirm.Select())
        consume = [Basic.Consume(queue=name, no_ack=True)] * self.subscribes
        self._consumer = Client(random.choice(cluster.up()), *consume)
        cluster.advance(0.2)

    def step(self):
        with paused(self._cluster):
            if self._cluster.now >= self._due_at and not self._publisher.is_closed():
                self._due_at = self._cluster.now + INTERVAL_S
                self._count += 1
                body = b"%d" % self._count
                self._publisher.channel.publish(body, key=self._name, properties=PERSISTENT)

    def check(self):
        consumer, received = self._consumer, self._consumer.got(Message)
        if consumer.peer.transport.closed or consumer.got(Connection.Close):
            return
        if consumer.is_closed() or consumer.got(Basic.Cancel):
            # The queue's node has restarted or stayed away, and must still have the rest.
            successor = Client(consumer.node, Basic.Consume(queue=self._name, no_ack=True))
            self._cluster.advance(1.0)
            received += successor.got(Message)
        missing = self._publisher.answers()[Basic.Ack] - {int(each.body) for each in received}
        assert not missing, f"the consumer of {self._name} never got {sorted(missing)}"


class TemporaryFeed(Feed):
    """The queue is the consumer's own, and ends with it."""

    def __init__(self, cluster, random, name):
        name = random.choice((name, f"one.{name}"))
        self._cluster, self._name, self._count, self._due_at = cluster, name, 0, 0.0
        declare = Queue.Declare(queue=name, **{random.choice(("exclusive", "auto_delete")): True})
        consume = Basic.Consume(queue=name, no_ack=True)
        self._consumer = Client(random.choice(cluster.up()), declare, consume)
        self._publisher = Client(random.choice(cluster.up()), Confirm.Select())
        cluster.advance(0.5)


class PolledFeed(Feed):
    """The consumer sends a basic.get whenever a message is published, and at the end."""

    subscribes = False
    _gets = 0

    def step(self):
        count = self._count
        super().step()
        if self._count > count:
            with paused(self._cluster):
                self._get()

    def _get(self):
        answers = len(self._consumer.got((Message, Basic.GetEmpty)))
        if answers == self._gets and not self._consumer.is_closed():
            self._gets += 1
            self._consumer.channel.send(Basic.Get(queue=self._name, no_ack=True))

    def check(self):
        # One more get than the open one must find the queue empty.
        empty = len(self._consumer.got(Basic.GetEmpty)) + 2
        for _ in range(2 * self._count + 50):
            if self._consumer.is_closed() or len(self._consumer.got(Basic.GetEmpty)) >= empty:
                break
            self._get()
            self._cluster.advance(0.05)
        super().check()


class RestartedFeed(Feed):
    """The consumer keeps cancelling and consuming again, also with deliveries in flight."""

    subscribes = False
    _commands = 0

    def __init__(self, cluster, random, name):
        super().__init__(cluster, random, name)
        self._period = random.randint(2, 20)
        self._toggle()

    def step(self):
        count = self._count
        super().step()
        if self._count > count and self._count % self._period == 0:
            with paused(self._cluster):
                self._toggle()

    def _toggle(self):
        answers = len(self._consumer.got((Basic.ConsumeOk, Basic.CancelOk)))
        if answers == self._commands and not self._consumer.is_closed():
            consume = Basic.Consume(queue=self._name, consumer_tag="tag", no_ack=True)
            self._consumer.channel.send(Basic.Cancel("tag") if answers % 2 else consume)
            self._commands += 1

    def check(self):
        self._cluster.advance(0.5)
        if self._commands % 2 == 0:
            self._toggle()
        self._cluster.advance(1.0)
        super().check()
