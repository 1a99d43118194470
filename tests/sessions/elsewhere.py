"""Seeded random clients, for comparing the behaviour of local and remote queues."""

from random import Random

from pamqp import commands
from pamqp.commands import Basic

from amqbroker.sessions.registry import registry_of
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import Message, show
from tests.support.node import items
from tests.support.peer import Peer

ACTIONS = {
    "publish": 8,
    "get": 3,
    "consume": 3,
    "cancel": 2,
    "settle": 12,
    "end": 4,
    "limit": 2,
    "recover": 1,
    "purge": 1,
    "reopen": 1,
}


class RandomClient:
    """A client that performs random operations on one queue through two channels."""

    def __init__(
        self, cluster: MemoryCluster, node: str, queue: str, seed: int, consumers_max: int = 6
    ) -> None:
        self.core = cluster.nodes[node].node.broker
        self.random = Random(seed)
        self.queue = queue
        self.consumers_max = consumers_max
        self.has_transactions = seed % 2 == 1
        peer = Peer(cluster.nodes[node].transport())
        peer.handshake()
        self.channels = [peer.open_channel(), peer.open_channel()]
        self.tags: list[set[str]] = [set(), set()]
        self.unsettled: list[list[int]] = [[], []]
        # Tags that are settled but not yet committed.
        self.settled: list[list[int]] = [[], []]
        self.published = 0
        for number in range(2):
            self._begin(number)

    def step(self) -> list[str]:
        """Perform one random action, and return its description followed by the frames received."""
        number = self.random.randrange(2)
        action = self.random.choices(list(ACTIONS), list(ACTIONS.values()))[0]
        getattr(self, f"_{action}")(number)
        return [f"{action} on channel {number}", *self.seen()]

    def seen(self) -> list[str]:
        """Return descriptions of the frames received since the previous call."""
        found = []
        for number, ch in enumerate(self.channels):
            for item in items(ch):
                if isinstance(item, Message):
                    tag = getattr(item.method, "consumer_tag", "")
                    # A message without a consumer tag is a basic.get-ok.
                    if tag != "no-ack" and (tag or number == 0):
                        self.unsettled[number].append(item.tag)
                found.append(f"{number}: {show(item)}".replace(self.queue, "q"))
        # Normalize the order: commit-ok arrives later if the commit involves another node.
        return sorted(found, key=lambda line: "Tx.CommitOk" not in line)

    def counts(self) -> list[int]:
        """Return the traffic counters, summed over the connection's channels."""
        client = registry_of(self.core).clients[self.channels[0].peer.transport._id]
        found = [channel.current_traffic().counters() for channel in client.channels.values()]
        return [sum(column) for column in zip(*found, strict=True)]

    def _begin(self, number: int) -> None:
        if self.has_transactions:
            self.channels[number].send(commands.Tx.Select())

    def _end(self, number: int) -> None:
        """Commit or roll back."""
        if not self.has_transactions:
            return
        if self.random.random() < 0.7:
            self.channels[number].send(commands.Tx.Commit())
        else:
            self.channels[number].send(commands.Tx.Rollback())
            self.unsettled[number] += self.settled[number]
        self.settled[number] = []

    def _publish(self, number: int) -> None:
        for _ in range(self.random.randint(1, 4)):
            self.published += 1
            self.channels[number].publish(b"%d" % self.published, key=self.queue)

    def _get(self, number: int) -> None:
        self.channels[number].send(Basic.Get(queue=self.queue, no_ack=number == 1))

    def _consume(self, number: int) -> None:
        tag = self.random.choice(["one", "other", "no-ack"])
        if tag not in self.tags[number] and sum(map(len, self.tags)) < self.consumers_max:
            self.tags[number].add(tag)
            consume = Basic.Consume(queue=self.queue, consumer_tag=tag, no_ack=tag == "no-ack")
            self.channels[number].send(consume)

    def _cancel(self, number: int) -> None:
        tag = self.random.choice(["one", "other", "no-ack"])
        self.tags[number].discard(tag)
        self.channels[number].send(Basic.Cancel(consumer_tag=tag))

    def _settle(self, number: int) -> None:
        unsettled = self.unsettled[number]
        if not unsettled:
            return
        tag = self.random.choice(unsettled)
        multiple = self.random.random() < 0.3
        done = [each for each in unsettled if each == tag or (multiple and each < tag)]
        self.unsettled[number] = [each for each in unsettled if each not in done]
        self.settled[number] += done
        ch = self.channels[number]
        outcome = self.random.randrange(4)
        if outcome < 2:
            ch.ack(tag, multiple=multiple)
        else:
            ch.nack(tag, multiple=multiple, requeue=outcome == 2)

    def _limit(self, number: int) -> None:
        self.channels[number].send(Basic.Qos(prefetch_count=self.random.randrange(4)))

    def _recover(self, number: int) -> None:
        self.unsettled[number] = []
        self.channels[number].send(Basic.Recover(requeue=True))

    def _purge(self, number: int) -> None:
        self.channels[number].send(commands.Queue.Purge(queue=self.queue))

    def _reopen(self, number: int) -> None:
        self.unsettled[number] = []
        self.settled[number] = []
        self.tags[number] = set()
        self.channels[number].send(commands.Channel.Close(200, "", 0, 0))
        self.channels[number].send(commands.Channel.Open())
        self._begin(number)
