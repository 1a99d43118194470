"""Three in-memory nodes whose turns, packets and disk writes occur in random order.

A delay is a number of events, during which the clock stands still. Anything that waits for a
periodic timer, instead of being woken, therefore shows as a missing reply or delivery.
"""

from collections import deque
from functools import partial
from itertools import permutations

from msgspec.structs import replace

from tests.support.cluster.memory import ClusterNode, MemoryCluster
from tests.support.node import MemoryNode
from tests.support.queues.paging import page_out_everything

NAMES = "abc"
# How likely a peer connection or a disk is to act next, relative to a node with work.
SPEEDS = (10, 1, 1, 0.1, 0.001)
EVENTS_MAX = 20_000


class Member(ClusterNode, MemoryNode):
    """A node that takes a turn only after input, or if it has work left."""

    def _config(self):
        config = MemoryNode._config()
        return replace(config, cluster=replace(config.cluster, copies=self.cluster.copies))

    def _start(self):
        self.is_draining, self.is_awake = False, True
        super()._start()
        if self.cluster.pages:
            page_out_everything(self.broker.memory)

    def lose(self, connection_id):
        self.is_awake = True
        super().lose(connection_id)

    def pass_deadline(self):
        self.is_awake = True
        super().pass_deadline()

    def needs_turn(self):
        return self.is_awake or any(
            transport.unread and not self.node.must_pause(id)
            for id, transport in self._connections.items()
        )

    def _write_journal(self):
        if not self.cluster.has_delays:
            return super()._write_journal()
        self._batch = self._batch or self.node.take_batch(self.now)
        return False

    def finish_write(self):
        self.is_awake = True
        super()._write_journal()


class Network(MemoryCluster):
    """The cluster. Durable classic queues have `copies` replicas."""

    def __init__(self, random, *, copies, pages):
        self.random, self.copies, self.pages = random, copies, pages
        self.paused = self.has_delays = False
        self._packets = {pair: deque() for pair in permutations(NAMES, 2)}
        super().__init__(NAMES)
        self.has_delays = True
        self.change_speeds()

    def create_node(self, name):
        return Member(self, name)

    def change_speeds(self):
        """Choose a new speed for each disk, and for each direction of each peer connection."""
        self._speeds = {each: self.random.choice(SPEEDS) for each in (*NAMES, *self._packets)}

    def run(self):
        if not self.paused:
            self.run_until(lambda: False)

    def run_until(self, condition):
        """Run until the condition holds or the cluster is idle."""
        for _ in range(EVENTS_MAX):
            if condition() or not self.turn():
                return
        raise AssertionError("the cluster does not become idle")

    def turn(self):
        """Let one event happen. Return False if there is none."""
        if not self.has_delays:
            return super().turn()
        nodes, speeds = self.up(), self._speeds
        events = {partial(self._take_turn, node): 1 for node in nodes if node.needs_turn()}
        events |= {node.finish_write: speeds[node.name] for node in nodes if node._batch}
        for pair, packets in self._packets.items():
            if packets:
                events[partial(self._receive, *pair)] = speeds[pair]
        if events:
            self.random.choices(list(events), list(events.values()))[0]()
        return bool(events) or self._send_delayed_settlements() or self._finish_catch_ups()

    def _take_turn(self, node):
        node.is_awake = node.turn()
        self._ask_register(node.node.cluster)
        for peer, packet in self.packets_of(node):
            self._packets[node.name, peer].append(packet)

    def _receive(self, sender, receiver):
        node = self.nodes[receiver]
        node.is_awake = True
        node.node.cluster.received(sender, self._packets[sender, receiver].popleft(), self.now)

    def _send_delayed_settlements(self):
        """End the few milliseconds for which leaders batch settlements for their mirrors."""
        waiting = [node for node in self.up() if node.node.cluster.deadline is not None]
        for node in waiting:
            node.node.cluster.flush_changes()
            node.is_awake = True
        return bool(waiting)

    def _finish_catch_ups(self):
        """Write the delayed records for which the catch-up of a new mirror may wait."""
        if not any(node.broker.cluster.queue_leaders.lagging_queues for node in self.up()):
            return False
        waiting = [node for node in self.up() if node.broker.journal.deadline() is not None]
        for node in waiting:
            node.broker.journal._settle_deadline, node.is_awake = self.now, True
        return bool(waiting)

    def set_clock(self, now):
        """Advance the clocks, and fire the timers that are due."""
        self.now = now
        for node in self.up():
            node.now = now
            node.pass_deadline()

    # The interface of `MemoryNode`.

    def connect(self):
        return self.random.choice(self.up()).connect()

    def channel(self):
        return self.connect().open_channel()

    def core_channel(self, wire):
        return node_of(wire.peer).core_channel(wire)

    def queue(self, name):
        """Return the leader's replica of a queue."""
        return self.nodes[self.up()[0].queue(name).leader].queue(name)


def node_of(peer):
    """Return the node to which a client is connected."""
    return peer.transport._broker
