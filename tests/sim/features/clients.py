"""Publishers and workers, with and without transactions. They report to the run's ledger."""

from collections import defaultdict
from typing import NamedTuple

from pamqp import commands
from pamqp.commands import Basic, Confirm, Tx

from tests.sim.features.ledger import Record
from tests.sim.features.queues import DELAYED_EXCHANGE, OUTPUT
from tests.sim.parts import log_in
from tests.support.peer import Message

GROUPS = ("ann", "bob", "eve")
DELAYS_MS = (1, 40, 555, 999, 2345)
PRECONDITION_FAILED = 406
# The longest consumer timeout of a run is 1 s. It may be an eighth late, and steps take time.
TIMED_OUT_S = 1.4


class Client:
    """A client with one channel. It never blocks, and reconnects to any node after a backoff."""

    def __init__(self, run, name):
        self.run, self.name = run, name
        self.cluster, self.random, self.ledger = run.cluster, run.random, run.ledger
        self.peer = self.node = None
        self.is_open = False
        self.connect_at = 0.0
        self.count = 0

    def is_connected(self):
        return self.peer is not None and not self.peer.transport.closed

    def step(self):
        """Perform a random action. All clients have already read their input."""
        if self.peer is None:
            if self.cluster.now >= self.connect_at and self.cluster.up():
                self.connect(self.random.choice(self.cluster.up()))
        elif self.random.random() < 0.001:
            self.close()
        elif self.is_open:
            self.act()

    def connect(self, node):
        self.node, self.peer, self.is_open = node, log_in(node), False
        self.send(commands.Channel.Open())
        self.open()

    def read(self):
        if self.peer is None:
            return
        for number, item in self.peer.waiting():
            self.peer._inbox[number].popleft()
            if isinstance(item, (commands.Connection.Close, commands.Channel.Close)):
                self.check_close(item)
                self.closed_by_broker(item)
                self.close()
                return
            self.is_open |= isinstance(item, commands.Channel.OpenOk)
            self.hear(item)
        if self.peer.transport.closed:
            self.close()

    def close(self):
        if self.is_connected():
            self.peer.transport.close()
        self.peer = None
        self.connect_at = self.cluster.now + self.random.choice((0.0, 0.1, 1.5))

    def send(self, frame):
        self.peer.send(1, frame)

    def new_record(self, queue):
        self.count += 1
        record = self.ledger.add(f"{self.name}.{self.count}", queue, self.random.choice(GROUPS))
        record.priority = queue.priority_for(self.count, self.random.randrange(3))
        record.connection = self.peer
        return record

    def publish(self, record):
        record.publishes += 1
        exchange = DELAYED_EXCHANGE if record.delay_ms else ""
        self.peer.channel(1).publish(
            record.body, exchange=exchange, key=record.queue.name, properties=record.properties()
        )

    def check_close(self, close):
        assert close.reply_code < 500, f"{self.name} was closed: {close.reply_text}"

    def closed_by_broker(self, close):
        """React to channel.close or connection.close."""

    def unanswered(self):
        """Return the messages for which this connection awaits a confirm or tx.commit-ok."""
        return []


class Publisher(Client):
    """Publishes with confirms. It repeats a message for a deduplicating queue until it is
    confirmed, and sometimes afterwards."""

    def __init__(self, run, name):
        super().__init__(run, name)
        self.waiting, self.to_repeat = {}, []

    def open(self):
        self.sequence = 0
        self.send(Confirm.Select())

    def close(self):
        super().close()
        self.to_repeat += [each for each in self.waiting.values() if each.queue.deduplicates]
        self.waiting = {}

    def unanswered(self):
        return list(self.waiting.values())

    def hear(self, item):
        if not isinstance(item, (Basic.Ack, Basic.Nack)):
            return
        tag = item.delivery_tag
        assert item.multiple or tag in self.waiting, f"{self.name}: a second answer to {tag}"
        for number in [each for each in self.waiting if each <= tag] if item.multiple else [tag]:
            record = self.waiting.pop(number)
            if isinstance(item, Basic.Ack):
                self.ledger.confirmed(record)
            must_repeat = isinstance(item, Basic.Nack) and record.publishes < 4
            if record.queue.deduplicates and (must_repeat or self.random.random() < 0.1):
                self.to_repeat.append(record)

    def act(self):
        if self.random.random() > self.run.publish_rate or len(self.waiting) > 30:
            return
        if self.to_repeat and self.random.random() < 0.5:
            self.publish(self.to_repeat.pop(0))
            return
        work = self.run.work_queues
        record = self.new_record(self.random.choice([work[0], *work]))
        if "delays" in record.queue.options and self.random.random() < 0.5:
            record.delay_ms = self.random.choice(DELAYS_MS)
        self.publish(record)

    def publish(self, record):
        self.sequence += 1
        self.waiting[self.sequence] = record
        super().publish(record)


class TransactionalPublisher(Client):
    """Publishes to two queues in each transaction. A full queue refuses the whole commit."""

    def open(self):
        self.committing = []
        self.send(Tx.Select())

    def unanswered(self):
        return self.committing

    def hear(self, item):
        if isinstance(item, Tx.CommitOk):
            for record in self.committing:
                self.ledger.confirmed(record)
            self.committing = []

    def act(self):
        if self.committing or self.random.random() > self.run.publish_rate / 2:
            return
        queues = self.random.choices(self.run.work_queues, k=2)
        self.committing = [self.new_record(queue) for queue in queues]
        self.began_at = self.cluster.now
        for record in self.committing:
            self.publish(record)
        self.send(Tx.Commit())

    def closed_by_broker(self, close):
        is_refused = close.reply_code == PRECONDITION_FAILED
        if is_refused and self.run.faults.is_calm_since(self.began_at):
            for record in self.committing:
                assert not record.delivered_as, f"a refused commit has published {record}"
                record.is_refused = True


class Held(NamedTuple):
    """A delivery that a worker has not settled."""

    record: Record
    queue: object
    consumer_tag: str
    since: float
    due_at: float


class Worker(Client):
    """Consumes from some queues, and acknowledges, requeues or rejects after a while."""

    # Every other connection limits the whole channel instead of each consumer.
    shares_prefetch = True

    def open(self):
        # Deliveries by tag, queues by consumer tag, and the consumers that the broker cancelled.
        self.held, self.consumers, self.cancelled = {}, {}, set()
        # The last unmarked delivery, by queue, publishing connection and priority.
        self.last_unmarked = {}
        self.shares_prefetch = not self.shares_prefetch
        limit = self.random.choice((1, 3, 8))
        self.send(Basic.Qos(prefetch_count=limit, global_=self.shares_prefetch))
        for queue in self.run.work_queues:
            if "workers" in queue.options and self.random.random() < 0.7:
                self.consume(queue)

    def consume(self, queue):
        tag = f"consumer-{len(self.consumers)}"
        self.consumers[tag] = queue
        self.send(Basic.Consume(queue=queue.name, consumer_tag=tag))

    def hear(self, item):
        if isinstance(item, Message):
            tag, now = item.method.consumer_tag, self.cluster.now
            queue = self.consumers[tag]
            record = self.ledger.delivered(queue, item)
            if queue.has_strict_priorities and not item.redelivered:
                self.check_order(record)
            work_s = self.random.choices((0.0, 0.1, 1.5, 4.0), (20, 10, 2, 1))[0]
            self.held[item.tag] = Held(record, queue, tag, now, now + work_s)
        elif isinstance(item, Basic.Cancel):
            self.cancelled.add(item.consumer_tag)

    def check_order(self, record):
        """Check that the first deliveries of one publisher and priority arrive in order."""
        if record.publishes == 1 and not record.delay_ms and not self.ledger.has_moved_back:
            key = record.queue, record.connection, record.priority
            before, self.last_unmarked[key] = self.last_unmarked.get(key, record), record
            assert before.number <= record.number, f"{before} overtook {record}"

    def is_healthy(self, held):
        """Return whether a delivery's consumer is uncancelled, and its node has stayed a member.

        The cluster may reassign the messages of a node that it has removed.
        """
        is_live = held.consumer_tag not in self.cancelled
        return is_live and self.run.faults.is_member_since(self.node, held.since)

    def due(self):
        return [tag for tag, held in self.held.items() if held.due_at <= self.cluster.now]

    def act(self):
        for tag in self.due()[:2]:
            self.answer(tag, self.held.pop(tag))
        self.replace_cancelled()

    def replace_cancelled(self):
        active = [queue for tag, queue in self.consumers.items() if tag not in self.cancelled]
        for tag, queue in self.consumers.items():
            if tag in self.cancelled and queue not in active:
                self.consume(queue)
                return

    def answer(self, tag, held):
        chance = self.random.random()
        if chance < 0.1:
            self.send(Basic.Nack(tag, requeue=True))
        elif chance < 0.2:
            self.send(Basic.Reject(tag, requeue=True))
        elif chance < 0.35 and "dead letters" in held.queue.options:
            held.record.rejections += 1
            self.send(Basic.Reject(tag, requeue=False))
        else:
            self.finish(tag, held)

    def finish(self, tag, held):
        held.record.may_be_gone = True
        self.send(Basic.Ack(tag))


class TransactionalWorker(Worker):
    """Acknowledges its input and publishes its output in one transaction."""

    def open(self):
        # The outputs of the commit in flight; None if there is no commit.
        self.committing = None
        # The tags of deliveries that have timed out. No later fault may undo that.
        self.taken_back = set()
        self.send(Tx.Select())
        super().open()

    def unanswered(self):
        return [] if self.committing is None else self.committing or ["a commit"]

    def act(self):
        self.taken_back |= {tag for tag, held in self.held.items() if self.has_timed_out(held)}
        if self.committing is not None:
            return
        self.replace_cancelled()
        if due := self.due()[:3]:
            self.committing, self.timed_out = [], []
            for tag in due:
                self.answer(tag, self.held.pop(tag))
            self.send(Tx.Commit())

    def finish(self, tag, held):
        record = held.record
        name = record.body.decode().strip("<>") + "+"
        record.output = self.ledger.add(name, self.run.queues[OUTPUT], record.group)
        self.committing.append(record.output)
        if tag in self.taken_back:
            self.timed_out.append(record)
        self.publish(record.output)
        self.send(Basic.Ack(tag))

    def has_timed_out(self, held):
        """Return whether a consumer timeout has certainly requeued this delivery.

        A new leader restarts the timeout.
        """
        is_cancelled = held.consumer_tag in self.cancelled and "timeout" in held.queue.options
        is_old = self.cluster.now - held.since > TIMED_OUT_S
        return is_cancelled and is_old and self.run.faults.is_calm_since(held.since)

    def hear(self, item):
        super().hear(item)
        if isinstance(item, Tx.CommitOk):
            assert not self.timed_out, f"a commit succeeded after the timeout of {self.timed_out}"
            for record in self.committing:
                self.ledger.confirmed(record)
            self.committing = None


def check_groups(workers):
    """Check that workers on healthy nodes hold no more messages of a group than its limit."""
    out = defaultdict(list)
    for worker in workers:
        for held in worker.held.values() if worker.is_connected() else ():
            if held.queue.keeps_groups and worker.is_healthy(held):
                place = f"{held.record.body.decode()} on node {worker.node.name}"
                out[held.queue, held.record.group].append(place)
    for (queue, _), places in out.items():
        assert len(places) <= queue.group_limit, f"one group of {queue} is out as {places}"


def check_single_consumers(workers):
    """Check that only one worker on a healthy node holds a single-active queue's messages."""
    holders = {}
    for worker in workers:
        for held in worker.held.values() if worker.is_connected() else ():
            if held.queue.keeps_single_consumer and worker.is_healthy(held):
                first = holders.setdefault(held.queue, worker)
                assert first is worker, f"{first.name} and {worker.name} both consume {held.queue}"
