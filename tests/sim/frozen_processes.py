"""A node freezes until the cluster has removed it, while its clients keep sending.

On resuming, it reads the buffered client data and the closure of its peer connections in a single
turn. It may be killed before it learns about the new leaders of its queues. With half of
the seeds, a client also publishes to a queue that has been declared during the freeze.
"""

from pamqp.commands import Basic, Channel, Confirm, Queue

from tests.sim.messages import QUEUES
from tests.sim.parts import Part, log_in

PERSISTENT = Basic.Properties(delivery_mode=2)
# The channel numbers for publishes, queue declarations and queue deletions.
PUBLISHES, DECLARES, DELETES = 1, 2, 3


class Client:
    """A client that sends requests while its node is frozen."""

    def __init__(self, part, node):
        self.part, self.peer = part, log_in(node)
        for channel in (PUBLISHES, DECLARES, DELETES):
            self.peer.send(channel, Channel.Open())
        self.peer.send(PUBLISHES, Confirm.Select())
        # Its unconfirmed messages, by sequence number.
        self.waiting = {}
        self.declared, self.deleted = "", ""

    def ask(self):
        """Publish some messages, declare a queue, and delete another one."""
        part = self.part
        part.count += 1
        for number in range(1, part.random.choice((2, 5))):
            body = f"frozen{part.count} {number}".encode()
            queue = part.random.choice(QUEUES)
            part.run.published[body] = queue
            self.waiting[number] = body
            self.peer.channel(PUBLISHES).publish(body, key=queue, properties=PERSISTENT)
        doomed = max(part.declared - part.doomed - part.kept, default="")
        part.doomed.add(doomed)
        self.ask_for_queues(f"declared-{part.count}", doomed)

    def ask_for_queues(self, declared, deleted):
        """Declare a queue, and delete another one."""
        self.declared, self.deleted = declared, deleted
        arguments = {"x-queue-type": "quorum"}
        frame = Queue.Declare(queue=declared, durable=True, arguments=arguments)
        self.peer.send(DECLARES, frame)
        if deleted:
            self.peer.send(DELETES, Queue.Delete(queue=deleted))

    def publish_to_declared(self, other):
        """Publish to the queue that another client has declared, if it has got its reply."""
        other.hear()
        if other.declared in self.part.declared:
            body = self.waiting[1] = f"frozen late {other.declared}".encode()
            self.part.late_publishes[body] = other.declared
            self.peer.channel(PUBLISHES).publish(body, key=other.declared, properties=PERSISTENT)

    def hear(self):
        """Record the confirms and replies that have arrived."""
        for channel, item in self.peer.waiting():
            self.peer._inbox[channel].popleft()
            if isinstance(item, Queue.DeclareOk):
                self.part.declared.add(self.declared)
            elif isinstance(item, Queue.DeleteOk):
                self.part.deleted.add(self.deleted)
            elif isinstance(item, (Basic.Ack, Basic.Nack)):
                for number in [each for each in self.waiting if each <= item.delivery_tag]:
                    if number == item.delivery_tag or item.multiple:
                        body = self.waiting.pop(number)
                        if isinstance(item, Basic.Ack):
                            self.part.record_confirm(body)


class FrozenProcesses(Part):
    """Freezes nodes for some seconds while their clients keep sending."""

    def __init__(self, run):
        super().__init__(run)
        self.count = 0
        self.asking = []
        # The queues with an acknowledged declaration, an acknowledged deletion, and a requested
        # deletion.
        self.declared, self.deleted, self.doomed = set(), set(), set()
        self.has_late_publishes = run.seed % 4 in (1, 2)
        # The queue of each message that was sent to a frozen node which did not know that queue.
        self.late_publishes, self.late_confirms = {}, []
        # The queues that no client may delete.
        self.kept = set()

    def record_confirm(self, body):
        if body in self.late_publishes:
            self.late_confirms.append(body)
        else:
            self.run.confirmed.add(body)

    def clients(self):
        return [self]

    def step(self):
        for client in self.asking:
            client.hear()

    def close(self):
        self.step()
        for client in self.asking:
            client.peer.transport.close()
        self.asking = []

    def faults(self):
        return {self.freeze: 2}

    def freeze(self, cluster, node):
        """Heal the cluster, and then freeze a node while its clients send requests."""
        for each in cluster.nodes.values():
            each.disk_is_full = False
        cluster.heal()
        if node in cluster.gone:
            return
        own, twin = Client(self, node), Client(self, node)
        other = Client(self, self.random.choice(cluster.up()))
        self.asking += [own, twin, other]
        if self.has_late_publishes:
            late = Client(self, node)
            declarer = Client(self, next((each for each in cluster.up() if each is not node), node))
            self.asking += [late, declarer]
        cluster.advance(1.0)
        cluster.is_busy = True
        if self.random.random() < 0.5:
            other.ask()
            for _ in range(self.random.choice((0, 1, 3, 6, 10))):
                cluster.step()
        cluster.is_busy = False
        cluster.hung = {node.name}
        if self.has_late_publishes:
            declarer.ask_for_queues(f"late-{self.count}", "")
            self.kept.add(declarer.declared)
        cluster.advance(self.random.choice((1.0, 4.0, 11.0)))
        cluster.is_busy, cluster.is_well = True, False
        if self.has_late_publishes:
            late.publish_to_declared(declarer)
        own.ask()
        # These requests repeat the first client's, so they change nothing.
        twin.ask_for_queues(own.declared, own.deleted)
        cluster.wake(at_once=self.has_late_publishes)
        if self.random.random() < 0.5:
            cluster.cuts = {frozenset((node.name, each)) for each in cluster.nodes}

    def check(self, channel):
        """Check that every acknowledged declaration, deletion and late publish is in effect."""
        if any(part.loses for part in self.run.parts):
            return
        for name in sorted(self.declared - self.doomed):
            assert channel.queue_exists(name), f"{name} was declared, and is gone"
        for name in sorted(self.deleted):
            assert not channel.queue_exists(name), f"{name} was deleted, and is there"
        for body in self.late_confirms:
            assert body in channel.get_bodies(self.late_publishes[body]), f"{body} is lost"
