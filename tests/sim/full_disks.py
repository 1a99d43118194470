"""Disks occasionally fill up while clients are waiting for replies.

A waiting client must receive `connection.blocked`, whichever node's disk is full, because many
clients have a timeout only for the blocked state. Once space is free again, every client must get
its reply and be unblocked.
"""

import random

from pamqp.commands import Basic, Channel, Confirm, Connection, Queue, Tx

from tests.sim.parts import Part, log_in
from tests.support.cluster.memory import MemoryCluster
from tests.support.peer import Peer

STEPS = 60
# A client must receive connection.blocked within this time of waiting.
PATIENCE_S = 3.0
PERSISTENT = Basic.Properties(delivery_mode=2)
# Each kind of client, and the reply that completes its setup.
OPENED = {"publish": Confirm.SelectOk, "commit": Tx.SelectOk, "declare": Channel.OpenOk}


class FullDisks(Part):
    """Fills the disks of random nodes, as a part of any run."""

    def clients(self):
        """Return this part as a client, so that `close` is called at the end of the run."""
        return [self]

    def step(self):
        """Do nothing."""

    def close(self):
        """Free space on all disks, so that the cluster can recover."""
        for node in self.cluster.nodes.values():
            node.disk_is_full = False

    def faults(self):
        """Return the faults that fill a disk and free it again."""
        return {self.fill: 4, self.make_room: 12}

    def fill(self, cluster, node):
        node.disk_is_full = True

    def make_room(self, cluster, node):
        node.disk_is_full = False


class Client:
    """A client that repeats one operation on one node."""

    def __init__(self, run, node, kind):
        self.run, self.node, self.kind = run, node, kind
        self.count = 0
        self.heard_at = 0.0
        self.connect()

    def __str__(self):
        return f"{self.kind} on {self.node}"

    def connect(self):
        """Open a new connection. A node that is cut off may delay the login."""
        self.peer = log_in(self.run.cluster.nodes[self.node], {"connection.blocked": True})
        self.ch = self.peer.channel(1)
        self.is_told = False
        self.open()

    def open(self):
        """Open a channel."""
        # The time at which it began waiting for a reply.
        self.since = None
        self.is_open = False
        self.ch.send(Channel.Open())
        if self.kind == "publish":
            self.ch.send(Confirm.Select())
        elif self.kind == "commit":
            self.ch.send(Tx.Select())

    def act(self):
        """Send a request whose reply waits for a disk write."""
        if self.since is not None or self.is_told or not self.is_open:
            return
        self.since = self.run.cluster.now
        self.count += 1
        queue = self.run.random.choice(self.run.queues)
        if self.kind == "declare":
            name = f"{self.node}{self.count}"
            self.ch.send(Queue.Declare(queue=name, durable=True, auto_delete=True))
            return
        self.ch.publish(b"m", key=queue, properties=PERSISTENT)
        if self.kind == "commit":
            self.ch.send(Tx.Commit())

    def hear(self):
        """Process the received frames."""
        for number, item in self.peer.waiting():
            self.peer._inbox[number].popleft()
            if isinstance(item, (Connection.Blocked, Connection.Unblocked)):
                assert self.is_told == isinstance(item, Connection.Unblocked), f"{self}: twice"
                self.is_told = not self.is_told
                self.heard_at = self.run.cluster.now
            elif isinstance(item, Connection.Close):
                # The controller changed, so this client's declaration may have been lost.
                assert self.kind == "declare", f"{self}: {item.reply_text}"
                self.connect()
                return
            elif isinstance(item, Channel.Close):
                # A queue without a leader may refuse the message, which also counts as a reply.
                self.ch.send(Channel.CloseOk())
                self.open()
            elif self.is_open:
                self.since = None
            else:
                self.is_open = isinstance(item, OPENED[self.kind])


class Run:
    """One simulated run, determined by its seed."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.cluster = MemoryCluster()
        self.queues = []
        for node in "abc":
            peer = Peer(self.cluster.nodes[node].transport())
            peer.handshake()
            for kind in ("classic", "quorum"):
                name = f"{kind} {node}"
                arguments = {"x-queue-type": kind}
                peer.open_channel().declare_queue(name, durable=True, arguments=arguments)
                self.queues.append(name)
        self.clients = [Client(self, node, kind) for node in "abc" for kind in OPENED]
        # The time since which at least one disk has been full.
        self.full_since = None

    def advance(self, seconds):
        """Advance time, and check that no client waits long without connection.blocked."""
        self.cluster.advance(seconds)
        now = self.cluster.now
        for client in self.clients:
            client.hear()
            if client.since is not None and self.full_since is not None and not client.is_told:
                waited = now - max(client.since, client.heard_at, self.full_since)
                assert waited < PATIENCE_S, f"{client} has waited for {waited:.1f} s unheard"

    def set_disk(self, node, is_full):
        """Fill a node's disk, or free it again."""
        self.cluster.nodes[node].disk_is_full = is_full
        if not any(each.disk_is_full for each in self.cluster.nodes.values()):
            self.full_since = None
        elif self.full_since is None:
            self.full_since = self.cluster.now

    def play(self):
        """Play all steps. At most one disk is full at a time, so that two nodes can continue."""
        for _ in range(STEPS):
            chance = self.random.random()
            if chance < 0.15:
                full = [name for name, node in self.cluster.nodes.items() if node.disk_is_full]
                self.set_disk(*((full[0], False) if full else (self.random.choice("abc"), True)))
            elif chance < 0.7:
                self.random.choice(self.clients).act()
            else:
                self.advance(self.random.choice((0.1, 1.0, 4.0)))
        for name in self.cluster.nodes:
            self.set_disk(name, False)
        self.advance(40.0)
        for client in self.clients:
            assert client.since is None, f"{client} was not answered"
            assert not client.is_told, f"{client} did not hear that there is room"


def play(seed):
    """Play a whole run.

    Raise AssertionError if a waiting client is never answered, or never gets connection.blocked.
    """
    Run(seed).play()
