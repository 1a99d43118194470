"""Bursts of broker events that exceed a turn's budget, while nodes fail."""

from collections import defaultdict

from amqbroker.exchanges.registry import EVENT_EXCHANGE
from amqbroker.runtime.scheduler import OVERRUN_FACTOR
from tests.support.peer import Peer

KEY = "announcement"
LISTENERS = ("listener 0", "listener 1")
BURST_SIZE = 5


class Announcements:
    """Each listener gets a node's events once and in order, and all of them if nothing fails."""

    def __init__(self, run):
        self.run = run
        self.clients = [self]
        self._count = 0
        self._last_burst = []
        for name in LISTENERS:
            channel = self._open_channel()
            channel.declare_queue(name, durable=True, arguments={"x-queue-type": "quorum"})
            channel.bind(name, EVENT_EXCHANGE, KEY)

    def _open_channel(self):
        peer = Peer(self.run.random.choice(self.run.cluster.up()).transport())
        peer.handshake()
        return peer.open_channel()

    def _announce(self, node):
        broker = node.node.broker
        broker.budget.charge(OVERRUN_FACTOR * broker.budget.size)
        numbers = range(self._count, self._count + BURST_SIZE)
        self._count += BURST_SIZE
        for number in numbers:
            broker.events.emit(KEY, {"source": node.name, "number": number})
        return numbers

    def step(self):
        if self.run.random.random() < 0.02:
            self._announce(self.run.random.choice(self.run.cluster.up()))

    def read(self):
        pass

    def is_connected(self):
        return False

    def close(self):
        self._last_burst = [each for node in self.run.cluster.up() for each in self._announce(node)]

    def check(self):
        channel = self._open_channel()
        for name in LISTENERS:
            by_source = defaultdict(list)
            while (event := channel.get(name, no_ack=True)) is not None:
                by_source[event.headers["source"]].append(event.headers["number"])
            for source, numbers in by_source.items():
                assert numbers == sorted(set(numbers)), f"{name} got {numbers} from {source}"
            missing = set(self._last_burst).difference(*by_source.values())
            assert not missing, f"{name} lacks the events {sorted(missing)}"
