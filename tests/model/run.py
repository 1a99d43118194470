"""One run: a real node and the model, compared after each step.

A step applies an operation to both and then calls `follow`. A queue named `witness` receives a copy
of every dead letter, which shows which messages were dead-lettered, why, and in which order.
"""

from contextlib import contextmanager

from pamqp.commands import Basic, Queue

from amqbroker.message import ENTRY_OVERHEAD_BYTES
from tests.model.broker import Broker
from tests.model.channel import Channel
from tests.model.node import Node
from tests.model.queue import WAITING
from tests.model.rules import DEAD_LETTER_EXCHANGE, DEAD_QUEUES, FEATURES
from tests.model.view import Shown, View
from tests.semantics.messages import Message, show

WITNESS = "witness"


class Run:
    """The node, the model, and the test's connections to the node."""

    def __init__(self, random):
        self.random = random
        # Each run has only some features, so that they interact often.
        share = random.choice([0.3, 0.5, 0.8])
        main = random.sample(["retries", "groups", "dead letters"], 2)
        self.features = [name for name in FEATURES if random.random() < share or name in main]
        self.pages = random.random() < 0.4
        self.node = Node(pages=self.pages)
        self.model = Broker(pages=self.pages)
        self.view = View()
        self.peers = {}  # by connection number
        self.wires = {}  # the real channel of each channel of the model
        self.answers = {}  # by channel: everything received except deliveries, cancels and confirms
        self.confirms = {}  # by channel: whether each publish was acknowledged
        self.reports = None, None, None  # the last statistics from ctl, the API and the metrics
        self.numbers = 0
        self.story = [f"features: {self.features}; {'no' if self.pages else 'enough'} memory"]
        self.watch()

    def tell(self, line):
        """Add a line to the trace of the run."""
        self.story.append(line)

    def number(self):
        """Return a new unique number for a connection, consumer or message."""
        self.numbers += 1
        return self.numbers

    def chance(self, share):
        """Return True with probability `share`."""
        return self.random.random() < share

    def pick(self, things):
        """Return a random item, or None if there is none.

        Early items are more likely, so that successive steps tend to act on the same objects.
        """
        things = list(things)
        return things[int(len(things) * self.random.random() ** 1.5)] if things else None

    # Connections.

    def watch(self):
        """Connect the observer to a node that has just started."""
        self.peers, self.wires = {}, {}
        self.observer = self.node.house.channel()
        self.observer.declare_queue(WITNESS, durable=True)
        for key in DEAD_QUEUES:
            self.observer.bind(WITNESS, DEAD_LETTER_EXCHANGE, key)

    def open_channel(self, connection=None):
        """Open a channel, by default on a new connection."""
        if connection is None:
            connection = self.number()
            self.peers[connection] = self.node.house.connect()
        wire = self.peers[connection].open_channel()
        channel = Channel(self.model, connection, wire.number)
        self.model.channels.append(channel)
        self.wires[channel] = wire
        return channel

    @contextmanager
    def one_turn(self):
        """Make the node process everything sent inside the block in a single turn."""
        self.node.house.paused = True
        yield
        self.node.house.paused = False

    def call(self, channel, method, *kinds):
        """Send a method and return its reply, which must be one of `kinds`. Without `kinds`, expect
        no reply."""
        self.tell(f"{channel}: {show(method)}")
        self.wires[channel].send(method)
        self._hear()
        answers = self.answers.pop(channel, [])
        methods = [getattr(answer, "method", answer) for answer in answers]
        is_right = len(methods) == bool(kinds) and all(type(each) in kinds for each in methods)
        assert is_right, f"the answer is {[show(each) for each in methods]}"
        return answers[0] if kinds else None

    def ctl(self, command, **arguments):
        """Run a control command and add it to the trace."""
        self.tell(f"ctl {command} {arguments}")
        return self.node.ctl(command, **arguments)

    def _hear(self):
        self.node.run()
        for channel, wire in self.wires.items():
            wire.peer.waiting()
            inbox = wire.peer._inbox[wire.number]
            while inbox:
                item = inbox.popleft()
                if isinstance(item, Message) and isinstance(item.method, Basic.Deliver):
                    self.view.deliveries.append((channel, Shown.of_delivery(item)))
                elif isinstance(item, Basic.Cancel):
                    self.view.cancels.append(item.consumer_tag)
                elif isinstance(item, Basic.Ack | Basic.Nack):
                    known = self.confirms.setdefault(channel, [])
                    count = item.delivery_tag - len(known)
                    assert count == 1 or (count > 1 and item.multiple), f"{show(item)} out of order"
                    known += [isinstance(item, Basic.Ack)] * count
                else:
                    self.answers.setdefault(channel, []).append(item)

    # The comparison.

    def follow(self, *actions):
        """Observe the node, bring the model up to date, and compare the two.

        Each of `actions` is a part of the step that can only be modelled with the node's `View`.
        """
        self._hear()
        view, self.view = self.view, View()
        view.look(self.node)
        if view.rows.pop(WITNESS)["messages"]:
            view.deaths = view.messages[WITNESS, WAITING]
            self.node.ctl("purge_queue", name=WITNESS)
        for channel, wire in self.wires.items():
            unacked = self.node.house.core_channel(wire).unacked
            view.open_tags[channel] = [entry.delivery_tag for entry in unacked.entries()]
        for channel, shown in view.deliveries:
            self.tell(f"    {channel} gets {shown}")
        for shown in view.deaths:
            self.tell(f"    {shown.body} dies: {shown.death}")
        self.model.settle(view, actions)
        self._compare(view)

    def _compare(self, view):
        if view.rows != self.reports[0]:
            # The API and the metrics are slow, so query them only after a change.
            self.reports = view.rows, self.node.api_queues(), self.node.metrics()
        _, api, metrics = self.reports
        for name, queue in self.model.queues.items():
            view.check_figures(queue, api[name], metrics[name])
            if queue.owner is None:
                ok = self.observer.call(Queue.Declare(queue=name, passive=True), Queue.DeclareOk)
                counts = len(queue.having(WAITING)), len(queue.consumers)
                assert (ok.message_count, ok.consumer_count) == counts, f"{name}: {show(ok)}"
        self._hear()
        assert self.view == View(), f"inspecting the queues changed them: {self.view}"
        assert not self.answers, f"unexpected replies: {self.answers}"
        for channel in self.model.channels:
            confirms = self.confirms.get(channel, [])
            assert confirms == (channel.confirms or []), f"{channel} has the confirms {confirms}"
        self._check_memory()

    def _check_memory(self):
        """Check the node's memory accounting, and that it keeps no unused segment."""
        broker = self.node.node.broker
        lines, memory = broker.all_lines(), broker.memory
        segments = sum(len(line.backlog.segments) for line in lines if line.backlog)
        assert len(self.node.house._disk.segments) == segments + len(memory.outbox.unlinks)
        for line in lines:
            assert line.ready.on_disk_count == (line.backlog.unread if line.backlog else 0)
            assert line.ready.is_paged or not line.ready.on_disk_count
        entries = [entry for line in lines for entry in line.ready.entries()]
        entries += broker.dead_letters.entries()
        for queue in broker.all_queues():
            entries += queue.deduplication.entries() if queue.deduplication else []
            entries += [
                e for part in (queue.retries, queue.groups) if part for e in part.held_entries()
            ]
        for channel in map(self.node.house.core_channel, self.wires.values()):
            entries += channel.unacked.entries()
            entries += channel.transaction.settled_entries() if channel.transaction else []
        loaded = [entry for entry in entries if not entry.message.is_evicted()]
        costs = {id(entry.message): entry.message.cost for entry in loaded}
        expected = sum(costs.values()) + len(loaded) * ENTRY_OVERHEAD_BYTES
        assert broker.memory_bytes == expected, f"{broker.memory_bytes} bytes, not {expected}"
        assert memory.evicted_unacked_count == len(entries) - len(loaded), (
            f"{memory.evicted_unacked_count} are unloaded"
        )
