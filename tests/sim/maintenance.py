"""Nodes are drained and restart cleanly, alone or all together, while workers commit transactions.

Nothing fails, so each job must have exactly one outcome: a result, a dead letter, or its place in
the queue. No attempt may be counted, and only jobs that were delivered may be marked.
"""

from functools import partial

from pamqp.commands import Basic, Channel, Confirm, Connection, Tx

from amqbroker.sessions.registry import registry_of
from tests.sim.messages import SlowCluster
from tests.sim.parts import log_in
from tests.support.balance import check_continuity
from tests.support.cluster import at_rest
from tests.support.cluster.access import channel
from tests.support.cluster.replicas import QUORUM
from tests.support.peer import Message

JOB_COUNT, WORKER_COUNT, PREFETCH = 200, 4, 2
PERSISTENT = Basic.Properties(delivery_mode=2)
JOBS = QUORUM | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
STEP_TIMEOUT_S = 20.0


class Worker:
    """Replaces each job with a result, or rejects it, in a transaction."""

    def __init__(self, run):
        self.run, self.random, self.peer = run, run.cluster.random, None

    def connect(self):
        self.peer = log_in(self.random.choice(self.run.open_nodes))
        self.jobs, self.committing = [], None
        qos, consume = Basic.Qos(prefetch_count=PREFETCH), Basic.Consume(queue="jobs")
        for method in (Channel.Open(), Tx.Select(), qos, consume):
            self.peer.send(1, method)

    def read(self):
        for number, item in self.peer.waiting():
            self.peer._inbox[number].popleft()
            assert not isinstance(item, Channel.Close), item.reply_text
            if isinstance(item, Message):
                assert "x-delivery-count" not in item.headers, f"{item.body} lost an attempt"
                assert item.body not in self.run.committed, f"{item.body} came after its commit"
                self.run.delivered(item)
                self.jobs.append(item)
            elif isinstance(item, Tx.CommitOk):
                self.run.committed.add(self.committing)
                self.committing = None
            elif isinstance(item, Connection.Close) and not self.peer.transport.closed:
                self.peer.transport.close()

    def step(self):
        if self.peer is not None:
            self.read()
        if self.peer is None or self.peer.transport.closed:
            if self.run.open_nodes:
                self.connect()
        elif self.jobs and self.committing is None:
            job, ch = self.jobs.pop(0), self.peer.channel(1)
            if self.random.random() < 0.3:
                ch.reject(job.tag, requeue=False)
            else:
                ch.publish(job.body, key="results", properties=PERSISTENT)
                ch.ack(job.tag)
            ch.send(Tx.Commit())
            self.committing = job.body


class Publisher:
    """Publishes one task at a time, and like Celery repeats it if the connection closes first."""

    def __init__(self, run):
        self.run, self.peer, self.confirmed = run, None, 0

    def step(self):
        for number, item in [] if self.peer is None else self.peer.waiting():
            self.peer._inbox[number].popleft()
            self.confirmed += isinstance(item, Basic.Ack)
            if self.peer.transport.closed:
                continue
            if isinstance(item, Connection.Close):
                self.peer.transport.close()
            elif isinstance(item, (Basic.Ack, Basic.Nack, Confirm.SelectOk)):
                body = b"%d" % self.confirmed
                self.peer.channel(1).publish(body, key="tasks", properties=PERSISTENT)
        if (self.peer is None or self.peer.transport.closed) and self.run.open_nodes:
            self.peer = log_in(self.run.cluster.random.choice(self.run.open_nodes))
            self.peer.send(1, Channel.Open())
            self.peer.send(1, Confirm.Select())


class Run:
    def __init__(self, seed):
        self.cluster = cluster = SlowCluster(seed, "abc")
        cluster.allow_demotions(False)
        cluster.speed = lambda what: 0.7
        cluster.is_busy = False
        cluster.front.is_draining = cluster.front.node.broker.cluster.is_draining = False
        cluster.advance(0.5)
        for name in ("tasks", "results", "dead", "jobs"):
            ch = channel(cluster, cluster.random.choice("abc"))
            ch.declare_queue(name, durable=True, arguments=JOBS if name == "jobs" else QUORUM)
        with ch.peer.one_write():
            for number in range(JOB_COUNT):
                ch.publish(b"%d" % number, key="jobs", properties=PERSISTENT)
        cluster.advance(1.0)
        cluster.is_busy, cluster.is_well = True, False
        self.open_nodes = cluster.up()
        self.committed, self.unmarked = set(), set()
        self.newest_delivered = 0
        self.workers = [Worker(self) for _ in range(WORKER_COUNT)]
        self.publisher = Publisher(self)

    def delivered(self, job):
        self.check_mark(job)
        self.newest_delivered = max(self.newest_delivered, int(job.body))

    def check_mark(self, job):
        if job.redelivered:
            # Deliveries may have been on their way to a connection when it closed.
            reach = self.newest_delivered + WORKER_COUNT * PREFETCH
            assert int(job.body) <= reach, f"{job.body} is marked, but new"
        else:
            assert job.body not in self.unmarked, f"{job.body} came twice, unmarked"
            self.unmarked.add(job.body)

    def until(self, condition, what):
        end = self.cluster.now + STEP_TIMEOUT_S
        while not condition():
            assert self.cluster.now < end, f"{what} does not finish"
            self.cluster.step()
            for worker in self.workers:
                worker.step()
            self.publisher.step()

    def work(self, seconds):
        end = self.cluster.now + seconds
        self.until(lambda: self.cluster.now >= end, "the wait")

    def hand_over(self, node):
        self.open_nodes.remove(node)
        components = node.node.broker.cluster
        components.is_draining = True

        def has_handed_over():
            self.cluster.administered.cluster.handovers.rebalance(only_draining=True)
            return not components.queue_leaders.queues

        self.until(has_handed_over, "the handover")

    def dismiss(self, node):
        broker = node.node.broker
        broker.cleanup.dismiss(
            [client.id for client in registry_of(broker).local_clients()], "maintenance"
        )
        self.until(broker.cleanup.is_idle, "the drain")

    def drain(self, node):
        self.hand_over(node)
        self.dismiss(node)
        node.node.broker.cluster.is_draining = False

    def restart_one(self, node):
        self.hand_over(node)
        self.restart([node])

    def restart_all(self, node):
        """Stop all nodes. The first may have begun to hand its queues over."""
        self.open_nodes = []
        if self.cluster.random.random() < 0.5:
            node.node.broker.cluster.is_draining = True
            self.work(0.2)
            self.cluster.administered.cluster.handovers.rebalance(only_draining=True)
            self.work(self.cluster.random.uniform(0.0, 0.3))
        self.restart(self.cluster.up())

    def restart(self, nodes):
        cluster = self.cluster
        for node in nodes:
            node.node.shut_down("shutdown", cluster.now)

        def have_stopped():
            for node in nodes:
                if node.is_up and node.node.wind_down(cluster.now):
                    node.node.stop(cluster.now)
                    cluster.is_well = True
                    while cluster.take_turn(node):
                        pass
                    cluster.is_well = False
                    node.stop()
            return not any(node.is_up for node in nodes)

        self.until(have_stopped, "the stop")
        for node in cluster.random.sample(nodes, len(nodes)):
            self.work(cluster.random.choice((0.0, 0.3)))
            cluster.begin(node)

    def is_whole(self):
        clusters = [node.node.broker.cluster for node in self.cluster.up()]
        leaders = [led for each in clusters for led in each.queue_leaders.queues.values()]
        count = sum(led.queue.vhost.name == "/" for led in leaders)
        is_served = count == 4 and all(led.is_fully_replicated() for led in leaders)
        return is_served and not any(each.is_cut_off() for each in clusters)

    def check(self):
        self.open_nodes = []
        for node in self.cluster.up():
            self.dismiss(node)
        self.work(0.3)
        self.cluster.is_busy, self.cluster.is_well = False, True
        self.cluster.advance(2.0)
        at_rest.check_copies(self.cluster)
        for node in self.cluster.up():
            check_continuity(node.node.broker)
        ch = channel(self.cluster, "a")
        jobs, results, dead = (
            list(iter(partial(ch.get, name, no_ack=True), None))
            for name in ("jobs", "results", "dead")
        )
        confirmed = [b"%d" % number for number in range(self.publisher.confirmed)]
        assert ch.get_bodies("tasks") == confirmed, "a task was lost, or stored without a confirm"
        for job in jobs:
            self.check_mark(job)
        outcomes = sorted(each.body for each in results + dead)
        assert outcomes == sorted(self.committed), "a commit was split, repeated or not answered"
        assert len(jobs) + len(outcomes) == JOB_COUNT, "a job was lost or repeated"
        assert not any(each.redelivered for each in results + dead), "an outcome is marked"


def play(seed):
    """Play a whole run, and return the number of commits."""
    run = Run(seed)
    random = run.cluster.random
    for operation in random.sample([run.drain, run.restart_one, run.restart_all], 3):
        run.work(random.uniform(0.2, 0.8))
        operation(random.choice(run.cluster.up()))
        run.until(run.is_whole, "the recovery")
        run.open_nodes = run.cluster.up()
    run.check()
    return len(run.committed)
