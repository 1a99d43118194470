"""An in-memory network of brokers and clusters whose links connect to each other.

    network = Network(east=NodeBroker(), west=MemoryCluster())

A link reaches a site under its name: `amqp://guest:guest@west/`. That is the front node of a
cluster, and `west.a` is its node `a`. A site moves bytes only within itself, so call
`network.run()` or `network.advance()` after using a client.
"""

from amqbroker.management import parameters
from amqbroker.transfer.relay.status import idle_status
from tests.support.cluster.memory import MemoryCluster
from tests.support.peer import Peer

STEP_S = 0.1


def nodes_of(site):
    """Return the running nodes of a standalone broker or a cluster."""
    return site.up() if isinstance(site, MemoryCluster) else [site]


def controller_of(site):
    """Return the core broker on which a site's definitions can be changed."""
    return site.administered if isinstance(site, MemoryCluster) else site.node.broker


class Wire:
    """The TCP connection between a link and the node that it has connected to."""

    def __init__(self, caller, connection, host, transport):
        self.caller = caller
        self.connection = connection
        self.host = host
        self.transport = transport
        # While set, the bytes in that direction wait in the network.
        self.delays_requests = False
        self.delays_replies = False
        self._node = caller.node
        self._requests = b""

    def carry(self):
        """Move the bytes that can move, and return whether anything happened."""
        connection, transport = self.connection, self.transport
        if self.has_caller_died():
            transport.close()
            return False
        self._requests += b"".join(connection.take_output())
        is_busy = False
        if self._requests and not self.delays_requests:
            data, self._requests = self._requests, b""
            transport.send(data)
            is_busy = True
        if connection.is_closed:
            transport.close()
        elif self.delays_replies or connection.must_pause():
            return is_busy
        elif transport.output:
            data, transport.output = transport.output, b""
            connection.on_data(data)
            return True
        elif transport.closed:
            connection.on_lost("")
            return True
        return is_busy

    def has_caller_died(self):
        return self.caller.node is not self._node or not getattr(self.caller, "is_up", True)

    def is_finished(self):
        """Return whether both sides have noticed that the connection is closed."""
        is_orphaned = self.caller.node is not self._node
        return self.transport.closed and (self.connection.is_closed or is_orphaned)

    def cut(self):
        """Reset the connection, which loses the bytes in flight."""
        self.connection.take_output()
        self._requests = b""
        self.transport.close()
        self.connection.on_lost("Connection reset by peer")


class Network:
    """Sites by name, and the wires between them."""

    def __init__(self, **sites):
        self.sites = sites
        self.wires = []
        # The hosts that refuse connections.
        self.unreachable = set()
        self._known = set()

    def wires_to(self, host):
        return [wire for wire in self.wires if wire.host == host]

    def cut(self, host=None):
        """Reset all connections to a host, or all connections."""
        for wire in self.wires if host is None else self.wires_to(host):
            wire.cut()
        self.run()

    def run(self):
        """Run all sites and move bytes until everything is idle."""
        while self.turn():
            pass

    def turn(self):
        """Run each site until it is idle, and move bytes once. Return whether any moved."""
        is_busy = False
        for site in self.sites.values():
            site.run()
            for node in nodes_of(site):
                for connection in node.node.relay.take_connections():
                    if connection not in self._known and not connection.is_closed:
                        self._connect(node, connection)
                        is_busy = True
        for wire in list(self.wires):
            is_busy = self.carry(wire) or is_busy
            if wire.is_finished():
                self.wires.remove(wire)
                self._known.discard(wire.connection)
        return is_busy

    def carry(self, wire):
        """Move the bytes of one wire. The simulation overrides this to inject faults."""
        return wire.carry()

    def advance(self, seconds):
        """Advance the clocks of all sites."""
        self.run()
        for _ in range(round(seconds / STEP_S)):
            for site in self.sites.values():
                site.advance(STEP_S)
            self.run()

    def _connect(self, caller, connection):
        host = connection.uri.host
        name, _, member = host.partition(".")
        target = self.sites.get(name)
        if isinstance(target, MemoryCluster):
            target = target.nodes[member] if member else target.front
        if target is None or {host, name} & self.unreachable or not getattr(target, "is_up", True):
            connection.on_lost("cannot connect: Connection refused")
            return
        self._known.add(connection)
        self.wires.append(Wire(caller, connection, host, target.transport()))
        connection.on_connected()

    # Conveniences for tests.

    def channel(self, name, user="guest", password="guest", vhost="/"):
        """Return a client's channel to a site."""
        peer = Peer(self.sites[name].transport())
        peer.handshake(user, password, vhost)
        return peer.open_channel()

    def set_parameter(self, name, component, parameter, value, author=""):
        """Set a parameter in a site's virtual host `/`, and let its links start."""
        broker = controller_of(self.sites[name])
        parameters.set_parameter(broker, "/", component, parameter, value, author)
        self.run()

    def statuses(self, name):
        """Return the status of every link of a site. A link that runs twice appears twice."""
        relays = [node.node.relay for node in nodes_of(self.sites[name])]
        running = [status for relay in relays for status in relay.statuses()]
        ids = {status.spec.id for status in running}
        return running + [idle_status(spec) for spec in relays[0].specs() if spec.id not in ids]
