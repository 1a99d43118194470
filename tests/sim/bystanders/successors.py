"""Clients that take over while another node is absent must not lose messages to its queues."""

from pamqp.commands import Basic, Connection, Exchange, Queue

from amqbroker.cluster.clients.reservations import RESERVATION_TIMEOUT_S
from tests.sim.bystanders.client import Client, paused
from tests.support.peer import Message

# The time within which the other members act on a removal.
NOTICE_S = 1.0
KEYS = "abcdefgh"


class Successor:
    """Acts once, after a node with a temporary queue has been removed.

    The result counts only if no member has come or gone by the time it is known.
    """

    def __init__(self, cluster, random, name):
        self._cluster, self._name = cluster, f"one.{name}"
        first, second = random.sample(cluster.up(), 2)
        self._owner = Client(first, Queue.Declare(queue=self._name))
        self._client = Client(second)
        self._version, self._changed_at, self._acted_version = 0, 0.0, None
        self._has_lost = False
        cluster.advance(0.5)

    def step(self):
        cluster, register = self._cluster, self._cluster.register
        if register.version != self._version or not self._is_calm():
            self._version, self._changed_at = register.version, cluster.now
            self._acted_version = self._acted_version and -1
        elif cluster.now - self._changed_at > NOTICE_S:
            self._changed_at = cluster.now
            with paused(cluster):
                self._act_or_judge()

    def _is_calm(self):
        """Return whether the owner's node is removed, and the client's is a working member."""
        members, node = self._cluster.register.members, self._client.node
        if not node.is_up or self._owner.node.name in members or node.name not in members:
            return False
        absences = node.node.broker.cluster._absences
        return not any(absences.is_doubtful(each, self._cluster.now) for each in members)

    def _has_current_definitions(self):
        """Return whether slow disks and connections have let the controller's changes through."""
        nodes = (self._client.node, self._cluster.nodes[self._cluster.register.controller])
        own, newest = (each.node.cluster.commits.log.applied_version for each in nodes)
        return own.is_same(newest)

    def _act_or_judge(self):
        if self._client.is_closed():
            return
        if self._acted_version is None:
            if self._has_current_definitions():
                self._acted_version = self._version
                self.act(self._client.channel)
        elif self._acted_version == self._version and self._client.got(Basic.ConsumeOk):
            self._acted_version = -1
            self._has_lost = len(self._client.got(Message)) < len(KEYS)

    def check(self):
        assert not self._has_lost, f"the {type(self).__name__} of {self._name} lost messages"
        self._owner.close()
        self._client.close()


class Binder(Successor):
    """Binds the queue before declaring it again. The bind must fail, or have an effect."""

    def act(self, channel):
        channel.send(Queue.Bind(queue=self._name, exchange="amq.direct", routing_key=self._name))
        channel.send(Queue.Declare(queue=self._name))
        channel.send(Basic.Consume(queue=self._name, no_ack=True))
        for _ in KEYS:
            channel.publish(b"job", exchange="amq.direct", key=self._name)


class HashPartner(Successor):
    """Shares a hash exchange with the queue, and must then get all of its messages."""

    def __init__(self, cluster, random, name):
        super().__init__(cluster, random, name)
        kind, self._own = random.choice(("x-consistent-hash", "x-modulus-hash")), f"{self._name}.b"
        declare = Exchange.Declare(exchange=self._name, exchange_type=kind)
        if random.random() < 0.5:
            declare.exchange_type, declare.arguments = "x-delayed-message", {"x-delayed-type": kind}
        channel = self._client.channel
        channel.send(declare)
        channel.send(Queue.Declare(queue=self._own, exclusive=True))
        for queue in (self._name, self._own):
            channel.send(Queue.Bind(queue=queue, exchange=self._name, routing_key="1"))
        cluster.advance(0.5)

    def act(self, channel):
        channel.send(Basic.Consume(queue=self._own, no_ack=True))
        for key in KEYS:
            channel.publish(b"job", exchange=self._name, key=key)


class Standby:
    """Keeps trying to replace an exclusive consumer, whose node is not that of the queue."""

    def __init__(self, cluster, random, name):
        self._cluster, self._name = cluster, f"one.{name}"
        home, other = random.sample(cluster.up(), 2)
        self._standby = Client(home, Queue.Declare(queue=self._name, durable=True))
        cluster.advance(0.5)
        self._consume = Basic.Consume(queue=self._name, exclusive=True)
        self._active = Client(other, self._consume)
        cluster.advance(0.5)
        self._began_at, self._processes = cluster.now, [each.node for each in cluster.up()]
        self._tried_at, self._has_been_absent = 0.0, False

    def step(self):
        cluster, standby, active = self._cluster, self._standby, self._active
        self._has_been_absent |= active.node.name not in cluster.register.members
        if standby.got(Basic.ConsumeOk):
            is_active = active.got(Basic.ConsumeOk) and not active.got(Basic.Cancel)
            assert not (is_active and self._is_reserved()), f"{self._name} has two consumers"
        elif cluster.now > self._tried_at + NOTICE_S and standby.node.is_up:
            self._tried_at = cluster.now
            with paused(cluster):
                standby.close()
                self._standby = Client(standby.node, self._consume)

    def _is_reserved(self):
        cluster = self._cluster
        return (
            not (self._has_been_absent or self._active.is_closed())
            and self._processes == [each.node for each in cluster.up()]
            and cluster.now < self._began_at + RESERVATION_TIMEOUT_S
        )

    def check(self):
        for close in self._active.got(Connection.Close):
            assert self._has_been_absent or "was taken" not in close.reply_text, close.reply_text
        self._standby.close()
        self._active.close()


class TaskHolder:
    """Holds a Celery task of another node's unreplicated queue, and must not get a second copy.

    It must keep the task, unless its own node is disturbed, ZooKeeper fails or a node restarts.
    It must be cancelled once its node knows that it was removed, and that the queue's node was not.
    """

    def __init__(self, cluster, random, name):
        self._cluster, self._name = cluster, f"one.{name}"
        home, other = random.sample(cluster.up(), 2)
        self._owner = Client(home, Queue.Declare(queue=self._name, durable=True))
        eta = random.choice((None, "2100-01-01T00:00:00"))
        task = Basic.Properties(headers={"task": "t", "lang": "py", "eta": eta})
        self._owner.channel.publish(b"task", key=self._name, properties=task)
        cluster.advance(0.5)
        self._worker = Client(other, Basic.Consume(queue=self._name))
        cluster.advance(0.5)
        self._processes, self._may_lose_task = [each.node for each in cluster.up()], False
        self._unaware_at = cluster.now

    def _knows_of_requeue(self):
        node, home = self._worker.node, self._owner.node
        if not node.is_up or node.name in self._cluster.hung or self._worker.is_closed():
            return False
        register = node.node.cluster.election.register
        members = () if register is None else register.members
        is_connected = home.name in node.node.cluster.connections
        return home.name in members and node.name not in members and not is_connected

    def step(self):
        cluster, node = self._cluster, self._worker.node
        if not self._knows_of_requeue():
            self._unaware_at = cluster.now
        elif cluster.now > self._unaware_at + NOTICE_S:
            assert self._worker.got(Basic.Cancel), f"the worker of {self._name} keeps a stale task"
        self._may_lose_task = (
            self._may_lose_task
            or self._processes != [each.node for each in cluster.up()]
            or cluster.register_is_away
            or node.name in cluster.hung
            or node.name not in cluster.register.members
        )

    def check(self):
        assert self._may_lose_task or not self._worker.got(Basic.Cancel), (
            f"{self._name} is requeued"
        )
        assert len(self._worker.got(Message)) <= 1, f"the worker of {self._name} got a second copy"
        self._owner.close()
        self._worker.close()


class TwoWorkers:
    """One Celery worker holds a task of a replicated queue, and another is idle.

    If the second gets the task because the first one's node was removed, the first must be
    cancelled. It must not be cancelled unless its node was removed.
    """

    def __init__(self, cluster, random, name):
        self._cluster, self._name = cluster, name
        first, second = random.sample(cluster.up(), 2)
        self._owner = Client(random.choice(cluster.up()), Queue.Declare(queue=name, durable=True))
        cluster.advance(0.5)
        headers = {"task": "t", "lang": "py", "eta": random.choice((None, "2100-01-01T00:00:00"))}
        task = Basic.Properties(headers=headers, delivery_mode=2)
        self._owner.channel.publish(b"task", key=name, properties=task)
        pidbox = f"one.{name}.celery.pidbox"
        self._holder = Client(
            first,
            Queue.Declare(queue=pidbox, exclusive=True),
            Basic.Consume(queue=pidbox, no_ack=True),
            Basic.Consume(queue=name),
        )
        cluster.advance(0.5)
        self._rival = Client(second, Basic.Consume(queue=name))
        cluster.advance(0.5)
        self._was_removed = self._is_stale = self._rival_has_task = False

    def step(self):
        is_removed = self._holder.node.name not in self._cluster.register.members
        self._was_removed = self._was_removed or is_removed
        if self._rival.got(Message) and not self._rival_has_task:
            self._rival_has_task = True
            self._is_stale = is_removed and bool(self._holder.got(Message))

    def check(self):
        is_cancelled = bool(self._holder.got(Basic.Cancel))
        assert self._was_removed or not is_cancelled, f"the worker of {self._name} is cancelled"
        assert not self._is_stale or is_cancelled or self._holder.is_closed(), (
            f"two workers hold the task of {self._name}"
        )
        for client in (self._owner, self._holder, self._rival):
            client.close()
