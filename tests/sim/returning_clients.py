"""Clients of a dead node reconnect immediately and resume their work.

Each client redeclares its transient exchange and queue under the same names. It consumes from that
queue and from a replicated one, with a small prefetch. Like most libraries, it waits for each reply
before sending the next request. It stays until the end of the run, and must receive every reply and
every message.
"""

from pamqp.commands import Basic, Channel, Confirm, Connection, Exchange, Queue

from tests.sim.messages import Run
from tests.sim.parts import Part, log_in
from tests.support.peer import Message

WORK = "work"
PERSISTENT = Basic.Properties(delivery_mode=2)
# The possible flags of a client's own queue.
KINDS = ({"exclusive": True}, {"auto_delete": True}, {})
# How long a reply may take after a node failure if nothing is slow, and how long clients have to
# consume the remaining messages at the end.
PATIENCE_S = 5.0
REST_S = 60.0


class Returning:
    """A client that reconnects and redeclares its topology after losing its node."""

    def __init__(self, part, number):
        self.part, self.cluster, self.random = part, part.cluster, part.random
        self.name, self.own = f"r{number}", f"own-r{number}"
        self.kind = KINDS[number % len(KINDS)]
        self.peer, self.connections, self.published = None, 0, 0
        self.asked, self.asked_at, self.refusal = "", 0.0, ""
        self.waiting, self.unacked = {}, []

    def connect(self):
        """Connect to a random running node."""
        node = self.random.choice(self.cluster.up() or [None])
        if node is None:
            return
        self.connections += 1
        self.peer = log_in(node)
        self.begin()

    def begin(self):
        """Open a new channel, and start the sequence of declarations."""
        self.is_closing, self.unacked, self.waiting, self.count = False, [], {}, 0
        self.steps = [
            Channel.Open(),
            Confirm.Select(),
            Basic.Qos(prefetch_count=self.random.choice((1, 2, 5))),
            Exchange.Declare(exchange=self.own, exchange_type="fanout"),
            Queue.Declare(queue=self.own, **self.kind),
            Queue.Bind(queue=self.own, exchange=self.own),
            Basic.Consume(queue=self.own, consumer_tag=self.own),
            Basic.Consume(queue=WORK, consumer_tag=WORK),
        ]
        self.ask()

    def ask(self):
        """Send the next request, after the previous one has been answered."""
        self.asked = ""
        if self.steps:
            frame = self.steps.pop(0)
            self.asked, self.asked_at = frame.name, self.cluster.now
            self.peer.send(1, frame)
            if self.random.random() < 0.03:
                # Send one more request that may conflict with other clients, and close without
                # waiting.
                self.is_closing = True
                self.peer.send(1, Basic.Consume(queue=WORK, consumer_tag="alone", exclusive=True))
                self.peer.send(1, Channel.Close(0, "", 0, 0))

    def step(self):
        """Process received frames, then perform a random action."""
        if self.peer is None or self.peer.transport.closed:
            self.connect()
            return
        for number, item in self.peer.waiting():
            self.peer._inbox[number].popleft()
            if not self.hear(number, item):
                self.peer.transport.close()
                self.connect()
                return
        chance = self.random.random()
        if self.asked:
            waited = self.cluster.now - self.asked_at
            assert waited < self.part.patience_s, f"{self.name}: no answer to {self.asked}"
        elif chance < 0.1 and not self.part.is_over:
            self.publish(self.random.choice((WORK, WORK, self.own)))
        elif chance < 0.5 and self.unacked:
            self.settle(*self.unacked.pop(0))

    def hear(self, number, item):
        """Handle a received frame. Return False if the connection is no longer usable."""
        if self.is_closing and number == 1:
            if isinstance(item, Channel.CloseOk):
                self.begin()
            elif isinstance(item, Channel.Close):
                self.peer.send(1, Channel.CloseOk())
        elif isinstance(item, Message):
            self.part.delivered(item.body)
            self.unacked.append((item.method.delivery_tag, item.body))
        elif isinstance(item, (Basic.Ack, Basic.Nack)):
            for count in list(self.waiting):
                if count == item.delivery_tag or (item.multiple and count < item.delivery_tag):
                    body = self.waiting.pop(count)
                    if isinstance(item, Basic.Ack):
                        self.part.confirmed.add(body)
        elif isinstance(item, (Connection.Close, Channel.Close, Basic.Cancel)):
            self.part.closed(self, item)
            return False
        elif number == 1:
            self.ask()
        return True

    def publish(self, queue):
        self.published += 1
        self.count += 1
        body = f"{queue} {self.name} {self.connections} {self.published}".encode()
        self.waiting[self.count] = body
        self.part.published.add(body)
        exchange = "" if queue == WORK else self.own
        self.peer.channel(1).publish(body, exchange=exchange, key=queue, properties=PERSISTENT)

    def settle(self, tag, body):
        # An unconfirmed message may be resent by the node that accepted it.
        is_sure = body in self.part.confirmed
        self.part.acked[body] = (self, self.connections) if is_sure else (None, 0)
        self.peer.send(1, Basic.Ack(tag))

    def close(self):
        """Do nothing: the client stays connected for `ReturningClients.check`."""


class ReturningClients(Part):
    """Adds reconnecting clients and controller failures to a run."""

    def __init__(self, run):
        super().__init__(run)
        self.published, self.confirmed, self.acked = set(), set(), {}
        self.returning = [Returning(self, number) for number in range(5)]
        self.patience_s, self.is_over = float("inf"), False
        # In a tidy run, only one process fails at a time, and nothing is slow.
        self.is_tidy, self.stopped_at = False, 0.0

    def declare(self, channel):
        channel.declare_queue(WORK, durable=True, arguments={"x-queue-type": "quorum"})

    def clients(self):
        return self.returning

    def faults(self):
        return {self.stop_controller: 4}

    def stop_controller(self, cluster, node):
        for each in cluster.up():
            if each.node.cluster.nodes.is_controller:
                each.stop()

    def stop_one(self, cluster, node):
        """Stop one node, but only if all nodes are running members."""
        is_whole = len(cluster.up()) == len(cluster.nodes) == len(cluster.register.members)
        if is_whole and all(each.node.cluster.nodes.is_ready for each in cluster.up()):
            controllers = [each for each in cluster.up() if each.node.cluster.nodes.is_controller]
            node = self.random.choice([node, *controllers])
            node.stop()
            self.stopped_at = cluster.now
            if self.is_tidy and self.random.random() < 0.5:
                # A service manager restarts the node at once.
                cluster.advance(self.random.uniform(0.0, 0.3))
                self.run.start(cluster, node)

    def start_late(self, cluster, node):
        """Restart a node only after a delay, so that clients must recover without it."""
        if cluster.now > self.stopped_at + PATIENCE_S:
            self.run.start(cluster, node)

    def delivered(self, body):
        assert body in self.published, f"{body} came from nowhere"
        client, connection = self.acked.get(body, (None, 0))
        if self.is_tidy and client is not None and client.connections == connection:
            is_gone = client.peer.transport.closed
            assert is_gone, f"{body} came again, though {client.name} has acknowledged it"

    def closed(self, client, item):
        """Check that the broker had a valid reason to close or cancel a client."""
        why = getattr(item, "reply_text", f"{item.name} {getattr(item, 'consumer_tag', '')}")
        # Valid reasons: the client's own queue was on another node that died, or all replicas of
        # the work queue are down. The exchange exists on all nodes.
        client.refusal = why
        is_right = client.own in why and "exclusive" not in client.kind and "exchange" not in why
        # A departing client may also hold the work queue exclusively for a moment.
        is_right = is_right or f"'{WORK}' in vhost '/' in exclusive use" in why
        is_right = is_right or "down or inaccessible" in why
        assert is_right or not self.is_tidy, f"{client.name}: {why}"

    def missed(self):
        """Return the replies, confirms and messages that are still outstanding."""
        found = [
            f"{each.name}: answer to {each.asked} ({each.refusal})"
            for each in self.returning
            if each.asked
        ]
        found += [f"{each.name}: confirms" for each in self.returning if each.waiting]
        left = self.confirmed - self.acked.keys()
        return found + sorted(body.decode() for body in left if body.startswith(WORK.encode()))

    def check(self, channel):
        """Let the clients consume the remaining messages, and check that nothing is missing."""
        self.is_over = True
        end = self.cluster.now + REST_S
        while self.missed() and self.cluster.now < end:
            for client in self.returning:
                client.step()
            self.cluster.advance(0.05)
        assert not self.missed(), f"never came: {self.missed()}"


def one_by_one(seed):
    """Play a run in which one process fails at a time, and return the confirm count.

    Clients of the other nodes must notice only a pause.
    """
    run = Run(seed, parts=[ReturningClients])
    [part] = run.parts
    if seed % 2 == 0:
        # By default some connections and disks are slow enough to count as failures.
        run.cluster.speed = lambda what: 0.8
        run.cluster.dial_s = 0.15
        part.is_tidy, part.patience_s = True, PATIENCE_S
    run.fault_rate, run.faults, run.weights = 0.05, [part.stop_one, part.start_late], [1, 3]
    run.play(steps=1500)
    return len(run.confirmed) + len(part.confirmed)
