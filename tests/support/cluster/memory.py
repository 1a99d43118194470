"""An in-memory cluster of complete nodes, each with its own disk and all on one simulated clock."""

from random import Random

from amqbroker.cluster.join import Identity
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.register import Member
from amqbroker.cluster.pace import STEPS_PER_TURN
from amqbroker.node import Node
from amqbroker.sessions.registry import registry_of
from tests.support.store.keys import DiskKeys
from tests.support.transports import WALL_AT_ZERO, Broker, NodeBroker

STEP_S = 0.05
# The limit on the turns of all nodes of a cluster. A long simulated run takes about 50,000.
TURNS_MAX = 1_000_000


class ClusterNode(NodeBroker):
    """One node of a `MemoryCluster`."""

    def __init__(self, cluster, name, disk=None, machine=None):
        """Create a node. Pass a copy of another node's `disk` to simulate a restore from backup,
        and that node's letter as `machine` to keep its node name.
        """
        self.machine = machine or name
        self.cluster = cluster
        self._restored = disk
        self.name = name
        self.life = 0
        self.is_up = True
        # The earliest time at which the node can connect to other nodes.
        self.connects_from = 0.0
        # Whether the disk rejects all writes.
        self.disk_is_full = False
        self.is_draining = cluster.front_name == name
        # The reason for each request by the node to set its data directory aside.
        self.set_aside_reasons = []
        self.can_set_aside = True
        super().__init__()

    def _start(self):
        self.life += 1
        self.is_up = True
        if self.life == 1 and self.cluster.is_encrypted:
            self._disk.keys = DiskKeys(is_encrypted=True)
        self._disk, self._restored = self._restored or self._disk, None
        self._next_id = (ord(self.name) << 40) + (self.life << 32) + 1
        journal, recovered = self._disk.open()
        self.node = Node(
            self._config(),
            journal,
            recovered,
            Random(self._next_id),
            self.now,
            lambda: WALL_AT_ZERO + self.now + self.clock_set_s,
            Identity(Member(self.name, f"node-{self.machine}", self.name, 0), self.incarnation()),
        )
        self.node.broker.cluster.is_draining = self.is_draining
        self.node.broker.cluster.laggards.is_enabled = self.cluster.demotes_lagging_nodes

    def incarnation(self):
        """Return a number that this node has never used, whatever its disk contains."""
        return self.life

    def run(self):
        """Run the whole cluster until it is idle."""
        self.cluster.run()

    # Disk faults in single-node tests apply to all nodes, so that they reach the queue's leader.

    @property
    def disk_is_slow(self):
        return self.cluster.disks_are_slow or self.name in self.cluster.slow_disks

    @disk_is_slow.setter
    def disk_is_slow(self, is_slow):
        self.cluster.disks_are_slow = is_slow

    def break_disk(self):
        for node in self.cluster.up():
            node.fail_disk()
        self.run()

    def fail_disk(self):
        """Fail the batch that this node is writing, or else its next batch."""
        self._batch = None
        self.node.journal_failed("no space left on device")

    def _write_journal(self):
        if self.disk_is_full and self._batch is None:
            if self.node.take_batch(self.now) is None:
                return False
            self.node.journal_refused("no space left on device", self.now)
            return True
        return super()._write_journal()

    def has_on_disk(self, body):
        """Return whether the disk contains a message with this body, even a settled one."""
        return self._disk.contains(body)

    def turn(self):
        """Run one turn of this node only. Fail if the cluster has used up its turns."""
        self.cluster.before_turn(self)
        self.cluster.turn_count += 1
        assert self.cluster.turn_count <= TURNS_MAX, (
            f"livelock: no end after {TURNS_MAX} turns, at simulated time {self.cluster.now:.3f}"
        )
        self.node.cluster.nodes.pace.steps_per_turn = self.cluster.steps_per_turn(self)
        damage = self.node.broker.context.damage
        if damage.set_aside_reason and self.can_set_aside:
            self.set_aside_reasons.append(damage.set_aside_reason)
            damage.set_aside_reason = ""
        return self._turn()

    def stop(self):
        """Kill the node's process."""
        if self.is_up:
            self.cluster.on_kill(self)
        self.is_up = False
        for transport in self._connections.values():
            transport.closed = True
        self._connections.clear()
        self._batch = None
        self.node.release()

    def start(self):
        """Restart the node from its disk."""
        self.now = self.cluster.now
        self.connects_from = self.now + self.cluster.dial_s
        self._start()


class MemoryCluster(Broker):
    """Simulates a cluster's nodes, network, register and clock. Clients connect to `front`."""

    in_memory = True
    # Scripted tests hold back a disk or a connection to arrange a race, which a demotion would end.
    demotes_lagging_nodes = False

    def __init__(self, names="abc", front="c", *, is_encrypted=False):
        self.is_encrypted = is_encrypted
        self.now = 1000.0
        self.turn_count = 0
        self.register = None
        self.register_is_away = False
        # The nodes that cannot reach the register.
        self.without_register = set()
        self.cuts = set()
        # Whether a network cut refuses connections, like a firewall, or drops packets.
        self.refuses = False
        # The nodes whose processes are paused but keep their connections open.
        self.hung = set()
        # The (sender, receiver) pairs whose packets are currently delayed.
        self.late = set()
        # Undelivered packets, as (receiver, sender, connection, packet).
        self._unread = []
        self.is_busy = False
        # The time that a restarted node takes to connect to the others.
        self.dial_s = 0.0
        self.disks_are_slow = False
        self.slow_disks = set()
        self.nodes = {}
        self._wires = {}
        self._connected_processes = []
        # The front node is marked as draining, so it leads no durable queues.
        self.front_name = front
        for name in names:
            self.nodes[name] = self.create_node(name)
        self.front = self.nodes[front]
        self.advance(4.0)
        assert {member.address for member in self.register.members.values()} == set(names)
        self.on_formed()

    def on_formed(self):
        """Let a simulation add clients to every new cluster."""

    def before_turn(self, node):
        """Let a simulation observe every turn."""

    def create_node(self, name):
        return ClusterNode(self, name)

    def on_kill(self, node):
        """Let a subclass record the circumstances in which a process ends."""

    def steps_per_turn(self, node):
        """Return a node's budget for work on many queues (amqbroker/cluster/pace.py)."""
        return STEPS_PER_TURN

    # The interface that single-broker tests use.

    def transport(self, *arguments, **named):
        return self.front.transport(*arguments, **named)

    def advance(self, seconds):
        """Advance the clock of all nodes."""
        end = self.now + seconds
        # Steps must be shorter than the peer connection timeout.
        step = STEP_S if seconds < 60 else 10 * STEP_S if seconds < 600 else 30 * STEP_S
        self.run()
        while self.now < end:
            self.now = min(end, self.now + step)
            for node in self.up():
                node.now = self.now
                node.pass_deadline()
            self.run()

    @property
    def administered(self):
        """The controller's broker, on which definitions can be changed."""
        for node in self.up():
            if node.node.cluster.nodes.is_controller:
                return node.node.broker
        raise AssertionError("there is no controller")

    def _await(self, condition, seconds=5.0):
        end = self.now + seconds
        while not condition():
            assert self.now < end, "a planned operation does not finish"
            if not self.turn():
                self.advance(0.01)
        self.run()

    def drain(self, name):
        """Hand a node's queues over and close its clients, as the command does."""
        broker = self.nodes[name].node.broker
        broker.cluster.is_draining = True
        broker.cluster.broadcast_status()
        self.run()
        while self.administered.cluster.handovers.rebalance(only_draining=True):
            self.advance(2 * STEP_S)
        broker.cleanup.dismiss(
            [client.id for client in registry_of(broker).local_clients()], "maintenance"
        )
        self._await(broker.cleanup.is_idle)

    def stop_cleanly(self, *names, sync_s=0.0):
        """Stop these nodes at the same time, without handing their queues over first. Their last
        write takes `sync_s`.
        """
        nodes = [self.nodes[name] for name in names]
        for node in nodes:
            node.node.shut_down("shutdown", self.now)
        self._await(lambda: all(node.node.broker.cleanup.is_idle() for node in nodes))
        for node in nodes:
            for connection_id in list(node._connections):
                node.lose(connection_id)
        self._await(lambda: sum(node.node.wind_down(self.now) for node in nodes) == len(nodes))
        for node in nodes:
            node.node.stop(self.now)
        if sync_s:
            self.slow_disks |= set(names)
            self.advance(sync_s)
            self.slow_disks -= set(names)
        self.run()
        for node in nodes:
            node.stop()

    def restart(self, *, clean):
        """Restart all nodes at once."""
        if clean:
            self.stop_cleanly(*[node.name for node in self.up()])
        self.run()
        for node in self.up():
            node.stop()
        for node in self.nodes.values():
            node.start()
        while (
            not all(node.node.cluster.nodes.is_ready for node in self.up())
            or self._waits_for_leaders()
        ):
            self.advance(STEP_S)

    def _waits_for_leaders(self):
        """Return whether any replicated queue has no serving leader."""
        brokers = [node.node.broker for node in self.up()]
        return any(
            queue.placement is not None
            and all(not broker.queues_by_id[queue.id].is_served() for broker in brokers)
            for queue in brokers[0].queues_by_id.values()
        )

    # Network simulation.

    def up(self):
        return [node for node in self.nodes.values() if node.is_up and node.name not in self.hung]

    def run(self):
        """Run turns until all nodes are idle. Nested calls return immediately."""
        if self.is_busy:
            return
        self.is_busy = True
        try:
            while self.turn():
                pass
        finally:
            self.is_busy = False

    def wake(self, *, at_once=False):
        """Resume the paused nodes.

        Each node reads its clients' input and the register before it notices any closed peer
        connections. `at_once` is passed to `hear_clients`.
        """
        hung, self.hung = self.hung, set()
        for name in sorted(hung):
            node = self.nodes[name]
            if node.is_up:
                node.now = self.now
                node.hear_clients(at_once=at_once)
                self._ask_register(node.node.cluster)

    def turn(self):
        """Run one turn on every node, and return whether any had work to do."""
        busy = self._connect()
        for node in self.up():
            busy = node.turn() or busy
            self._ask_register(node.node.cluster)
            for peer, packet in self.packets_of(node):
                self._unread.append((peer, node.name, self._wire(node, self.nodes[peer]), packet))
        unread, self._unread = self._unread, []
        for peer, sender, wire, packet in unread:
            other = self.nodes[peer]
            if wire != self._wires.get(frozenset((peer, sender))):
                continue
            if peer in self.hung or (sender, peer) in self.late:
                self._unread.append((peer, sender, wire, packet))
            elif other.is_up and sender in other.node.cluster.connections:
                other.node.cluster.received(sender, packet, self.now)
                busy = True
        return busy

    def packets_of(self, node):
        """Return the (peer id, packet) pairs of a node's turn."""
        by_peer = {}
        for peer, piece in node.node.cluster.take_outputs(self.now):
            by_peer.setdefault(peer, []).append(piece)
        return [(peer, b"".join(pieces)) for peer, pieces in by_peer.items()]

    def until(self, condition):
        """Run turn by turn, and stop as soon as `condition` holds, even if work remains."""
        end = self.now + 30.0
        while not condition():
            assert self.now < end, "it never happens"
            if not self.turn():
                self.now += STEP_S
                for node in self.up():
                    node.now = self.now
                    node.pass_deadline()

    def _wire(self, node, other):
        return frozenset(((node.name, node.life), (other.name, other.life)))

    def _is_fully_connected(self):
        """Return whether no connection can need opening or closing."""
        if self.cuts or self._connected_processes != [each.node for each in self.up()]:
            return False
        for process in self._connected_processes:
            connections = process.cluster.connections
            if len(connections) != len(self.nodes) - 1:
                return False
            for connection in connections.values():
                if self.now - connection.last_received_at > FAILURE_TIMEOUT_S:
                    return False
        return len(self._connected_processes) == len(self.nodes)

    def _connect(self):
        if self._is_fully_connected():
            return False
        self._connected_processes = [each.node for each in self.up()]
        busy = False
        for node in self.up():
            cluster = node.node.cluster
            for peer in list(cluster.connections):
                other, pair = self.nodes[peer], frozenset((node.name, peer))
                if (
                    not other.is_up
                    or pair in self.cuts
                    # A peer that has closed its end replies with a reset.
                    or node.name not in other.node.cluster.connections
                    # A silent connection times out.
                    or self.now - cluster.connections[peer].last_received_at > FAILURE_TIMEOUT_S
                    or self._wires.get(pair) != self._wire(node, other)
                ):
                    cluster.connection_closed(peer, self.now)
                    busy = True
        for node in self.up():
            for peer in node.node.cluster.addresses():
                other = self.nodes[peer]
                if peer in self.hung:
                    continue
                if frozenset((node.name, peer)) in self.cuts:
                    if self.refuses:
                        node.node.cluster.connection_refused(peer, self.now)
                    continue
                if not other.is_up:
                    node.node.cluster.connection_refused(peer, self.now)
                elif self.now < max(node.connects_from, other.connects_from):
                    continue
                elif peer not in node.node.cluster.connections:
                    if node.name in other.node.cluster.connections:
                        other.node.cluster.connection_closed(node.name, self.now)
                    self._wires[frozenset((node.name, peer))] = self._wire(node, other)
                    self._forget_sent({node.name, peer})
                    node.node.cluster.connection_opened(peer, self.now)
                    other.node.cluster.connection_opened(node.name, self.now)
                    busy = True
        return busy

    def _forget_sent(self, pair):
        """Drop the undelivered packets of the previous connection between two nodes."""
        self._unread = [each for each in self._unread if {each[0], each[1]} != pair]

    def _ask_register(self, cluster):
        election = cluster.election
        if self.register_is_away or cluster.own_id in self.without_register:
            return
        wish = election.proposal
        if wish is not None and wish.version == (self.register.version + 1 if self.register else 1):
            self.register = wish
            election.request_register_read()
        if election.is_register_read_due(self.now):
            if self.register is not None:
                cluster.on_register_read(self.register, self.now)
            elif not election.cluster_id and cluster.own_id == "a":
                election.propose_new_cluster("c1")
