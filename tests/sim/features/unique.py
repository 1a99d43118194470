"""Queues whose deduplication ids last until their messages are finished.

- Workers pass each job of the queue `chains` on to itself: they republish it before, after or
  together with its acknowledgement. No job may die out.
- Nobody consumes from the queue `parked`, whose mode an operator changes. Publishers repeat its
  jobs, and each job must be in it once.

In the end, every message must hold its id, and an emptied queue must accept all ids again. Then an
acknowledgement is held up during a change of leader, and must not end a job that was published
again meanwhile. Nor may a job be dropped after its worker has committed the acknowledgement.
"""

from collections import Counter

from pamqp.commands import Basic, Confirm, Tx

from tests.sim.features.clients import GROUPS, Client
from tests.sim.features.operator import Operator
from tests.sim.features.queues import CHANCES, GROUP, ID, DrawnQueue
from tests.support.peer import Message, Peer

JOBS = [f"job-{number}" for number in range(24)]
MODE = "x-deduplication-mode"
UNIQUE = {"x-message-deduplication": True, MODE: "until-finished"}
# The options that remove no message.
OPTIONS = ("groups", "retries", "timeout", "priorities", "single consumer")
REPLICATIONS = ("quorum", "quorum", "quorum", "all mirrors", "one mirror", "no mirror")


def properties_of(job, random):
    headers = {ID: job, GROUP: random.choice(GROUPS)}
    return Basic.Properties(delivery_mode=2, priority=random.randrange(3), headers=headers)


class JobClient(Client):
    """Publishes jobs with confirms, and records which publishes were confirmed."""

    def __init__(self, jobs, name, queue):
        super().__init__(jobs.run, name)
        self.jobs, self.queue, self.waiting = jobs, queue, {}

    def open(self):
        self.sequence = 0
        self.send(Confirm.Select())

    def publish(self, job):
        self.count += 1
        self.sequence += 1
        self.waiting[self.sequence] = job, self.cluster.now
        body = f"{job} from {self.name}.{self.count}".encode()
        properties = properties_of(job, self.random)
        self.peer.channel(1).publish(body, key=self.queue.name, properties=properties)

    def unanswered(self):
        return list(self.waiting.values())

    def close(self):
        super().close()
        for job, sent_at in self.waiting.values():
            self.answered(job, sent_at, is_confirmed=False)
        self.waiting = {}

    def hear(self, item):
        if isinstance(item, (Basic.Ack, Basic.Nack)):
            tag = item.delivery_tag
            for each in [each for each in self.waiting if each <= tag] if item.multiple else [tag]:
                self.answered(*self.waiting.pop(each), is_confirmed=isinstance(item, Basic.Ack))


class Requester(JobClient):
    """Publishes the same jobs again and again. Later in the run it has more of them."""

    def act(self):
        if self.random.random() < 0.1 and len(self.waiting) < 10:
            self.publish(self.random.choice(JOBS[: 2 + self.count // 2]))

    def answered(self, job, sent_at, *, is_confirmed):
        if is_confirmed:
            self.jobs.expected[self.queue].add(job)


class ChainWorker(JobClient):
    """Acknowledges each job and republishes it, in either order, without waiting in between."""

    def open(self):
        super().open()
        self.start_consuming()

    def start_consuming(self):
        self.held, self.is_cancelled = [], False
        self.send(Basic.Qos(prefetch_count=self.random.choice((1, 3))))
        self.send(Basic.Consume(queue=self.queue.name))

    def hear(self, item):
        if isinstance(item, Message):
            self.jobs.delivered(item)
            self.held.append(item)
        elif isinstance(item, Basic.Cancel):
            self.is_cancelled = True
        super().hear(item)

    def act(self):
        if self.is_cancelled:
            self.is_cancelled = False
            self.send(Basic.Consume(queue=self.queue.name))
        elif self.held and self.random.random() < 0.3:
            message = self.held.pop(self.random.randrange(len(self.held)))
            self.finish(message.tag, message.headers[ID])

    def finish(self, tag, job):
        chance = self.random.random()
        if chance < 0.1:
            self.send(Basic.Reject(tag, requeue=True))
        elif chance < 0.55:
            self.send(Basic.Ack(tag))
            self.publish(job)
        else:
            self.publish(job)
            self.send(Basic.Ack(tag))

    def answered(self, job, sent_at, *, is_confirmed):
        jobs = self.jobs
        if not is_confirmed:
            # The acknowledgement may have arrived without the successor.
            jobs.expected[self.queue].discard(job)
            jobs.doubted_at[job] = self.cluster.now
            jobs.to_restart[job] = None
        elif sent_at > jobs.doubted_at.get(job, 0.0):
            jobs.expected[self.queue].add(job)


class Supervisor(JobClient):
    """Publishes the jobs whose worker got no confirm."""

    def act(self):
        if self.jobs.to_restart and self.random.random() < 0.3:
            self.publish(self.jobs.to_restart.popitem()[0])

    def answered(self, job, sent_at, *, is_confirmed):
        if not is_confirmed:
            self.jobs.to_restart[job] = None


class TransactionalChainWorker(ChainWorker):
    """Republishes and acknowledges in one transaction, so no failure may end its jobs."""

    def open(self):
        self.sequence = 0
        self.send(Tx.Select())
        self.start_consuming()

    def act(self):
        if not self.waiting:
            super().act()

    def finish(self, tag, job):
        self.send(Basic.Ack(tag))
        self.publish(job)
        self.send(Tx.Commit())

    def hear(self, item):
        if isinstance(item, Tx.CommitOk):
            self.waiting = {}
        super().hear(item)

    def answered(self, job, sent_at, *, is_confirmed):
        """Do nothing: a commit applies its acknowledgement only after its publish."""


class ModeOperator(Operator):
    """Also changes the mode of the queue `parked`. The window outlasts a run."""

    def __init__(self, run):
        super().__init__(run)
        self.actions += [self.change_mode] * 3

    def change_mode(self, _queue):
        mode = self.random.choice(("window", "until-finished"))
        self.begin(self.controller(), "change_queue", self.run.extra.parked, arguments={MODE: mode})


class UniqueJobs:
    """The two queues, their clients, and the checks."""

    def __init__(self, run):
        self.run, self.random = run, run.random
        self.chains, self.parked = self._declare("chains"), self._declare("parked")
        # The jobs that must be in each queue.
        self.expected = {self.chains: set(JOBS), self.parked: set()}
        self.unmarked = set()
        # The chains that a failure may have ended, and when that last happened to each.
        self.to_restart, self.doubted_at = {}, {}
        self._publish_all(self.chains, b"first")
        self.clients = [Requester(self, f"r{number}", self.parked) for number in range(2)]
        self.clients += [ChainWorker(self, f"c{number}", self.chains) for number in range(3)]
        self.clients.append(TransactionalChainWorker(self, "c3", self.chains))
        self.clients.append(Supervisor(self, "s0", self.chains))

    def _declare(self, name):
        options = [each for each in OPTIONS if self.random.random() < CHANCES[each]]
        queue = DrawnQueue(self.random, name, self.random.choice(REPLICATIONS), options)
        queue.arguments |= UNIQUE | {"x-link-ids": self.random.random() < 0.3}
        queue.declare(self.run.cluster, self.random.choice(self.run.cluster.up()))
        self.run.cluster.advance(1.0)
        return queue

    def _channel(self, node=None):
        peer = Peer((node or self.random.choice(self.run.cluster.up())).transport())
        peer.handshake()
        return peer.open_channel()

    def _publish_all(self, queue, body=b"again", node=None):
        channel = self._channel(node)
        channel.confirm()
        for job in JOBS:
            channel.publish(body, key=queue.name, properties=properties_of(job, self.random))
        channel.peer.send_raw(b"")
        self.run.cluster.advance(1.0)
        channel.expect_confirms(len(JOBS))
        channel.peer.close()

    def _take_all(self, queue):
        channel, messages = self._channel(), []
        while (message := channel.get(queue.name, no_ack=True)) is not None:
            messages.append(message)
        channel.peer.close()
        return messages

    def delivered(self, message):
        """Check that no publish enters a queue twice without the `redelivered` flag."""
        if not message.redelivered and message.body != b"first":
            assert message.body not in self.unmarked, f"{message.body} came twice unmarked"
            self.unmarked.add(message.body)

    def check(self):
        """Check and empty the queues of a healthy cluster without clients."""
        for queue, expected in self.expected.items():
            self._publish_all(queue)
            messages = self._take_all(queue)
            left = Counter(each.headers[ID] for each in messages if each.body != b"again")
            again = Counter(each.headers[ID] for each in messages if each.body == b"again")
            assert expected <= set(left), f"{queue} has lost {sorted(expected - set(left))}"
            assert again == Counter(set(JOBS) - set(left)), f"{queue} had {left} and took {again}"
            if queue is self.parked:
                assert max(left.values(), default=1) == 1, f"{queue} has duplicates: {left}"
        self._publish_all(self.chains)
        assert len(self._take_all(self.chains)) == len(JOBS), "finished jobs still hold their ids"
        if self.chains.arguments.get("x-queue-type") == "quorum":
            self._check_late_ack()
            self._check_committed_ack()

    def _check_committed_ack(self):
        """Delay a worker's acknowledgement, and publish its job as soon as its commit has ended."""
        run, cluster, queue = self.run, self.run.cluster, self.chains
        self._publish_all(queue)
        leader = run.leader_of(queue)
        node = run.faults.other_than(leader)
        worker, publisher = self._channel(node), self._channel(leader)
        worker.call(Tx.Select(), Tx.SelectOk)
        message = worker.must_get(queue.name)
        job = message.headers[ID]
        cluster.late = {(node.name, leader.name)}
        worker.ack(message.tag)
        worker.send(Tx.Commit())
        worker.peer.send_raw(b"")
        cluster.advance(0.3)
        if not worker.peer.waiting():
            cluster.late = set()
        worker.expect(Tx.CommitOk)
        publisher.publish(b"again", key=queue.name, properties=properties_of(job, self.random))
        publisher.peer.send_raw(b"")
        cluster.late = set()
        cluster.advance(1.0)
        worker.peer.close()
        publisher.peer.close()
        left = {each.headers[ID] for each in self._take_all(queue)}
        assert job in left, f"{job} was dropped after its acknowledgement was committed"

    def _check_late_ack(self):
        """Isolate a worker's node until its job is requeued, repeated and under another leader."""
        run, cluster, queue = self.run, self.run.cluster, self.chains
        self._publish_all(queue)
        node = run.faults.other_than(run.leader_of(queue))
        worker = self._channel(node)
        message = worker.must_get(queue.name)
        run.faults.count += 1
        cluster.cuts = {frozenset((node.name, each)) for each in cluster.nodes if each != node.name}
        cluster.advance(0.1)
        worker.ack(message.tag)
        worker.peer.send_raw(b"")
        cluster.advance(8.0)
        cluster.nodes[cluster.register.controller].broker.cluster.declare_dead(node.name)
        cluster.advance(0.5)
        self._publish_all(queue, node=run.faults.other_than(node))
        broker = cluster.nodes[cluster.register.controller].node.broker
        view = broker.vhosts["/"].queues[queue.name]
        mirrors = sorted(set(view.placement.in_sync) - {view.leader, node.name})
        broker.cluster.handovers.move(view, self.random.choice(mirrors))
        cluster.advance(1.0)
        cluster.cuts = set()
        cluster.advance(8.0)
        worker.peer.close()
        left = {each.headers[ID] for each in self._take_all(queue)}
        assert left == set(JOBS), f"a late acknowledgement has ended {set(JOBS) - left}"
