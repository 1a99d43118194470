"""Queues are deleted with `if-empty` while publishes to them are in flight, and nodes fail too.

Nobody consumes from these queues. A publish that is confirmed and not returned must therefore keep
its queue from being deleted.
"""

from pamqp.commands import Basic, Confirm, Queue

from tests.sim.parts import Part
from tests.sim.transactions import PERSISTENT, Caller
from tests.support.peer import Message

QUEUE_TYPES = ("quorum", "quorum", "classic")


class Deleter(Caller):
    """Declares one queue after another, and deletes each one if it is empty."""

    def connect(self):
        super().connect()
        self.is_waiting = False
        self.queue = None

    def hear(self, item):
        self.is_waiting = False
        if isinstance(item, Queue.DeclareOk):
            self.queue = item.queue

    def act(self, channel):
        if self.is_waiting or self.random.random() > 0.2:
            return
        self.is_waiting = True
        if self.queue is None:
            self.part.declared_count += 1
            arguments = {"x-queue-type": self.random.choice(QUEUE_TYPES)}
            name = f"if empty {self.part.declared_count}"
            channel.send(Queue.Declare(queue=name, durable=True, arguments=arguments))
        else:
            channel.send(Queue.Delete(queue=self.queue, if_empty=True))
            self.part.target, self.queue = self.queue, None


class LatePublisher(Caller):
    """Publishes to the queue whose deletion was requested last."""

    opening = (Confirm.Select(),)

    def connect(self):
        super().connect()
        self.sequence = 0
        self.unconfirmed = {}

    def hear(self, item):
        if isinstance(item, Message):
            self.part.returned.add(item.body)
        elif isinstance(item, (Basic.Ack, Basic.Nack)):
            for number in list(self.unconfirmed):
                if number == item.delivery_tag or (item.multiple and number < item.delivery_tag):
                    body = self.unconfirmed.pop(number)
                    if isinstance(item, Basic.Ack):
                        self.part.confirmed.add(body)

    def act(self, channel):
        if self.part.target is None or self.random.random() > 0.1:
            return
        self.sequence += 1
        self.part.published_count += 1
        body = f"{self.part.target}/{self.part.published_count}".encode()
        self.unconfirmed[self.sequence] = body
        channel.publish(body, key=self.part.target, properties=PERSISTENT, mandatory=True)


class ConditionalDeletions(Part):
    """Durable queues that are deleted only if they are empty."""

    def __init__(self, run):
        super().__init__(run)
        self.declared_count = self.published_count = 0
        self.target = None
        self.confirmed, self.returned = set(), set()

    def clients(self):
        return [Deleter(self), Deleter(self), LatePublisher(self), LatePublisher(self)]

    def check(self, channel):
        if any(part.loses for part in self.run.parts):
            return
        found = set()
        for name in list(self.cluster.up()[0].node.broker.vhosts["/"].queues):
            if name.startswith("if empty"):
                found.update(channel.get_bodies(name))
        lost = self.confirmed - self.returned - found
        assert not lost, f"confirmed, and deleted with an empty queue: {sorted(lost)}"
