"""Publishers republish after losing their connection, until every message is confirmed.

The queues deduplicate, so exactly one copy of each message must remain.
"""

from collections import Counter
from itertools import accumulate

from librt.strings import read_i64_be
from pamqp.commands import Basic, Confirm

from amqbroker.queues.deduplication.cache import deduplication_of
from amqbroker.queues.deduplication.records import DIGEST_OFFSET, split_records
from tests.sim.parts import drain_bodies
from tests.sim.transactions import Caller, Part
from tests.support.cluster.access import queue
from tests.support.peer import Peer

ONCE = {"x-message-deduplication": True}
# The difference between the clocks by which two nodes estimate the cluster's time.
SKEW_MS = 100


class Publisher(Caller):
    """Publishes numbered messages, and repeats each across reconnects until it is confirmed."""

    opening = (Confirm.Select(),)

    def __init__(self, part, name, queue):
        super().__init__(part)
        self.name, self.queue = name, queue
        self.left, self.waiting, self.count = [], {}, 0
        self.next_number = 0

    def connect(self):
        super().connect()
        # Republish all unconfirmed messages.
        self.left = [*self.waiting.values(), *self.left]
        self.waiting, self.count = {}, 0

    def hear(self, item):
        if isinstance(item, (Basic.Ack, Basic.Nack)):
            for number in list(self.waiting):
                if number == item.delivery_tag or (item.multiple and number < item.delivery_tag):
                    body = self.waiting.pop(number)
                    if isinstance(item, Basic.Nack):
                        self.left.append(body)
                    else:
                        self.part.confirmed[self.queue].append(body)

    def act(self, channel):
        if self.random.random() > 0.15:
            return
        if self.left:
            body = self.left.pop(0)
        else:
            self.next_number += 1
            body = f"{self.name} {self.next_number}".encode()
        self.count += 1
        self.waiting[self.count] = body
        headers = {"x-deduplication-header": body.decode()}
        properties = Basic.Properties(delivery_mode=2, headers=headers)
        channel.publish(body, key=self.queue, properties=properties)


class Republishing(Part):
    """A replicated and an unreplicated deduplicating queue, with two publishers each."""

    queues = ("once", "once alone")

    def declare(self, channel):
        self.confirmed = {name: [] for name in self.queues}
        for name, kind in zip(self.queues, ("quorum", "classic"), strict=True):
            arguments = {"x-queue-type": kind, **ONCE}
            node = self.random.choice(list(self.cluster.nodes.values()))
            peer = Peer(node.transport())
            peer.handshake()
            peer.open_channel().declare_queue(name, durable=True, arguments=arguments)
            peer.transport.close()
        self.publishers = [
            Publisher(self, f"{name} {number}", name) for name in self.queues for number in "12"
        ]

    def clients(self):
        return self.publishers

    def _check_deadlines(self):
        """All replicas must forget each id at the same time, and evict the oldest first."""
        tables = []
        for node in self.cluster.up():
            cache = deduplication_of(queue(self.cluster, node.name, "once"))
            records = [each for chunk in cache.records() for each in split_records(chunk)]
            table = {r[DIGEST_OFFSET:]: read_i64_be(r, 0) for r in records if cache._is_current(r)}
            for latest, own in zip(accumulate(table.values(), max), table.values(), strict=True):
                assert latest - own <= SKEW_MS, f"{node.name} would evict newer ids first"
            tables.append(table)
        for digest in {digest for table in tables for digest in table}:
            deadlines = [table[digest] for table in tables if digest in table]
            assert max(deadlines) - min(deadlines) <= SKEW_MS, "a replica has extended a TTL"

    def check(self, channel):
        if any(part.loses for part in self.run.parts):
            # Unreplicated queues are lost with their node.
            return
        self._check_deadlines()
        channel.confirm()
        left = [
            (publisher.queue, body)
            for publisher in self.publishers
            for body in [*publisher.waiting.values(), *publisher.left]
        ]
        for name, body in left:
            headers = {"x-deduplication-header": body.decode()}
            properties = Basic.Properties(delivery_mode=2, headers=headers)
            channel.publish(body, key=name, properties=properties)
        if left:
            channel.expect_confirms(len(left))
        for name in self.queues:
            wanted = {*self.confirmed[name], *(body for target, body in left if target == name)}
            found = Counter(drain_bodies(channel, name))
            twice = sorted(body for body, count in found.items() if count > 1)
            assert not twice, f"twice in '{name}': {twice}"
            assert found.keys() == wanted, f"lost in '{name}': {sorted(wanted - found.keys())}"
