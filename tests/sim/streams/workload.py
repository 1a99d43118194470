"""Streams with random options, their clients, and the checks at the end of a run."""

from amqbroker.management.policies import set_policy
from tests.sim.features.ledger import RecordingDisk
from tests.sim.parts import Part
from tests.sim.streams.clients import (
    BODY_BYTES,
    EVENTS,
    FILTERS,
    INBOX,
    RECENT,
    RESULTS,
    Consumer,
    Publisher,
    TransactionalConsumer,
    TransactionalPublisher,
    consumer_arguments,
    result_of,
)
from tests.sim.streams.history import FIRST, NEVER, NEXT, History, Subscription
from tests.support.cluster.replicas import complete_replicas
from tests.support.node import items
from tests.support.peer import Peer

# The size limit holds about 25 messages in the journal.
SIZE_LIMIT = 4400
# The maximum size of one message and its headers in an encrypted segment of its own.
STORED_BYTES_MAX = BODY_BYTES + 340
KEPT_MESSAGES = SIZE_LIMIT // STORED_BYTES_MAX
# The last one is beyond the first reservation.
INITIAL_OFFSETS = (0, 0, 5, 1 << 40)
RETENTIONS = ({"max-length-bytes": SIZE_LIMIT},) * 2 + ({"max-age": "3s"},)
POLICIES = ({}, {}, {"replication": "async"}, {"min-in-sync": 1}, {"link-ids": True})


class Streams(Part):
    """Three streams: one that keeps everything, one with retention, and one for results."""

    def __init__(self, run):
        super().__init__(run)
        self.histories, self.policies = {}, {}
        self.publish_rate = self.random.choice((0.05, 0.15))
        self.watch_disks()

    def watch_disks(self):
        for node in self.cluster.nodes.values():
            node._disk = RecordingDisk(node._disk)

    def connect(self):
        """Return a channel on a random node of the healthy cluster."""
        peer = Peer(self.random.choice(self.cluster.up()).transport())
        peer.handshake()
        return peer.open_channel()

    def declare(self, channel):
        for name in (EVENTS, RECENT, RESULTS):
            self._declare_stream(name)
        arguments = {"x-queue-type": "quorum", "x-message-ttl": 50}
        arguments |= {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": EVENTS}
        channel.declare_queue(INBOX, durable=True, arguments=arguments)

    def draw_replication(self):
        """Return the policy keys that decide how a stream is replicated."""
        choice = self.random.choice
        return {"initial-cluster-size": choice((3, 3, 3, 3, 2, 2, 1))} | choice(POLICIES)

    def _declare_stream(self, name):
        choice = self.random.choice
        deduplicates = self.random.random() < 0.4
        start = choice(INITIAL_OFFSETS)
        self.histories[name] = History(
            name, deduplicates=deduplicates, has_retention=name == RECENT, initial_offset=start
        )
        policy = self.draw_replication()
        policy |= choice(RETENTIONS) if name == RECENT else {}
        policy |= {"message-deduplication": True, "cache-ttl": 3_600_000} if deduplicates else {}
        self.policies[name] = policy
        set_policy(self.cluster.administered, "/", name, f"^{name}$", policy, priority=9)
        self.cluster.run()
        channel = self.connect()
        arguments = {"x-queue-type": "stream"} | (
            {"x-stream-initial-offset": start} if start else {}
        )
        channel.declare_queue(name, durable=True, arguments=arguments)
        channel.peer.close()
        stream = self.cluster.administered.vhosts["/"].queues[name]
        assert stream.rules.policy is not None, f"{policy} does not apply to a stream"

    def clients(self):
        choice = self.random.choice
        billing = choice((FIRST, NEXT)), choice(FILTERS), "billing"
        self.consumers = [
            *(Consumer(self, stream) for stream in (EVENTS, EVENTS, RECENT)),
            *(Consumer(self, EVENTS, billing) for _ in range(2)),
            Consumer(self, RECENT, (FIRST, None, "audit")),
            TransactionalConsumer(self, EVENTS, (FIRST, ("red",), "transfer")),
        ]
        self.publishers = [Publisher(self, "p0"), Publisher(self, "p1")]
        self.publishers.append(TransactionalPublisher(self, "t0"))
        return [self]

    def step(self):
        self._note_unreplicated_retention(self.histories[RECENT])
        for client in (*self.publishers, *self.consumers):
            client.step()

    def _note_unreplicated_retention(self, history):
        for node in self.cluster.up():
            vhost = node.node.broker.vhosts.get("/")
            queue = vhost and vhost.queues.get(history.name)
            if queue and queue.is_replicated_leader() and queue.placement.eligible:
                first = queue.stream.storage.first_offset()
                history.removed_alone_until = max(history.removed_alone_until, first)

    def close(self):
        """Disconnect the publishers. The consumers stay, and must receive everything."""
        for publisher in self.publishers:
            publisher.close()

    # Checks during the run.

    def check_committed(self, history, body):
        """Check that a delivered message is on the disks of all in-sync replicas."""
        if history.has_retention or not history.is_safe(body):
            return
        nodes = self.cluster.nodes.values()
        hosts = [node.node.broker.vhosts.get("/") for node in nodes]
        placements = [host.queues[history.name].placement for host in hosts if host is not None]
        disks = {node.name for node in nodes if body.rstrip() in node._disk.bodies}
        assert disks, f"{history.name}: {body} was delivered before it was on any disk"
        if None not in placements:
            complete = [complete_replicas(self.cluster, each) for each in placements]
            lacking = set.intersection(*complete) - disks
            assert not lacking, f"{history.name}: {body} was delivered before it was on {lacking}"

    def on_delivery(self, consumer):
        """Hook for extra delivery checks, in runs that know which nodes are healthy."""

    def on_cancel(self, consumer):
        """Hook for checking a broker-sent cancel, in runs that know which nodes are healthy."""

    def copies_max(self):
        """Return the number of copies that one publish may leave in a stream."""
        return NEVER

    # Checks at the end.

    def healed(self):
        for history in self.histories.values():
            # An emptied ZooKeeper means that an operator has renewed the cluster (operators.py).
            if self.cluster.was_emptied:
                history.forced(may_lose=False)
            self._publish_last(history)
        while any(consumer.catch_up() for consumer in self.consumers):
            self.cluster.run()
        for consumer in self.consumers:
            if consumer.is_consuming() and consumer.template is None:
                consumer.subscription.has_finished = True
            consumer.close()
        self.cluster.advance(1.1)
        self._finish_names()
        contents = {name: self._read(history) for name, history in self.histories.items()}
        for name, history in self.histories.items():
            # A sole member that crashes before its first write looks as if it had lost writes.
            if self.cluster.has_interrupted_sole_member and history.has_unexplained_jump():
                history.forced(may_lose=False)
            history.check(contents[name], self.copies_max())
        self._check_retention(contents[RECENT])
        self._check_results(contents)
        self.cluster.advance(4.0)

    def _publish_last(self, history):
        """Publish one more message, which must get a new offset even if the stream is empty."""
        body, channel = b"<last0.0>".ljust(BODY_BYTES), self.connect()
        channel.confirm()
        history.published(body)
        channel.publish(body, key=history.name)
        channel.expect_confirms(1)
        history.confirmed(body)
        channel.peer.close()

    def _finish_names(self):
        """For each consumer name, start one more consumer and let it read to the end."""
        for consumer in self.consumers:
            if consumer.template is not None:
                consumer.connect()
                consumer.subscribe()
                self.cluster.run()
                while consumer.catch_up():
                    self.cluster.run()
                assert consumer.is_consuming(), f"{consumer.subscription} was refused"
                consumer.subscription.has_finished = True
                consumer.close()
                self.cluster.run()

    def _read(self, history):
        """Return all offsets of a stream."""
        subscription, channel = Subscription(FIRST), self.connect()
        channel.qos(65535)
        channel.consume(history.name, arguments=consumer_arguments(subscription))
        history.started(subscription)
        self.cluster.run()
        for message in items(channel):
            history.delivered(subscription, message.headers["x-stream-offset"], message.body)
        channel.peer.close()
        return [offset for _, offset in subscription.deliveries]

    def _check_retention(self, contents):
        """Check that retention has left the newest messages."""
        history = self.histories[RECENT]
        assert contents, f"{RECENT} has lost its newest message"
        if "max-length-bytes" in self.policies[RECENT] and not history.forced_at:
            is_enough = contents[0] == 0 or len(contents) >= KEPT_MESSAGES
            assert is_enough, f"retention has left only {len(contents)} messages"

    def _check_results(self, contents):
        """Check that every event that a transaction acknowledged has its result in the stream."""
        events, results = self.histories[EVENTS], self.histories[RESULTS]
        found = {results.bodies[offset] for offset in contents[RESULTS]}
        for body in (events.bodies[offset] for offset in contents[EVENTS]):
            record = events.records[body]
            if record.filter_value == "red" and record.published_at > events.lost_at:
                assert result_of(body) in found, f"{body} was acknowledged without its result"
