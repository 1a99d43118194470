"""Workers that share one channel-wide prefetch limit among queues with different leaders.

No fault may leak or multiply credit. At the end, a backlog in any one of the queues must therefore
fill each worker exactly to its limit.
"""

from pamqp.commands import Basic, Channel, Connection

from tests.sim.parts import Part, log_in
from tests.support.cluster.access import channel as channel_on
from tests.support.peer import Message

QUEUES = ("shared0", "shared1", "shared2")
LIMITS = (1, 2, 3, 7)


class Worker:
    def __init__(self, cluster):
        self.cluster, self.random = cluster, cluster.random
        self.peer, self.held, self.limit = None, [], 0

    def connect(self):
        node = self.random.choice(self.cluster.up() or [None])
        if node is not None:
            self.node, self.peer = node, log_in(node)
            self.open()

    def open(self):
        self.held, self.is_closing = [], False
        self.peer.send(1, Channel.Open())
        self.change_limit()
        for queue in QUEUES:
            self.consume(queue)

    def consume(self, queue):
        self.peer.send(1, Basic.Consume(queue=queue, consumer_tag=queue))

    def change_limit(self):
        self.limit = self.random.choice(LIMITS)
        self.peer.send(1, Basic.Qos(prefetch_count=self.limit, global_=True))

    def read(self):
        """Process received frames, and return whether the worker has an open channel."""
        if self.peer is None or self.peer.transport.closed:
            self.connect()
            return False
        for number, item in self.peer.waiting():
            self.peer._inbox[number].popleft()
            if isinstance(item, Message):
                self.held.append(item.tag)
            elif isinstance(item, Channel.CloseOk):
                self.open()
            elif isinstance(item, (Basic.Cancel, Channel.Close, Connection.Close)):
                self.peer.transport.close()
        return not (self.peer.transport.closed or self.is_closing)

    def step(self):
        if not self.read():
            return
        chance, queue = self.random.random(), self.random.choice(QUEUES)
        if chance < 0.1:
            self.peer.channel(1).publish(b"task", key=queue)
        elif chance < 0.11:
            self.change_limit()
        elif chance < 0.115:
            self.peer.send(1, Basic.Cancel(queue))
            self.consume(queue)
        elif chance < (0.2 if self.node.node.broker.cluster.new_leader.takeovers else 0.12):
            self.is_closing = True
            self.peer.send(1, Channel.Close(200, "", 0, 0))
        elif chance < 0.4 and self.held:
            tag = self.held.pop(0)
            self.peer.send(1, Basic.Nack(tag, requeue=True) if chance < 0.15 else Basic.Ack(tag))

    def finish_work(self):
        """Acknowledge all deliveries, and return whether the worker was idle."""
        if not self.read():
            return False
        held, self.held = self.held, []
        for tag in held:
            self.peer.send(1, Basic.Ack(tag))
        return not held

    def close(self):
        """Do nothing: the worker stays connected for `SharingWorkers.check`."""


class SharingWorkers(Part):
    def __init__(self, run):
        super().__init__(run)
        self.workers = [Worker(self.cluster) for _ in range(3)]

    def declare(self, channel):
        nodes = list(self.cluster.nodes)
        for number, queue in enumerate(QUEUES):
            declaring = channel_on(self.cluster, nodes[number % len(nodes)])
            declaring.declare_queue(queue, durable=True, arguments={"x-queue-type": "quorum"})
            declaring.peer.close()

    def clients(self):
        return self.workers

    def faults(self):
        return {self.run.drain: 3, self.run.rebalance: 3}

    def check(self, channel):
        for queue in QUEUES:
            self.finish_work()
            count = channel.declare_queue(queue, passive=True).consumer_count
            assert count == len(self.workers), f"{queue} has {count} consumers"
            for _ in range(sum(each.limit for each in self.workers) + 1):
                channel.publish(b"task", key=queue)
            self.cluster.advance(1.0)
            for each in self.workers:
                assert each.read(), "a worker was disconnected after the faults"
                assert len(each.held) == each.limit, f"{queue}: {each.held}, limit {each.limit}"
        self.finish_work()
        for each in self.workers:
            each.peer.transport.close()

    def finish_work(self):
        for _ in range(1000):
            self.cluster.advance(0.05)
            if sum(each.finish_work() for each in self.workers) == len(self.workers):
                return
        raise AssertionError("the workers never became idle")
