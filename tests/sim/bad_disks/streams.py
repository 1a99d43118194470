"""The streams of a run, with three replicas each, and the checks of their guarantees."""

from functools import partial

from pamqp import commands
from pamqp.commands import Basic

from tests.sim.bad_disks.reader import DUPLICATE, Reader
from tests.sim.features.queues import ID
from tests.sim.parts import log_in
from tests.sim.streams import workload
from tests.sim.streams.clients import INBOX, consumer_arguments
from tests.sim.streams.history import FIRST, Subscription


class Streams(workload.Streams):
    """The streams of a run and their clients. It has the same interface as `Queues`."""

    def __init__(self, run):
        super().__init__(run)
        channel = self.connect()
        self.declare(channel)
        channel.peer.close()
        self.names = [*self.histories, INBOX]
        self.clients()
        # Fewer consumers keep a run short: one without a name, and one for each name.
        del self.consumers[1:4]

    def watch_disks(self):
        pass

    def draw_replication(self):
        return {"initial-cluster-size": 3}

    def check_committed(self, history, body):
        """Do nothing, because a bad disk may lose stored data."""

    def fill(self):
        """Publish enough to create segments and snapshots, while the cluster is healthy."""
        publisher, rate, self.publish_rate = self.publishers[0], self.publish_rate, 1.0
        publisher.connect()
        for _ in range(5):
            with publisher.peer.one_write():
                for _ in range(15):
                    publisher.act(publisher.peer.channel(1))
            self.run.rest(0.1)
            publisher.read()
        self.publish_rate = rate

    def read(self):
        """Do nothing, because stream clients read their input at the start of their next step."""

    def unanswered(self):
        waiting = []
        for each in self.publishers[:2]:
            if each.peer is not None and not each.peer.transport.closed and each.read():
                waiting += each.waiting.values()
        return waiting

    def count_confirmed(self):
        records = (each for history in self.histories.values() for each in history.records.values())
        return sum(record.is_confirmed for record in records)

    # The final verification.

    def repeat_ids(self, node):
        """Republish each confirmed deduplication id, with a body that must never be delivered."""
        peer = log_in(node)
        peer.send(1, commands.Channel.Open())
        with peer.one_write():
            for name, history in self.histories.items():
                for body, record in history.records.items():
                    if history.deduplicates and record.is_confirmed and record.connection:
                        properties = Basic.Properties(headers={ID: body.decode()})
                        peer.channel(1).publish(DUPLICATE + body, key=name, properties=properties)
        self.run.rest(0.25)
        peer.transport.close()

    def readers(self, node):
        arguments = consumer_arguments(Subscription(FIRST))
        return [Reader(node, name, arguments) for name in self.histories]

    def record(self, reader):
        """Check the deliveries of a reader, which may have been interrupted."""
        history, subscription = self.histories[reader.name], Subscription(FIRST)
        history.started(subscription)
        for message in reader.messages:
            assert not message.body.startswith(DUPLICATE), (
                f"{reader.name}: the id of {message.body.removeprefix(DUPLICATE)} is forgotten"
            )
            history.delivered(subscription, message.headers["x-stream-offset"], message.body)

    def checks(self, readers):
        """Return the functions that check the readers' messages, keyed by the guarantee's name."""
        contents = {
            self.histories[each.name]: [m.headers["x-stream-offset"] for m in each.messages]
            for each in readers
            if each.is_consuming
        }

        def on_all(check):
            for history, offsets in contents.items():
                check(history, offsets)

        return {
            "no loss": partial(on_all, lambda history, offsets: history._check_kept(offsets)),
            "streams": partial(on_all, lambda history, offsets: history.check(offsets)),
        }

    def finish(self):
        """Let the remaining consumers, and one for each consumer name, read to the end."""
        self.healed()
