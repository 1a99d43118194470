"""One run: a real node and the model, compared after each step.

A step applies an operation to both and then calls `follow`. A queue named `witness` receives a copy
of every dead letter, which shows which messages were dead-lettered, why, and in which order.
"""

from msgspec.structs import replace
from pamqp.commands import Queue

from amqbroker.message import ENTRY_OVERHEAD_BYTES
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.waiting.retries import delay_again, retries_of
from tests.model.broker import Broker
from tests.model.channel import Channel
from tests.model.driver import Driver
from tests.model.queue import DELAYED, WAITING
from tests.model.rules import DEAD_LETTER_EXCHANGE, DEAD_QUEUES, EXTRAS, FEATURES, LINK_IDS, TICK_MS
from tests.model.view import View
from tests.support.client_problems import client_problems
from tests.support.messages import show

WITNESS = "witness"
# How far the node's short timers may move its clock ahead of the model's.
SLACK_MS = 10


class Run(Driver):
    """The node, the model, and the test's connections to the node."""

    witness_arguments = (("x-queue-type", "classic"),)
    is_quick = False  # whether to skip the passive declares of unchanged queues
    has_tasks = has_delivery_times = False
    wrong_acks = 0
    lost_auto_acks = 0  # the auto-ack consumers whose connections were lost
    countdowns_ms = (-80, 120, 320, 1520, 9020)

    def __init__(self, random, *, has_link_ids=False, extras=()):
        # Each run has only some features, so that they interact often.
        share = random.choice([0.3, 0.5, 0.8])
        main = random.sample(["retries", "groups", "dead letters"], 2)
        optional = [name for name in FEATURES if name not in EXTRAS]
        self.features = [name for name in optional if random.random() < share or name in main]
        self.features += [LINK_IDS] if has_link_ids else []
        self.features += [name for name in extras if name not in self.features]
        super().__init__(random)
        self.model = self.create_model()
        self.peers = {}  # by connection number
        self.reports = None, None, None  # the last statistics from ctl, the API and the metrics
        self.link_ids = {}  # the id that links received, by queue and message
        self.tell(f"features: {self.features}")
        self.watch()

    def create_model(self):
        return Broker(pages=self.pages)

    # Connections.

    def watch(self):
        """Open the channel that reads the `witness` queue, on a node that has just started."""
        self.peers, self.wires = {}, {}
        self._declared_rows = {}
        self.observer = self.node.memory_node.channel()
        self.observer.declare_queue(WITNESS, durable=True, arguments=dict(self.witness_arguments))
        for key in DEAD_QUEUES:
            self.observer.bind(WITNESS, DEAD_LETTER_EXCHANGE, key)

    def open_channel(self, connection=None):
        """Open a channel, by default on a new connection."""
        if connection is None:
            connection = self.number()
            self.peers[connection] = self.node.memory_node.connect()
        # As if a reload had changed the default, which affects only new channels.
        prefetch = 2 if connection % 5 == 0 else 0
        self._set_default_prefetch(prefetch)
        wire = self.peers[connection].open_channel()
        self._set_default_prefetch(0)
        channel = Channel(self.model, connection, wire.number, prefetch=prefetch)
        self.model.channels.append(channel)
        self.wires[channel] = wire
        return channel

    def _set_default_prefetch(self, count):
        for broker in self.node.brokers():
            limits = replace(broker.config.limits, default_prefetch=count)
            broker.config = replace(broker.config, limits=limits)

    # The comparison.

    def follow(self, *actions):
        """Observe the node, bring the model up to date, and compare the two.

        Each of `actions` is a function that updates the model, and needs the node's `View` to do
        so.
        """
        self.hear()
        view, self.view = self.view, View()
        view.look(self.node)
        if view.rows.pop(WITNESS)["messages"]:
            view.deaths = view.messages[WITNESS, WAITING]
            self.node.ctl("purge_queue", name=WITNESS)
        for channel, wire in self.wires.items() if self.model.tick in actions else ():
            unacked = self.node.memory_node.core_channel(wire).unacked
            view.open_tags[channel] = [entry.delivery_tag for entry in unacked.entries()]
        for channel, shown in view.deliveries:
            self.tell(f"    {channel} gets {shown}")
        for shown in view.deaths:
            self.tell(f"    {shown.body} dies: {shown.death}")
        deliveries = list(view.deliveries)
        self.model.settle(view, actions)
        for channel, shown in deliveries:
            if shown.tag in channel.unacked:
                self._check_link_id(channel.unacked[shown.tag], shown.link_id)
        self._adopt_jitter()
        self._compare(view)
        self.model.served = []

    def _adopt_jitter(self):
        """Check that new retry delays are within their bounds, and adopt the node's choices.

        Each delay is then moved to the middle of its tick, so that the node's short timers cannot
        decide in which tick it ends. It stays within its backoff, or a policy change could cap it.
        """
        for queue in self.model.queues.values():
            if not any(message.jitter for message in queue.having(DELAYED)):
                continue
            real = self.node.memory_node.queue(queue.name)
            entries = retries_of(real).held_entries()
            for message, entry in zip(queue.having(DELAYED), entries, strict=True):
                if message.jitter:
                    delay = round((retries_of(real).due_at(entry) - self.node.now) * 1000)
                    # A delay ends early if the message expires first.
                    earliest = min(message.due_at - message.jitter, message.expires_at - SLACK_MS)
                    is_within = earliest <= self.model.now + delay <= message.due_at
                    assert is_within, f"{message} has a delay of {delay} ms"
                    tick = delay - delay % TICK_MS
                    longest = max(message.due_at - self.model.now, tick + SLACK_MS)
                    delay = min(tick + TICK_MS // 2, longest)
                    retries_of(real).take_by_index(entry.queue_id, entry.index)
                    delay_again(real, entry, self.node.now + delay / 1000)
                    message.due_at, message.jitter = self.model.now + delay, 0

    def _check_link_id(self, delivery, link_id):
        """Check that only consumers that ask for link ids (shovels, federation) get one.

        The id must be unique per message and queue. Messages published with the same link id count
        as one message.
        """
        message = delivery.message
        is_due = message.has_link_id and delivery.consumer.wants_link_ids
        assert bool(link_id) == is_due, f"{message.content} has the link id {link_id}"
        if is_due:
            key = self.node, delivery.queue, message.content.link_id or message
            assert link_id != message.content.link_id, f"{message.content} keeps its link id"
            assert self.link_ids.setdefault(key, link_id) == link_id, f"{key} has a new link id"
            # After a restart, a new queue can get the id of one that no longer exists.
            queues = list(self.model.queues.values())
            owners = [each for each, id in self.link_ids.items() if id == link_id]
            owners = [each for each in owners if each == key or any(each[1] is q for q in queues)]
            assert sum(each[0] is self.node for each in owners) == 1, f"one link id for {owners}"

    def _compare(self, view):
        if view.rows != self.reports[0]:
            # The API and the metrics are slow, so query them only after a change.
            self.reports = view.rows, self.node.api_queues(), self.node.metrics()
        _, api, metrics = self.reports
        for name, queue in self.model.queues.items():
            view.check_figures(queue, api[name], metrics[name])
        self._check_clients(view)
        self._check_problems()
        self._check_memory()

    def _check_problems(self):
        """Check that the node blames its clients only for the mistakes that they make."""
        for row in client_problems(self.node.node.broker):
            if row["kind"] == "channel_error":
                assert "unknown delivery tag" in row["reason"], row
                assert row["count"] <= self.wrong_acks, row
            elif row["kind"] == "auto_ack_lost":
                assert row["count"] <= self.lost_auto_acks, row
            else:
                assert row["kind"] in ("consumer_timeout", "ineffective_argument", "unroutable"), (
                    row
                )

    def _check_clients(self, view):
        """Check the counts that a client sees, and that no reply is missing or unexpected."""
        for name, queue in self.model.queues.items():
            row = queue, queue.leader, view.rows[name]
            if queue.owner is None and not (self.is_quick and self._declared_rows.get(name) == row):
                self._declared_rows[name] = row
                ok = self.observer.call(Queue.Declare(queue=name, passive=True), Queue.DeclareOk)
                counts = len(queue.having(WAITING)), len(queue.consumers)
                assert (ok.message_count, ok.consumer_count) == counts, f"{name}: {show(ok)}"
        self.hear()
        assert self.view == View(), f"inspecting the queues changed them: {self.view}"
        assert not self.answers, f"unexpected replies: {self.answers}"
        for channel in self.model.channels:
            confirms = self.confirms.get(channel, [])
            assert confirms == (channel.confirms or []), f"{channel} has the confirms {confirms}"

    def _check_memory(self):
        """Check the node's memory accounting, and that it keeps no unused segment."""
        broker = self.node.node.broker
        lines, memory = broker.all_lines(), broker.memory
        segments = sum(len(line.backlog.segments) for line in lines if line.backlog)
        assert len(self.node.memory_node._disk.segments) == segments + len(memory.outbox.unlinks)
        for line in lines:
            assert line.ready.on_disk_count == (line.backlog.unread if line.backlog else 0)
            assert line.ready.is_paged or not line.ready.on_disk_count
        entries = [entry for line in lines for entry in line.ready.entries()]
        entries += broker.dead_letters.entries()
        for queue in broker.all_queues():
            cache = deduplication_of(queue)
            entries += cache.entries() if cache else []
            entries += [e for part in queue.waiting_lists() for e in part.held_entries()]
        for channel in map(self.node.memory_node.core_channel, self.wires.values()):
            entries += channel.unacked.entries()
            entries += channel.transaction.settled_entries() if channel.transaction else []
        loaded = [entry for entry in entries if not entry.message.is_evicted()]
        costs = {id(entry.message): entry.message.cost for entry in loaded}
        expected = sum(costs.values()) + len(loaded) * ENTRY_OVERHEAD_BYTES
        assert broker.memory_bytes == expected, f"{broker.memory_bytes} bytes, not {expected}"
        assert memory.evicted_unacked_count == len(entries) - len(loaded), (
            f"{memory.evicted_unacked_count} are unloaded"
        )
