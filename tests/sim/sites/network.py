"""The two sites of a run, and the unreliable network between them."""

from unittest.mock import patch

from amqbroker.management.parameters import set_global_parameter
from tests.sim.features.faults import LONG_TICKS, Faults
from tests.sim.features.runs import Cluster
from tests.support.links.network import Network
from tests.support.peer import Peer
from tests.support.store import keys

HEARTBEAT_S = 1
REST_STEP_S = 0.25
# The number of turns within a single instant after which the traffic counts as a loop.
TURNS_MAX = 1000


class Site(Cluster):
    """A named cluster. It also has the attributes that `Faults` expects of a run."""

    def __init__(self, name, random):
        self.name = name
        is_encrypted = keys.ALWAYS_ENCRYPTED | (random.random() < 0.3)
        with patch.object(keys, "ALWAYS_ENCRYPTED", is_encrypted):
            super().__init__(random.getrandbits(32), "abc")
        self.is_busy = False
        self.front.is_draining = self.front.node.broker.cluster.is_draining = False
        set_global_parameter(self.administered, "cluster_name", name)
        self.cluster = self.operator = self
        self.queues = {}
        self.faults = Faults(self)
        self.uris = [
            f"amqp://guest:guest@{name}.{node}?heartbeat={HEARTBEAT_S}&connection_timeout=1500"
            for node in self.random.sample(list(self.nodes), len(self.nodes))
        ]

    def __repr__(self):
        return self.name

    def begin(self, node):
        super().begin(node)
        # Otherwise nodes with the same name in the two sites would generate the same link ids.
        node.node.broker.random.seed(f"{self.name} {node.name} {node.life}")

    @property
    def work_queues(self):
        return self.random.sample(list(self.queues.values()), 1)

    def leader_of(self, queue):
        """Return the node that leads a queue according to the newest placement."""
        views = [node.node.broker.vhosts["/"].queues[queue.name] for node in self.nodes.values()]
        newest = max(views, key=lambda view: view.placement.version if view.placement else -1)
        return self.nodes[newest.leader]

    def controller(self):
        return next((node for node in self.up() if node.node.cluster.nodes.is_controller), None)

    def channel(self):
        """Return a channel to a random node. Its synchronous calls work only in resting mode."""
        peer = Peer(self.random.choice(self.up()).transport())
        peer.handshake()
        return peer.open_channel()

    def declare(self, queue):
        """Declare a `DrawnQueue` on a random node, and register it as a likely target of faults."""
        self.queues[queue.name] = queue
        queue.declare(self, self.random.choice(self.up()))


class Sites(Network):
    """The sites `east` and `west`. Their clocks advance together."""

    def __init__(self, random):
        self.random = random
        self.east, self.west = self.both = Site("east", random), Site("west", random)
        super().__init__(east=self.east, west=self.west)
        # The sites whose packets do not reach the other site.
        self.muted = set()
        # The connections that have lost a direction, as (wire, "requests" or "replies").
        self.stalled = set()

    @property
    def now(self):
        return self.east.now

    def other(self, site):
        return self.west if site is self.east else self.east

    def set_resting(self, is_resting):
        """Switch resting mode on or off.

        In resting mode, nodes reply at once. Otherwise they make progress only through `step`.
        """
        for site in self.both:
            site.is_busy, site.is_well = not is_resting, is_resting

    def step(self):
        """Advance the clocks, and let random nodes and wires make progress."""
        # Use the shorter steps if a fault in either site needs them.
        tick = self.random.choice(min(self.east.ticks, self.west.ticks, key=max))
        for site in self.both:
            site.ticks = (tick,)
            site.step()
            site.ticks = LONG_TICKS
        self.turn()

    def rest(self, seconds):
        """Let time pass quickly, with fast wires and disks."""
        for _ in range(round(seconds / REST_STEP_S)):
            for site in self.both:
                site.now += REST_STEP_S
                for node in site.up():
                    node.now = site.now
                    node.pass_deadline()
            self.run()

    def run(self):
        assert not all(self.turn() for _ in range(TURNS_MAX)), "the links never fall silent"

    def carry(self, wire):
        caller = wire.caller.cluster
        if wire.caller.name in caller.hung:
            return False
        wire.delays_requests = self._is_delayed(wire, "requests", caller)
        wire.delays_replies = self._is_delayed(wire, "replies", self.other(caller))
        if wire.delays_requests and (wire.connection.is_closed or wire.has_caller_died()):
            # The other site does not learn yet that the connection is closed.
            return False
        return wire.carry()

    def _is_delayed(self, wire, direction, sender):
        is_slow = not sender.is_well and self.random.random() < 0.3
        return is_slow or sender in self.muted or (wire, direction) in self.stalled

    # The faults between the sites. Each is a generator that yields while the run takes a step.

    def wait(self, *durations_s):
        end = self.now + self.random.choice(durations_s)
        while self.now < end:
            yield

    def _some_wires(self):
        return [wire for wire in self.wires if self.random.random() < 0.6]

    def reset_wires(self):
        """Connections are reset, perhaps after one direction has been stalled for a moment."""
        wires = self._some_wires()
        yield from self._stall(wires, 0.0, 0.4)
        for wire in wires:
            wire.cut()

    def half_open_wires(self):
        """Connections time out at the link's end, and the other site notices only later."""
        stalled = {(wire, "requests") for wire in self.wires}
        self.stalled |= stalled
        for wire in self.wires:
            wire.connection.on_lost("Connection timed out")
        yield from self.wait(1.5)
        self.stalled -= stalled

    def stall_wires(self):
        """Connections lose one direction. The bytes arrive late, perhaps after a reconnection."""
        yield from self._stall(self._some_wires(), 0.5, 3.5 * HEARTBEAT_S)

    def _stall(self, wires, *durations_s):
        stalled = {(wire, self.random.choice(("requests", "replies"))) for wire in wires}
        self.stalled |= stalled
        yield from self.wait(*durations_s)
        self.stalled -= stalled

    def outage(self):
        """All packets are delayed in one or both directions, even those of new connections."""
        self.muted = set(self.random.sample(self.both, self.random.randint(1, 2)))
        yield from self.wait(1.0, 3.5 * HEARTBEAT_S)
        self.muted = set()
