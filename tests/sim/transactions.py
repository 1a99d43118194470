"""Workers consume from one queue, publish the result to another and ack, in one transaction.

The two queues have different leaders. Whatever fails, an input must not be removed before its
output is durable. In a cluster both may survive, and the output is then produced again.
"""

from pamqp import commands
from pamqp.commands import Basic, Tx

from tests.sim.parts import Part, drain_bodies, log_in
from tests.support.peer import Message, Peer

TOKENS = 20
PERSISTENT = Basic.Properties(delivery_mode=2)


class Caller:
    """A non-blocking client with one channel, which reconnects after losing its connection."""

    # Methods sent right after the channel is opened.
    opening = ()
    user = "guest"

    def __init__(self, part):
        self.part, self.cluster, self.random = part, part.cluster, part.random
        self.peer = None

    def step(self):
        """Process received frames, then perform a random action."""
        if self.peer is None or self.peer.transport.closed:
            self.connect()
        elif self.read():
            if self.random.random() > 0.997:
                self.close()
            else:
                self.act(self.peer.channel(1))

    def read(self):
        """Process received frames, and return whether the connection is still usable."""
        for number, item in self.peer.waiting():
            self.peer._inbox[number].popleft()
            if isinstance(item, (commands.Connection.Close, commands.Channel.Close)):
                self.close()
            else:
                self.hear(item)
            if self.peer is None:
                return False
        return True

    def choose_node(self):
        """Return a random running node, or None."""
        return self.random.choice(self.cluster.up() or [None])

    def connect(self):
        node = self.choose_node()
        if node is None:
            return
        self.peer = log_in(node, {"consumer_cancel_notify": True}, user=self.user)
        for frame in (commands.Channel.Open(), *self.opening):
            self.peer.send(1, frame)

    def close(self):
        """Disconnect, abandoning any requests in flight."""
        if self.peer is not None and not self.peer.transport.closed:
            self.peer.transport.close()
        self.peer = None


class Worker(Caller):
    """Moves tokens back and forth between two queues."""

    opening = (Tx.Select(), Basic.Qos(prefetch_count=3))

    def __init__(self, part, places):
        super().__init__(part)
        self.places = places

    def connect(self):
        super().connect()
        self.taken, self.is_committing = [], False
        if self.peer is not None:
            for name in self.places:
                self.peer.send(1, Basic.Consume(queue=name, consumer_tag=name))

    def hear(self, item):
        if isinstance(item, Message):
            self.taken.append(item)
        elif isinstance(item, Tx.CommitOk):
            self.is_committing = False
            self.part.committed += 1
        elif isinstance(item, Basic.Cancel):
            name = item.consumer_tag
            if self.is_committing:
                self.close()
            else:
                self.peer.send(1, Basic.Consume(queue=name, consumer_tag=name))

    def act(self, channel):
        """Move some received tokens to the other queue, in one transaction."""
        if self.is_committing or not self.taken or self.random.random() > 0.2:
            return
        for _ in range(self.random.randint(1, len(self.taken))):
            message = self.taken.pop(self.random.randrange(len(self.taken)))
            there = self.places[message.method.consumer_tag == self.places[0]]
            channel.publish(message.body, key=there, properties=PERSISTENT)
            channel.ack(message.tag)
        self.is_committing = True
        channel.send(Tx.Commit())


class Transactions(Part):
    """A pair of replicated queues and a pair of unreplicated ones, each split across nodes."""

    places = (("in", "out"), ("in alone", "out alone"))

    def declare(self, channel):
        self.committed = 0
        channel.confirm()
        for places, kind in zip(self.places, ("quorum", "classic"), strict=True):
            for name, node in zip(places, self.cluster.nodes.values(), strict=False):
                peer = Peer(node.transport())
                peer.handshake()
                arguments = {"x-queue-type": kind}
                peer.open_channel().declare_queue(name, durable=True, arguments=arguments)
                peer.transport.close()
            for number in range(TOKENS):
                channel.publish(b"%d" % number, key=places[0], properties=PERSISTENT)
        channel.expect_confirms(TOKENS * len(self.places))

    def clients(self):
        return [Worker(self, places) for places in self.places for _ in range(2)]

    def check(self, channel):
        if any(part.loses for part in self.run.parts):
            # Unreplicated queues are lost with their node.
            return
        for places in self.places:
            found = [body for name in places for body in drain_bodies(channel, name)]
            lost = {b"%d" % number for number in range(TOKENS)} - set(found)
            assert not lost, f"neither in '{places[0]}' nor in '{places[1]}': {sorted(lost)}"
