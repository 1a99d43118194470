"""Simulation of cluster membership, with plain dictionaries standing in for definitions.

Membership, the controller, the definitions log and the register use the real code. The network,
disks, clock and ZooKeeper are fakes with fault injection.
"""

import random

from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.log import Change, DefinitionLog, Definitions
from amqbroker.cluster.member import Cluster, saved_register
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S, Election
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member
from amqbroker.store.journal.journal import Journal


class Dictionary(Definitions):
    """Definitions stored in a dictionary instead of a broker."""

    def __init__(self, journal):
        self.journal = journal
        self.values = {}
        self.own = {}

    def apply(self, changes):
        for change in changes:
            if change.value is None:
                self.values.pop(change.key, None)
            else:
                self.values[change.key] = change.value

    def replace(self, changes):
        self.values = {change.key: change.value for change in changes}

    def snapshot(self):
        return [Change(key, value, False) for key, value in self.values.items()]

    def write_local_record(self, name, value, can_wait=False):
        if value is None:
            self.own.pop(name, None)
            return self.journal.undefine(name.encode())
        self.own[name] = value
        return self.journal.define(name.encode(), value)


class Around(ClusterHost):
    """A stub of the node that hosts the cluster logic."""

    def __init__(self, world, node):
        self.world = world
        self.node = node
        self.lines = []
        self.left = []
        # Journal positions of abandoned changes. Clients waiting for them are disconnected.
        self.given_up = range(0)

    def log(self, level, text):
        self.lines.append(text)

    def changes_abandoned(self, first):
        self.given_up = range(first, self.node.journal.position + 1)

    def take_changes(self):
        changes, self.node.changes = self.node.changes, []
        return changes

    def set_change_recording(self, is_controller):
        self.node.changes = []

    def member_left(self, member_id):
        self.left.append(member_id)

    def connection_lost(self, member_id):
        pass

    def received(self, member_id, kind, body):
        pass

    def resend_requests(self):
        pass

    def bootstrap_cluster(self):
        pass

    def became_controller(self, epoch):
        pass

    def connection_established(self, member_id):
        pass

    def retry_waiting_commands(self):
        pass

    def definitions_applied(self):
        pass

    def members_changed(self):
        pass

    def membership_interrupted(self):
        pass

    def confirmed_up_to(self):
        return -1

    def set_data_aside(self, reason):
        pass

    def is_setting_data_aside(self):
        return False

    def set_wall_time(self, wall_s):
        pass

    def wall_time(self):
        return self.world.now


class Node:
    """A simulated process and its disk."""

    def __init__(self, world, name):
        self.world = world
        self.name = name
        self.life = 0
        self.disk = ({}, {})
        self.is_up = False

    def start(self):
        self.life += 1
        self.is_up = True
        self.changes = []
        self.journal = Journal()
        self.definitions = Dictionary(self.journal)
        self.definitions.values = dict(self.disk[0])
        self.definitions.own = dict(self.disk[1])
        member = Member(self.name, self.name, self.name, 0)
        election = Election(member, self.life, saved_register(self.definitions.own), self.world.now)
        log = DefinitionLog.recover(self.definitions, self.definitions.own)
        self.around = Around(self.world, self)
        self.cluster = Cluster(Nodes(election), self.definitions, log, self.journal, self.around)

    def stop(self):
        self.is_up = False

    def sync(self):
        batch = self.journal.take_batch()
        if batch is not None:
            self.write(batch)
            self.journal.synced(batch.position)

    def write(self, batch):
        self.disk = (dict(self.definitions.values), dict(self.definitions.own))

    def change(self, key, value):
        """Make a change as the controller, and return its journal position."""
        self.definitions.apply([Change(key, value, False)])
        self.changes.append(Change(key, value, False))
        position = self.journal.define(key, value)
        return position


class World:
    """The simulated nodes, network, register and clock."""

    def __init__(self, names="abc", seed=1):
        self.random = random.Random(seed)
        # Register writes in flight, and the probability that one is delayed.
        self.writes = []
        self.lateness = 0.0
        self.now = 100.0
        self.register = None
        self.register_is_away = False
        self.cuts = set()
        # Whether firewalls reject connections instead of dropping packets, either immediately or
        # after the old connection has timed out.
        self.refuses_at_once = False
        self.refuses = False
        self.nodes = {name: Node(self, name) for name in names}
        self.wires = {}
        for node in self.nodes.values():
            node.start()

    def up(self):
        return [node for node in self.nodes.values() if node.is_up]

    def is_cut(self, a, b):
        return frozenset((a, b)) in self.cuts

    def update_connections(self):
        """Open and close connections to match the running nodes and the network cuts."""
        for node in self.up():
            for peer in list(node.cluster.connections):
                other = self.nodes[peer]
                wire = self.wires.get(frozenset((node.name, peer)))
                if (
                    not other.is_up
                    or self.is_cut(node.name, peer)
                    or wire != self.lives(node, other)
                ):
                    node.cluster.connection_closed(peer, self.now)
        for node in self.up():
            for peer in node.cluster.addresses():
                other = self.nodes.get(peer)
                if other is None:
                    continue
                if self.is_cut(node.name, peer):
                    if self.is_refused(node, peer):
                        node.cluster.connection_refused(peer, self.now)
                    continue
                if not other.is_up:
                    node.cluster.connection_refused(peer, self.now)
                elif peer not in node.cluster.connections:
                    if node.name in other.cluster.connections:
                        other.cluster.connection_closed(node.name, self.now)
                    self.wires[frozenset((node.name, peer))] = self.lives(node, other)
                    node.cluster.connection_opened(peer, self.now)
                    other.cluster.connection_opened(node.name, self.now)

    def is_refused(self, node, peer):
        known = node.cluster.election.neighbours.get(peer)
        heard_at = 0.0 if known is None else known.last_received_at
        return self.refuses_at_once or (self.refuses and self.now - heard_at > FAILURE_TIMEOUT_S)

    def lives(self, node, other):
        return frozenset(((node.name, node.life), (other.name, other.life)))

    def turn(self, seconds=0.05):
        """Advance the clock and run one turn on every node."""
        self.now += seconds
        self.update_connections()
        for node in self.up():
            self.ask_register(node)
            node.cluster.tick(self.now)
            node.cluster.end_turn(self.now)
            for peer, packet in self.packets_of(node):
                other = self.nodes[peer]
                if other.is_up and node.name in other.cluster.connections:
                    other.cluster.received(node.name, packet, self.now)
            node.sync()
            node.cluster.end_turn(self.now)

    def packets_of(self, node):
        """Return this node's outgoing packets, each with the id of its recipient."""
        return node.cluster.take_outputs(self.now)

    def ask_register(self, node):
        """Perform a node's register read and write. The write may be delayed or lost."""
        election = node.cluster.election
        if self.register_is_away:
            return
        if election.is_register_read_due(self.now) or election.proposal is not None:
            if self.register is not None:
                node.cluster.on_register_read(self.register, self.now)
            elif not election.cluster_id and node.name == "a":
                election.propose_new_cluster("c1")
            else:
                election.on_register_missing(self.now)
        if election.proposal is not None:
            self.writes.append(election.proposal)
        while self.writes and self.random.random() >= self.lateness:
            self.write(self.writes.pop(self.random.randrange(len(self.writes))))
            election.request_register_read()

    def write(self, wish):
        """Write the register with compare-and-set semantics."""
        if wish.version == (self.register.version + 1 if self.register else 1):
            self.register = wish

    def restore_register(self):
        """Restore an emptied ZooKeeper from the newest known register, as an operator would."""
        self.writes = []
        elections = [node.cluster.election for node in self.up()]
        known = [(election.register or election.saved_register, election) for election in elections]
        newest = max(
            (register for register, _ in known if register), key=lambda each: each.write_count
        )
        for _, election in known:
            if election.own_member.id == max(newest.full_members()):
                election.on_register_read(newest, self.now)
                election.restore_register(self.now)

    def run(self, seconds):
        for _ in range(int(seconds / 0.05)):
            self.turn()

    def controller(self):
        found = [node for node in self.up() if node.cluster.election.is_controller()]
        return found[-1] if len(found) == 1 else None

    def members(self):
        return set(self.register.members)


class Run:
    """One seed: definitions change under random faults, and then all faults are healed."""

    def __init__(self, seed):
        self.world = World("abcd"[: 2 + seed % 3], seed)
        self.world.refuses = seed % 4 == 0
        self.world.refuses_at_once = seed % 4 == 2
        self.world.run(3)
        self.promised = {}
        self.waiting = []

    def step(self, number):
        """Maybe inject or heal a fault, maybe change a definition, and advance the clock."""
        world = self.world
        chance = world.random
        event = chance.random()
        node = chance.choice(list(world.nodes.values()))
        if event < 0.02:
            node.stop()
        elif event < 0.06 and not node.is_up:
            node.start()
        elif event < 0.08:
            world.cuts.add(frozenset(chance.sample(list(world.nodes), 2)))
        elif event < 0.11:
            world.cuts = set()
        elif event < 0.12:
            world.register_is_away = not world.register_is_away
        elif event < 0.13:
            world.lateness = chance.choice((0.0, 0.5, 0.9))
        elif event < 0.15:
            self.suspect()
        elif event < 0.152:
            # Emptying ZooKeeper also discards the writes in flight.
            world.register, world.writes = None, []
        elif world.register is None and len(world.up()) == len(world.nodes):
            world.restore_register()
        for each in world.up():
            if each.cluster.election.is_controller() and chance.random() < 0.3:
                key = b"%d" % number
                self.waiting.append((each, each.life, each.change(key, b"v"), key))
        world.turn(chance.choice((0.01, 0.05, 0.3)))
        self.collect()

    def suspect(self):
        """Make nodes wrongly suspect that some of their peers are dead."""
        world = self.world
        for node in world.up():
            for neighbour in node.cluster.election.neighbours.values():
                if world.random.random() < 0.3:
                    neighbour.last_received_at = world.now - 100.0

    def collect(self):
        """Record the changes that have been acknowledged to clients."""
        for entry in list(self.waiting):
            asked, life, position, key = entry
            if not asked.is_up or asked.life != life or position in asked.around.given_up:
                self.waiting.remove(entry)
            elif asked.cluster.done_position() >= position:
                self.waiting.remove(entry)
                self.promised[key] = b"v"

    def heal(self):
        """Heal all faults, and check that the cluster works and has every acknowledged change."""
        world = self.world
        world.cuts = set()
        world.register_is_away = False
        world.lateness = 0.0
        for node in world.nodes.values():
            if not node.is_up:
                node.start()
        if world.register is None:
            world.run(1)
            world.restore_register()
        world.run(15)
        assert world.members() == set(world.nodes), f"members are {world.members()}"
        controller = world.controller()
        assert controller is not None, "there is no controller, or there are two"
        position = controller.change(b"last", b"v")
        world.run(2)
        assert controller.cluster.done_position() >= position, "it does not go on"
        for node in world.up():
            assert node.definitions.values == controller.definitions.values, "nodes disagree"
            lost = self.promised.items() - node.definitions.values.items()
            assert not lost, f"promised and lost: {sorted(lost)}"


def play(seed, steps=400):
    """Run one seed and return the number of acknowledged changes, or raise AssertionError."""
    run = Run(seed)
    for number in range(steps):
        run.step(number)
    run.heal()
    return len(run.promised)
