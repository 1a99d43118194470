"""Nearly full disks accept only small writes for a while, as clients work and nodes die.

Writes that free space must proceed at once. A message that is moved or displaced must stay on disk
until the message that replaces it is durable.
"""

from pamqp.commands import Basic, Confirm

from amqbroker.errors import DiskFullError
from tests.sim.transactions import PERSISTENT, Caller, Transactions

KINDS = ("classic", "quorum")


class Newest(Caller):
    """Publishes numbered messages to a queue that keeps only the newest."""

    opening = (Confirm.Select(),)

    def __init__(self, part, name):
        super().__init__(part)
        self.name = name
        self.number = self.confirmed = 0
        # A publish from an earlier connection may arrive after a later one, and displace it.
        self.sent, self.late = [], set()

    def connect(self):
        super().connect()
        self.late.update(self.sent)
        self.sent = []

    def hear(self, item):
        if isinstance(item, Basic.Ack):
            self.confirmed = max(self.confirmed, self.sent[item.delivery_tag - 1])

    def act(self, channel):
        if self.random.random() < 0.1:
            self.number += 1
            self.sent.append(self.number)
            body = b"%d" % self.number
            channel.publish(body.ljust(300), key=self.name, properties=PERSISTENT)


class SmallDisks(Transactions):
    """Limits the size of the writes that disks accept, so that only small ones succeed."""

    places = (("full in", "full out"), ("full in alone", "full out alone"))

    def declare(self, channel):
        super().declare(channel)
        for kind in KINDS:
            arguments = {"x-queue-type": kind, "x-max-length": 1}
            channel.declare_queue(f"newest {kind}", durable=True, arguments=arguments)
        self.publishers = [Newest(self, f"newest {kind}") for kind in KINDS]

    def clients(self):
        return [*super().clients(), *self.publishers, self]

    def step(self):
        """Do nothing: this object is listed as a client only so that its `close` is called."""

    def close(self):
        for node in self.cluster.nodes.values():
            self.make_room(self.cluster, node)

    def faults(self):
        return {self.fill: 12, self.make_room: 6}

    def fill(self, cluster, node):
        """Limit the size of a single write on a node's disk."""
        disk, room = node._disk, self.random.choice((0, 60, 150, 400))

        def write(batch):
            chunks = [*batch.chunks, *(each for write in batch.segments for each in write.chunks)]
            if sum(map(len, chunks)) > room:
                raise DiskFullError("No space left on device")
            type(disk).write(disk, batch)

        disk.write = write

    def make_room(self, cluster, node):
        vars(node._disk).pop("write", None)

    def check(self, channel):
        super().check(channel)
        if any(part.loses for part in self.run.parts):
            return
        for each in self.publishers:
            found = [int(body) for body in channel.get_bodies(each.name)]
            assert len(found) <= 1
            newest = max(found, default=0)
            is_there = newest >= each.confirmed or newest in each.late
            assert is_there, f"{each.name}: {each.confirmed} is gone, left: {found}"
