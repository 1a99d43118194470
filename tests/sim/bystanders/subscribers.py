"""Subscribers that trust the broker: they subscribe again only after basic.cancel or a close."""

from pamqp.commands import Basic, Channel, Connection, Queue

from amqbroker.errors import NOT_FOUND
from tests.sim.bystanders.client import VHOST, Client
from tests.support.peer import Message

OPTIONS = (
    *({}, {"auto_delete": True}, {"exclusive": True}) * 2,
    *({"arguments": {"x-expires": 4000}},) * 2,
    {"auto_delete": True, "arguments": {"x-single-active-consumer": True}},
    {"auto_delete": True, "arguments": {"x-max-length": 1000, "x-overflow": "reject-publish"}},
    {"arguments": {"x-max-priority": 2}},
    {"arguments": {"x-group-header": "group"}},
)
# The beginning of a queue's name, which selects a policy, and whether the queue is durable.
KINDS = (("three", False), ("three", True), ("two", False), ("one", False), ("one", True))
DELETION_CHANCE = 0.05


class Subscription:
    """A queue that one client declares and may delete, and another client consumes."""

    def __init__(self, cluster, random, number):
        self._cluster, self._random = cluster, random
        prefix, durable = random.choice(KINDS)
        self._options = {"durable": durable, **random.choice(OPTIONS)}
        self._may_delete = random.random() < 0.5
        self.name = f"{prefix}.{number}"
        declare = Queue.Declare(queue=self.name, **self._options)
        self._owner, self._subscriber = Client(random.choice(cluster.up()), declare), None
        # Whether only this subscriber's departure could end the queue.
        self._is_protected = prefix == "three" and durable and "exclusive" not in self._options
        # Whether somebody has deleted the queue, or it may have been lost with other nodes.
        self._may_be_cancelled = False
        self._has_been_absent, self._holders = False, set()
        self._processes = {each.node for each in cluster.nodes.values()}

    def subscribe(self):
        if self._subscriber is None and self._owner.got(Queue.DeclareOk):
            consume = Basic.Consume(queue=self.name, no_ack=self._random.random() < 0.5)
            if "exclusive" not in self._options:
                self._subscriber = Client(self._random.choice(self._cluster.up()), consume)
            elif not self._owner.is_closed():
                self._subscriber = self._owner
                self._owner.channel.send(consume)

    def step(self):
        self.subscribe()
        if self._may_delete and self._random.random() < DELETION_CHANCE:
            self._is_protected, self._may_be_cancelled = False, True
            self._owner.channel.send(Queue.Delete(queue=self.name))

    def observe(self):
        """Check that no other node's absence costs a member's subscriber its replicated queue."""
        client, register = self._subscriber, self._cluster.register
        for close in client.got(Channel.Close) if client is not None else ():
            assert close.reply_code == NOT_FOUND, (
                f"the subscriber of {self.name}: {close.reply_text}"
            )
        if client is not None:
            self._check_fate(client, register)
        if client is not None and self._is_protected:
            is_member = register and client.node.node.cluster.own_id in register.members
            self._is_protected = is_member and not (register.recoveries or client.is_closed())
            assert not (self._is_protected and client.got(Basic.Cancel)), f"{self.name} was deleted"

    def _check_fate(self, client, register):
        """Check that only a close reports a node's own absence, and that no other absence does."""
        members = register.members if register and not register.recoveries else {}
        own = client.node.node.cluster.own_id
        self._has_been_absent |= own not in members
        for close in client.got(Connection.Close):
            if "was absent" in close.reply_text and "exclusive" not in self._options:
                assert self._has_been_absent or self._may_be_cancelled, close.reply_text
        if self._may_be_cancelled or client.is_closed():
            return
        intact = members.keys() & {
            each.node.cluster.own_id
            for each in self._cluster.nodes.values()
            if each.is_up and each.node in self._processes
        }
        vhost = client.node.node.broker.vhosts.get(VHOST)
        queue = vhost and vhost.queues.get(self.name)
        if queue is not None:
            self._holders = {*(queue.placement.in_sync if queue.placement else [queue.leader])}
        if self._holders:
            self._may_be_cancelled = self._holders.isdisjoint({own, *intact})
        assert self._may_be_cancelled or not client.got(Basic.Cancel), (
            f"the subscriber of {self.name} {self._options} on {client.node.name} was cancelled"
        )

    def has_ended(self):
        if self._subscriber is None:
            return self._owner.is_closed()
        return self._subscriber.is_closed() or bool(self._subscriber.got(Basic.Cancel))

    def close(self):
        for client in filter(None, (self._owner, self._subscriber)):
            client.close()

    def check(self, body):
        """Check that a new message has arrived, unless the subscriber knows that it will not."""
        client = self._subscriber
        if client is not None and not self.has_ended():
            state = "is deaf" if client.got(Basic.ConsumeOk) else "still waits for consume-ok"
            assert body in [each.body for each in client.got(Message)], (
                f"the subscriber of {self.name} {self._options} on {client.node.name} {state}"
            )
