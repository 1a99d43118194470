"""The clients of every node, and the record of what became of their messages."""

from collections import deque
from dataclasses import dataclass, field

from pamqp.commands import Basic, Channel, Confirm, Connection, Queue

from tests.sim.bystanders.client import Client
from tests.support.messages import PERSISTENT, Message

FANOUT = "amq.fanout"
TTL_MS = 500
# The mean time between two rounds of background requests.
INTERVAL_S = 0.3


@dataclass(eq=False)
class Publish:
    body: bytes
    queue: str
    node: object
    life: int
    sent_at: float
    # "confirmed", "nacked", or empty.
    answer: str = ""
    is_delivered: bool = False
    # Whether only stopped nodes had the message when an operator gave them up.
    is_given_up: bool = False
    # For a broadcast: the names of the shared queues that were bound on its node, by id.
    targets: dict = field(default_factory=dict)
    # The queues from which it was delivered.
    sources: set = field(default_factory=set)

    def __repr__(self):
        return f"{self.body.decode()} from {self.node.name} at {self.sent_at - 1000:.1f}"


class Reader(Client):
    """Handles each frame once, and keeps none."""

    has_ended = False

    def step(self):
        self.got(())
        items, self.received = self.received, []
        for item in items:
            if isinstance(item, (Connection.Close, Channel.Close, Basic.Cancel)):
                self.has_ended = True
            else:
                self.hear(item)
        self.has_ended = self.has_ended or self.peer.transport.closed

    def hear(self, item):
        """Handle a frame that does not end the client's work."""


class Publisher(Reader):
    def __init__(self, node, *, has_confirms):
        super().__init__(node, *[Confirm.Select()] * has_confirms)
        self.waiting, self._count = {}, 0

    def send(self, publish, size):
        self._count += 1
        self.waiting[self._count] = publish
        exchange = FANOUT if publish.queue == FANOUT else ""
        body = publish.body.ljust(size)
        self.channel.publish(body, exchange=exchange, key=publish.queue, properties=PERSISTENT)

    def hear(self, item):
        if isinstance(item, (Basic.Ack, Basic.Nack)):
            last = item.delivery_tag
            for tag in [each for each in self.waiting if each <= last] if item.multiple else [last]:
                answer = "confirmed" if isinstance(item, Basic.Ack) else "nacked"
                self.waiting.pop(tag).answer = answer


class Consumer(Reader):
    def __init__(self, node, publishes, queue, *frames):
        super().__init__(node, *frames, Basic.Consume(queue=queue))
        self._publishes, self.queue = publishes, queue
        self.bodies, self.began_at = set(), None
        # An unwanted consumer leaves once its requests have their answers.
        self.is_unwanted = False

    def step(self):
        super().step()
        self.has_ended = self.has_ended or (self.is_unwanted and self.began_at is not None)

    def hear(self, item):
        if isinstance(item, Basic.ConsumeOk):
            self.began_at = self.node.cluster.now
        elif isinstance(item, Message):
            self.bodies.add(item.body.rstrip())
            self._publishes[item.body.rstrip()].is_delivered = True
            self._publishes[item.body.rstrip()].sources.add(self.queue)
            self.channel.ack(item.tag)


class Declarer(Reader):
    """Declares server-named queues, and deletes each once it knows the name."""

    def __init__(self, node, known_names):
        super().__init__(node)
        self._known_names, self.requests = known_names, deque()

    def declare(self, *, durable):
        if not self.requests:
            self.requests.append(Queue.Declare(auto_delete=not durable, durable=durable))
            self.channel.send(self.requests[0])

    def hear(self, item):
        if isinstance(item, Queue.DeclareOk):
            self.requests.popleft()
            self._known_names.add(item.queue)
            self.channel.send(Queue.Delete(queue=item.queue))


class Applications:
    """Background traffic on all nodes. A client that is closed is replaced when next needed."""

    def __init__(self, cluster, random):
        self._cluster, self._random = cluster, random
        # The declarations of the durable queues, and those that get background traffic.
        self.declarations, self.busy_queues = {}, []
        self.publishes, self.broadcasts = {}, []
        # The server-made names that clients have learnt.
        self.known_names = set()
        # The declarations of such names whose connections ended before the reply.
        self.interrupted_count = 0
        self.subscribers = {}
        # The processes that have crashed, as (node, life).
        self.crashed = set()
        self.last_crash_at = 0.0
        self.is_active = False
        self._clients, self._roles, self._stepped_at = [], {}, cluster.now

    def add(self, client):
        self._clients.append(client)
        return client

    def _client(self, node, role, create):
        found = self._roles.get((node, role))
        if found is None or found.has_ended or found.peer.transport.closed:
            found = self._roles[node, role] = self.add(create())
        return found

    def declare(self, node, name, arguments):
        self.declarations[name] = Queue.Declare(queue=name, durable=True, arguments=arguments)
        client = Client(node, self.declarations[name])
        assert self._cluster.wait(5.0, lambda: client.got(Queue.DeclareOk)), name
        client.close()

    def declare_retries(self, node, name, target):
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
        self.declare(node, name, {"x-message-ttl": TTL_MS, **route})

    def target_of(self, queue):
        """Return the queue from which a message for `queue` is delivered."""
        return self.declarations[queue].arguments.get("x-dead-letter-routing-key", queue)

    def publish(self, node, queue, *, has_confirms=True, size=0, channel="shared"):
        """Publish a new message. Each name for `channel` stands for one connection per node."""
        body = b"<%d>" % len(self.publishes)
        publish = self.publishes[body] = Publish(body, queue, node, node.life, self._cluster.now)
        role = channel if has_confirms else "plain"
        client = self._client(node, role, lambda: Publisher(node, has_confirms=has_confirms))
        client.send(publish, size)
        if queue == FANOUT:
            self.broadcasts.append(publish)
            for name, each in node.queues().items():
                if name.startswith("shared.") and each.vhost.binding_count_of(each) > 0:
                    publish.targets[each.id] = name
        return publish

    def close_channel(self, channel):
        """Close this channel's publishers, unless they still wait for answers."""
        for (_, role), client in self._roles.items():
            if role == channel and not client.waiting:
                client.has_ended = True

    def consume(self, node, queue):
        """Start a consumer that declares its queue first, as most applications do."""
        return self.add(Consumer(node, self.publishes, queue, self.declarations[queue]))

    def on_crash(self, node):
        self.crashed.add((node, node.life))
        self.last_crash_at = self._cluster.now

    def subscribe(self):
        """Replace the subscribers that have ended. Three nodes have a non-durable queue whose
        consumer is on any other node, and one subscriber has an exclusive queue.
        """
        nodes, random = self._cluster.accepting(), self._random
        for home in [None, *nodes[:3]] if len(nodes) > 1 else ():
            role = "exclusive" if home is None else f"shared.{home.name}"
            if role in self.subscribers and not self.subscribers[role].has_ended:
                continue
            name = f"{role}.{len(self.publishes)}" if home is None else role
            frames = [Queue.Declare(queue=name, exclusive=home is None)]
            frames.append(Queue.Bind(queue=name, exchange=FANOUT))
            if home is not None:
                self.add(Reader(home, *frames))
                self._cluster.tick()
            node = random.choice([each for each in nodes if each is not home])
            self.subscribers[role] = self.add(Consumer(node, self.publishes, name, *frames))

    def send_requests(self):
        """Publish on each node, and sometimes declare a queue there."""
        declares = self._random.random() < 0.5
        for node in self._cluster.accepting():
            self.publish(node, self._random.choice(self.busy_queues))
            if declares:
                self._declare_temporary(node)

    def _declare_temporary(self, node):
        declarer = self._client(node, "declarer", lambda: Declarer(node, self.known_names))
        declarer.declare(durable=self._random.random() < 0.3)

    def open_declarations(self):
        return sum(len(each.requests) for each in self._clients if isinstance(each, Declarer))

    def step(self):
        cluster, random = self._cluster, self._random
        for client in list(self._clients):
            client.step()
            if client.has_ended and (client.peer.transport.closed or client.node in cluster.up()):
                client.close()
                self._clients.remove(client)
                self.interrupted_count += len(getattr(client, "requests", ()))
        elapsed_s, self._stepped_at = cluster.now - self._stepped_at, cluster.now
        if self.is_active and cluster.accepting() and random.random() < elapsed_s / INTERVAL_S:
            node = random.choice(cluster.accepting())
            self.publish(node, random.choice(self.busy_queues))
            self.publish(node, FANOUT)
