"""A cluster of `DiskNode`s. As in server/cluster/peers.py, a node connects to the address of a
member, and the handshake reveals which id is there now.
"""

from typing import NamedTuple

from amqbroker.cluster.membership.coordinator import Coordinator, VersionedValue
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.register import decode
from amqbroker.server.cluster.peers import RETRY_S
from tests.sim.bad_disks.nodes import DiskNode
from tests.sim.features import runs


class ZooKeeper(Coordinator):
    """Stores the register of a cluster, and answers at once."""

    def __init__(self, cluster):
        self.cluster, self.value = cluster, None

    async def read(self):
        return self.value

    async def write(self, data, version):
        if version != (self.value.version + 1 if self.value else 1):
            return False
        self.value = VersionedValue(data, version)
        self.cluster.register = register = decode(data, version)
        members, absent = register.members.values(), register.absent_members.values()
        self.cluster.say(
            "register",
            f"controller {register.members[register.controller].address},"
            f" members {describe(members)}, absent {describe(absent)}",
        )
        return True


def describe(members):
    return "[" + ", ".join(f"{each.address}:{each.id[:6]}" for each in members) + "]"


class Connection(NamedTuple):
    """A peer connection, with the id and incarnation of both ends by node name."""

    dialler: str
    ids: dict[str, str]
    lives: dict[str, int]


class Cluster(runs.Cluster):
    """A cluster with a service manager for each node, and one log for all nodes."""

    def __init__(self, seed, names, *, is_encrypted, verifies, log):
        """Call `log` with the time, the source and the text of each log line."""
        self.log = log
        # Whether the nodes verify their files in the background.
        self.verifies = verifies
        self.zookeeper = ZooKeeper(self)
        self.connections = {}
        # The time of a node's next attempt to connect, by (node name, life, peer id).
        self._dial_at = {}
        super().__init__(seed, names, is_encrypted=is_encrypted)

    def create_node(self, name):
        return DiskNode(self, name)

    def say(self, source, text):
        self.log(self.now, source, text)

    def serving(self):
        """Return the nodes that accept clients."""
        return [node for node in self.up() if node.is_serving]

    def controller(self):
        return next((node for node in self.up() if node.node.cluster.nodes.is_controller), None)

    def node_with(self, node_id):
        return next((node for node in self.nodes.values() if node.id == node_id), None)

    def take_turn(self, node):
        is_slow = self.delays_write(node)
        self.disks_are_slow = is_slow
        busy = node.turn()
        self.disks_are_slow = False
        self._sync_register(node)
        for peer_id, packet in self.packets_of(node):
            for pair, connection in self.connections.items():
                if node.name in pair and peer_id in connection.ids.values():
                    (peer,) = pair - {node.name}
                    self.wires[node.name, peer].append(packet)
        node.after_turn()
        return busy

    def _sync_register(self, node):
        election = node.node.cluster.election
        if self.register is None:
            # The real node would choose a random cluster id.
            if node.name != "a":
                return
            election.propose_new_cluster("c1")
        if node.coordination._has_work():
            next(node.coordination._try_sync().__await__(), None)

    def wake(self):
        """Resume the paused processes. Each first finishes any disk write that was blocking it."""
        hung, self.hung = self.hung, set()
        for name in sorted(hung):
            node = self.nodes[name]
            node.now = self.now
            node.after_turn()

    def deliver(self, wire):
        sender, receiver = wire
        if not self.wires[wire]:
            del self.wires[wire]
            return False
        if receiver in self.hung:
            return False
        packet, node = self.wires[wire].popleft(), self.nodes[receiver]
        connection = self.connections.get(frozenset(wire))
        if connection is not None and node.is_up and connection.lives[receiver] == node.life:
            node.now = node.node.broker.now = self.now
            node.node.cluster.received(connection.ids[sender], packet, self.now)
        return True

    def on_kill(self, node):
        """Excuse no jump of stream offsets in these runs."""

    def _connect(self):
        """Restart the processes that have exited, close broken connections and open new ones."""
        for node in self.nodes.values():
            if node.restart_at is not None and self.now >= node.restart_at:
                self.begin(node)
        broken = [pair for pair, each in self.connections.items() if self._is_broken(each)]
        for pair in broken:
            self._disconnect(pair)
        busy = bool(broken)
        for node in self.up():
            for peer_id, address in node.node.cluster.addresses().items():
                key = node.name, node.life, peer_id
                if peer_id not in node.node.cluster.connections and self.now >= self._dial_at.get(
                    key, 0
                ):
                    self._dial_at[key] = self.now + RETRY_S
                    busy = self._dial(node, peer_id, self.nodes[address]) or busy
        return busy

    def _is_broken(self, connection):
        for name, peer in (tuple(connection.ids), tuple(connection.ids)[::-1]):
            node = self.nodes[name]
            if not node.is_up or node.life != connection.lives[name]:
                return True
            peer_connection = node.node.cluster.connections.get(connection.ids[peer])
            if (
                peer_connection is None
                or self.now - peer_connection.last_received_at > FAILURE_TIMEOUT_S
            ):
                return True
        return False

    def _disconnect(self, pair):
        connection = self.connections.pop(pair)
        self._forget_sent(pair)
        for name, peer in (tuple(connection.ids), tuple(connection.ids)[::-1]):
            node = self.nodes[name]
            if node.is_up and node.life == connection.lives[name]:
                node.node.cluster.connection_closed(connection.ids[peer], self.now)

    def _dial(self, node, peer_id, other):
        """Connect to the address of `peer_id`, and return whether a connection opened."""
        pair = frozenset((node.name, other.name))
        if not other.is_up:
            node.node.cluster.connection_refused(peer_id, self.now)
            return False
        if other is node or other.name in self.hung:
            return False
        if existing := self.connections.get(pair):
            # The address has a new id. See `Peers.handshake_completed`.
            if existing.dialler != node.name and other.id < node.id:
                return False
            self._disconnect(pair)
        ends = node, other
        ids, lives = {end.name: end.id for end in ends}, {end.name: end.life for end in ends}
        self.connections[pair] = Connection(node.name, ids, lives)
        node.node.cluster.connection_opened(other.id, self.now)
        other.node.cluster.connection_opened(node.id, self.now)
        return True
