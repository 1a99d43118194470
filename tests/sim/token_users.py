"""Clients log in with short-lived tokens, and renew them with more or fewer scopes.

They must get the same guarantees as internal users. A message that is published after a renewal
without write access must never reach a queue, whichever node leads that queue.
"""

from pamqp.commands import Connection

from tests.sim import messages
from tests.sim.parts import Part, log_in
from tests.support.auth.provider import EVERYTHING, Issuer
from tests.support.transports import WALL_AT_ZERO

FORBIDDEN_QUEUE = "forbidden"
READ_ONLY = "read:*/*"
WITHOUT_Q0 = "write:*/* read:*/q1"


class TokenClient(messages.Client):
    """A client that renews its token at random times, and sometimes too late."""

    def __init__(self, part, name):
        super().__init__(part.run, name)
        self.part = part
        self.is_read_only = False

    def token(self, scopes):
        return self.part.issuer.token(scopes, self.random.choice((2, 30)))

    def log_in(self, node):
        self.is_read_only = False
        return log_in(node, password=self.token(EVERYTHING))

    def step(self):
        self.part.configure_nodes()
        super().step()
        is_connected = self.peer is not None and not self.peer.transport.closed
        # A later renewal could overtake the forbidden publish while its channel waits for a reply.
        if is_connected and not self.is_read_only and self.random.random() < 0.03:
            self.renew()

    def renew(self):
        scopes = self.random.choices((EVERYTHING, WITHOUT_Q0, READ_ONLY), (4, 1, 1))[0]
        self.peer.send(0, Connection.UpdateSecret(self.token(scopes), "renewal"))
        self.is_read_only = scopes == READ_ONLY
        if self.is_read_only and not self.peer.transport.closed:
            self.peer.channel(1).publish(b"forbidden", key=FORBIDDEN_QUEUE)


class TokenUsers(Part):
    """Two clients with tokens, on the queues of the run."""

    def __init__(self, run):
        super().__init__(run)
        self.issuer = Issuer(lambda: WALL_AT_ZERO + self.cluster.now)

    def configure_nodes(self):
        """Make the nodes that have restarted trust the issuer."""
        for node in self.cluster.up():
            if not node.node.broker.authenticators.accepts_tokens():
                self.issuer.trust_on(node.node.broker)

    def declare(self, channel):
        channel.declare_queue(FORBIDDEN_QUEUE, durable=True, arguments={"x-queue-type": "quorum"})

    def clients(self):
        return [TokenClient(self, name) for name in ("token-a", "token-b")]

    def check(self, channel):
        if not any(part.loses for part in self.run.parts):
            assert not channel.get_bodies(FORBIDDEN_QUEUE), "published without write access"
