"""Workers reject messages while the dead-letter route comes and goes, and nodes fail too.

The queue asks for `at-least-once`, and its length limit causes dead letters too. Its exchange and
bindings are often missing, and so is a target that is always full. Once the route is restored,
every message must be in a queue.
"""

from pamqp.commands import Basic, Channel, Exchange, Queue

from amqbroker.queues.states import DEAD_LETTERING, count_in
from tests.sim.parts import Part, drain_bodies, log_in
from tests.sim.transactions import Caller
from tests.support.peer import Message

WORK, DEAD, FULL, EXCHANGE = "work to reject", "rejected work", "no room", "rejects"
COUNT = 80
QUORUM = {"x-queue-type": "quorum"}
AT_LEAST_ONCE = {"x-dead-letter-exchange": EXCHANGE, "x-dead-letter-strategy": "at-least-once"}
NO_ROOM = {"x-max-length": 0, "x-overflow": "reject-publish"}

DECLARE_EXCHANGE = Exchange.Declare(exchange=EXCHANGE, exchange_type="fanout", durable=True)
ADD_ROUTE = (DECLARE_EXCHANGE, Queue.Bind(queue=DEAD, exchange=EXCHANGE))
REMOVE_ROUTE = (Queue.Unbind(queue=DEAD, exchange=EXCHANGE),)
ADD_FULL_TARGET = (
    DECLARE_EXCHANGE,
    Queue.Declare(queue=FULL, durable=True, arguments=QUORUM | NO_ROOM),
    Queue.Bind(queue=FULL, exchange=EXCHANGE),
)
DELETE_FULL_TARGET = (Queue.Delete(queue=FULL),)
DELETE_EXCHANGE = (Exchange.Delete(exchange=EXCHANGE),)
CHANGES = (
    ADD_ROUTE,
    REMOVE_ROUTE,
    ADD_FULL_TARGET,
    ADD_FULL_TARGET + REMOVE_ROUTE,
    DELETE_FULL_TARGET,
    DELETE_EXCHANGE,
)
# The restored route delivers all dead letters within this time.
REST_S = 3.0


class Worker(Caller):
    """Rejects every message."""

    opening = (Basic.Qos(prefetch_count=3), Basic.Consume(queue=WORK, consumer_tag=WORK))

    def connect(self):
        super().connect()
        self.tags = []

    def hear(self, item):
        if isinstance(item, Message):
            self.tags.append(item.tag)
        elif isinstance(item, Basic.Cancel):
            self.close()

    def act(self, channel):
        if self.tags and self.random.random() < 0.05:
            channel.reject(self.tags.pop(self.random.randrange(len(self.tags))), requeue=False)


class Rewirer(Caller):
    """Changes the dead-letter route, without waiting for replies."""

    def hear(self, item):
        """Ignore the replies: the guarantee holds whichever changes take effect."""

    def act(self, channel):
        if self.random.random() < 0.02:
            for method in self.random.choice(CHANGES):
                channel.send(method)


class DeadLetters(Part):
    """A replicated `at-least-once` queue whose targets come and go."""

    def declare(self, channel):
        limit = {"x-max-length": COUNT * 3 // 4}
        channel.declare_queue(WORK, durable=True, arguments=QUORUM | AT_LEAST_ONCE | limit)
        channel.declare_queue(DEAD, durable=True, arguments=QUORUM)
        channel.confirm()
        for number in range(COUNT):
            properties = Basic.Properties(delivery_mode=2)
            channel.publish(b"%d" % number, key=WORK, properties=properties)
        channel.expect_confirms(COUNT)

    def clients(self):
        return [Worker(self), Worker(self), Rewirer(self)]

    def healed(self):
        peer = log_in(self.cluster.up()[0])
        for method in (Channel.Open(), *DELETE_FULL_TARGET, *ADD_ROUTE):
            peer.send(1, method)
        self.cluster.advance(REST_S)
        peer.transport.close()
        self.cluster.advance(1.0)

    def check(self, channel):
        if any(part.loses for part in self.run.parts):
            # Unreplicated queues are lost with their node.
            return
        found = {*drain_bodies(channel, WORK), *drain_bodies(channel, DEAD)}
        for node in self.cluster.up():
            waiting = count_in(node.node.broker.vhosts["/"].queues[WORK], DEAD_LETTERING)
            assert waiting == 0, f"{waiting} dead letters wait on {node.name} despite their route"
        lost = {b"%d" % number for number in range(COUNT)} - found
        assert not lost, f"rejected and lost: {sorted(lost)}"
