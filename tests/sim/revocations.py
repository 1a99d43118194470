"""An administrator clears and sets a consumer's permissions, while nodes fail.

A message that is published after every running node has applied a revocation must not reach the
user before the administrator sets the permissions again. No confirmed message is lost meanwhile.
"""

from pamqp.commands import Basic, Confirm

from amqbroker.management.access import users
from tests.sim.parts import Part, drain_bodies
from tests.sim.transactions import PERSISTENT, Caller
from tests.support.peer import Message

QUEUE, USER = "confidential", "reader"


class Reader(Caller):
    """Consumes as the user whose permissions come and go."""

    user = USER
    opening = (Basic.Qos(prefetch_count=3), Basic.Consume(queue=QUEUE))

    def hear(self, item):
        if isinstance(item, Basic.Cancel):
            self.close()
        elif isinstance(item, Message):
            assert item.body not in self.part.secrets, f"a revoked user has received {item.body}"
            self.part.received.add(item.body)
            if not self.peer.transport.closed:
                self.peer.channel(1).ack(item.tag)

    def act(self, channel):
        pass


class Writer(Caller):
    """Publishes with confirms, and changes the reader's permissions."""

    opening = (Confirm.Select(),)

    def connect(self):
        super().connect()
        self.sequence = 0
        self.unconfirmed = {}

    def hear(self, item):
        if isinstance(item, (Basic.Ack, Basic.Nack)):
            for number in list(self.unconfirmed):
                if number == item.delivery_tag or (item.multiple and number < item.delivery_tag):
                    body = self.unconfirmed.pop(number)
                    if isinstance(item, Basic.Ack):
                        self.part.confirmed.add(body)

    def act(self, channel):
        if self.random.random() < 0.02:
            self.part.switch_permissions()
        elif self.random.random() < 0.15:
            self.sequence += 1
            body = self.unconfirmed[self.sequence] = self.part.next_body()
            channel.publish(body, key=QUEUE, properties=PERSISTENT)


class Revocations(Part):
    """A replicated queue whose consumer loses and regains its permission."""

    def __init__(self, run):
        super().__init__(run)
        self.published_count = 0
        self.confirmed, self.received = set(), set()
        # The messages of the present revocation, and its name.
        self.secrets = set()
        self.revocation = ""

    def declare(self, channel):
        channel.declare_queue(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
        broker = self.cluster.administered
        users.add_user(broker, USER, broker.users.get("guest").password_hash)
        users.set_permissions(broker, "/", USER, ".*", ".*", ".*")
        self.cluster.advance(0.5)

    def clients(self):
        return [Reader(self), Reader(self), Writer(self)]

    def switch_permissions(self):
        """Reverse the last change. Each revocation allows only a name of its own."""
        controllers = [each for each in self.cluster.up() if each.node.cluster.nodes.is_controller]
        if len(controllers) == 1 and controllers[0].node.broker.users.get(USER) is not None:
            self.revocation = "" if self.revocation else f"revoked at {self.cluster.now}"
            self.secrets = set()
            read = f"^{self.revocation}$" if self.revocation else f"^{QUEUE}$"
            users.set_permissions(controllers[0].node.broker, "/", USER, ".*", ".*", read)

    def _is_revocation_committed(self):
        """Only the controller applies a change before it is committed, so two nodes prove that."""
        known = [node.node.broker.users.get(USER) for node in self.cluster.up()]
        return len(known) > 1 and all(
            user and user.has_permission("read", "queue", self.revocation, "/") for user in known
        )

    def next_body(self):
        self.published_count += 1
        body = b"confidential %d" % self.published_count
        may_revert = any(part.loses for part in self.run.parts)
        if self.revocation and not may_revert and self._is_revocation_committed():
            self.secrets.add(body)
        return body

    def check(self, channel):
        if not any(part.loses for part in self.run.parts):
            lost = self.confirmed - self.received - set(drain_bodies(channel, QUEUE))
            assert not lost, f"lost during a revocation: {sorted(lost)}"
