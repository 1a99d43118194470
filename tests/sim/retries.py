"""Workers fail most of their attempts while nodes fail too.

A message is delayed after each failed attempt, and dead-lettered after several. Despite leader
changes, it must be processed at least once or reach the dead-letter queue.
"""

from pamqp.commands import Basic

from tests.sim.parts import Part, drain_bodies
from tests.sim.transactions import Caller
from tests.support.peer import Message

WORK, DEAD = "work to retry", "failed work"
COUNT = 60
ATTEMPTS_MAX = 4
ARGUMENTS = {
    "x-queue-type": "quorum",
    "x-delayed-retry-type": "all",
    "x-delayed-retry-min": 20,
    "x-delayed-retry-max": 2000,
    "x-delayed-retry-multiplier": 3,
    "x-delivery-limit": ATTEMPTS_MAX,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": DEAD,
}
# All retry delays end within this time.
REST_S = 3.0


class Worker(Caller):
    """A consumer that fails most of its deliveries."""

    opening = (Basic.Qos(prefetch_count=4), Basic.Consume(queue=WORK, consumer_tag=WORK))

    def connect(self):
        super().connect()
        self.taken = []

    def hear(self, item):
        if isinstance(item, Message):
            self.taken.append(item)
        elif isinstance(item, Basic.Cancel):
            self.close()

    def act(self, channel):
        if not self.taken or self.random.random() > 0.1:
            return
        message = self.taken.pop(self.random.randrange(len(self.taken)))
        chance = self.random.random()
        if chance < 0.2:
            self.part.done.add(message.body)
            channel.ack(message.tag)
        elif chance < 0.6:
            channel.reject(message.tag)
        else:
            channel.nack(message.tag)


class Retries(Part):
    """A replicated queue with delayed retries, and its workers."""

    def __init__(self, run):
        super().__init__(run)
        self.done = set()

    def declare(self, channel):
        channel.declare_queue(WORK, durable=True, arguments=ARGUMENTS)
        channel.declare_queue(DEAD, durable=True, arguments={"x-queue-type": "quorum"})
        channel.confirm()
        for number in range(COUNT):
            properties = Basic.Properties(delivery_mode=2)
            channel.publish(b"%d" % number, key=WORK, properties=properties)
        channel.expect_confirms(COUNT)

    def clients(self):
        return [Worker(self) for _ in range(3)]

    def check(self, channel):
        if any(part.loses for part in self.run.parts):
            # Unreplicated queues are lost with their node.
            return
        self.cluster.advance(REST_S)
        dead = drain_bodies(channel, DEAD)
        left = drain_bodies(channel, WORK)
        lost = {b"%d" % number for number in range(COUNT)} - self.done - {*dead, *left}
        assert not lost, f"neither processed nor dead: {sorted(lost)}"
