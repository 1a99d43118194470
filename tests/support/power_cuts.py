"""A random workload with power failures, and a record of what must survive them."""

from random import Random

from pamqp.commands import Basic, Queue

from amqbroker.errors import DiskError
from tests.support.disk_nodes import PowerCutNode
from tests.support.messages import PERSISTENT
from tests.support.node import core, items
from tests.support.peer import Channel

LIVES = 4
STEPS = 14
QUEUES = ("a", "b")


class Life:
    """A random workload with restarts, and a model of the messages that must survive."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.node = PowerCutNode(self.random, is_encrypted=seed % 2 == 1)
        self.persistent = self.random.choice(
            [0.2, 0.8]
        )  # the fraction of messages that are persistent
        self.number = 0
        # By queue, whether each message that is neither acked nor purged was confirmed.
        self.wanted: dict[str, dict[int, bool]] = {name: {} for name in QUEUES}
        # Messages that may or may not be recovered, because their publish or ack may not be
        # durable.
        self.maybe: dict[str, set[int]] = {name: set() for name in QUEUES}
        # Whether each queue must exist. None means that a declare or delete got no reply.
        self.there: dict[str, bool | None] = dict.fromkeys(QUEUES, False)
        self.ch: Channel
        self.publisher: Channel
        self.confirmed = 0
        self.unconfirmed: list[tuple[str, int]] = []
        self.held: list[tuple[str, int, int]] = []  # queue, number, tag
        # Acked or purged, perhaps before they were confirmed.
        self.gone: set[int] = set()
        self.is_held = False

    def run(self) -> None:
        """Run through several restarts, and check the messages after each."""
        for life in range(LIVES):
            self.begin()
            disk = self.node.folder.disk
            cuts = life < LIVES - 1 and self.random.random() < 0.85
            if cuts:
                disk.fail_at_call = disk.calls + self.random.randint(1, 60)
            try:
                for _ in range(STEPS):
                    self.step()
            except DiskError:
                assert cuts
            disk.fail_at_call = 0
            self.end(cuts=cuts)
        self.begin()

    def end(self, *, cuts: bool) -> None:
        """Cut the power, or stop the node cleanly, and restart."""
        if cuts:
            self.node.cut_power()
        else:
            self.node.restart(clean=True)

    def begin(self) -> None:
        """Reconnect, and compare the recovered queues with the model."""
        node = self.node
        self.is_held = False
        self.ch = node.channel()
        self.publisher = node.channel()
        self.publisher.confirm()
        self.confirmed = 0
        self.unconfirmed = []
        self.held = []
        for name in QUEUES:
            durable = node.vhost().queues.get(name)
            if self.there[name] is not None:
                assert (durable is not None) == self.there[name], name
            self.there[name] = durable is not None
            if durable is None:
                self.wanted[name] = {}
                self.maybe[name] = set()
                continue
            self.compare(name, durable.line.ready.count)

    def compare(self, name: str, count: int) -> None:
        """Compare a queue's ready messages with the model, without removing them."""
        wanted, maybe = self.wanted[name], self.maybe[name]
        found: list[int] = []
        peek = self.node.channel()
        while (message := peek.get(name)) is not None:
            found.append(int(message.body.split(b" ")[0]))
            assert message.method.message_count == count - len(found)
        assert len(found) == count
        assert found == sorted(set(found)), found
        confirmed = {number for number, sure in wanted.items() if sure}
        assert confirmed <= set(found), (name, confirmed - set(found))
        assert set(found) <= set(wanted) | maybe, (name, found, wanted, maybe)
        peek.peer.drop()
        self.node.run()
        self.wanted[name] = dict.fromkeys(found, True)
        self.maybe[name] = set()

    def step(self) -> None:
        """Perform one random client action."""
        random, node = self.random, self.node
        self.hear()
        if random.random() < 0.1:
            self.back_up()
        self.sometimes_rotate_key()
        action = random.choice(
            ["publish"] * 6 + ["get"] * 4 + ["settle"] * 3 + ["purge", "delete", "declare", "wait"]
        )
        name = random.choice(QUEUES)
        if self.there[name] is not True and action != "wait":
            action = "declare"
        if action == "declare":
            self.there[name] = None
            self.ch.declare_queue(name, durable=True)
            self.there[name] = True
        elif action == "publish":
            self.publish(random.randint(1, 12))
        elif action == "get":
            for _ in range(random.randint(1, 6)):
                self.get(name)
        elif action == "settle" and self.held:
            self.settle()
        elif action in ("purge", "delete"):
            self.drop(name, action == "delete")
        elif action == "wait":
            node.advance(0.1)

    def sometimes_rotate_key(self) -> None:
        keys = self.node.folder.disk.keys
        if keys.all and self.random.random() < 0.1:
            keys.rotate(core(self.node.node).journal)

    def back_up(self) -> None:
        """Start or finish a backup between two batches."""
        holding = self.node.folder.holding
        if self.is_held:
            holding.release()
        else:
            holding.hold()
        self.is_held = not self.is_held

    def publish(self, count: int) -> None:
        """Publish to random queues. Acks and purges may happen while a batch is being written."""
        random = self.random
        self.node.disk_is_slow = random.random() < 0.5
        for _ in range(count):
            names = [name for name in QUEUES if self.there[name]]
            name = random.choice(names)
            if self.held and random.random() < 0.05:
                self.settle()
            if random.random() < 0.02:
                self.drop(name, delete=False)
            self.number += 1
            persistent = random.random() < self.persistent
            body = b"%d " % self.number + bytes(random.choice([1, 50, 400]))
            if persistent:
                self.maybe[name].add(self.number)
            self.unconfirmed.append((name, self.number))
            self.publisher.publish(body, key=name, properties=PERSISTENT if persistent else None)
        self.node.disk_is_slow = False
        self.node.run()
        self.hear()

    def hear(self) -> None:
        """Process the confirms received so far, which arrive in order."""
        for item in items(self.publisher):
            assert isinstance(item, Basic.Ack), item
            while self.confirmed < (item.delivery_tag or 0):
                self.confirmed += 1
                name, number = self.unconfirmed.pop(0)
                if number in self.maybe[name] and number not in self.gone:
                    self.maybe[name].discard(number)
                    self.wanted[name][number] = True

    def get(self, name: str) -> None:
        """Get one message without acknowledging it."""
        answer = self.ch.get(name)
        if answer is not None:
            number = int(answer.body.split(b" ")[0])
            self.held.append((name, number, answer.tag))

    def settle(self) -> None:
        """Acknowledge or requeue some unacked messages."""
        random = self.random
        for _ in range(random.randint(1, len(self.held))):
            name, number, tag = self.held.pop(random.randrange(len(self.held)))
            if random.random() < 0.8:
                if self.wanted[name].pop(number, None):
                    self.maybe[name].add(number)
                self.gone.add(number)
                self.ch.ack(tag)
            else:
                self.ch.nack(tag)

    def drop(self, name: str, delete: bool) -> None:
        """Purge or delete a queue."""
        held = {number for queue, number, _ in self.held if queue == name}
        self.gone |= {number for queue, number in self.unconfirmed if queue == name} - held
        for number in list(self.wanted[name]):
            if delete or number not in held:
                del self.wanted[name][number]
                self.maybe[name].add(number)
        if delete:
            self.there[name] = None
            self.ch.call(Queue.Delete(queue=name), Queue.DeleteOk)
            self.there[name] = False
            self.wanted[name] = {}
            self.maybe[name] = set()
            self.held = [held_one for held_one in self.held if held_one[0] != name]
        else:
            self.ch.purge(name)
