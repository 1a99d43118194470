"""Ordinary applications: a publisher with confirms, and workers that take time over each job."""

from collections import Counter

from pamqp.commands import Basic, Confirm, Queue, Tx

from tests.sim.bystanders.client import VHOST, Client
from tests.support.peer import Message

PUBLISH_INTERVAL_S = 0.7
DECLARE_INTERVAL_S = 2.0
PREFETCH = 4
# The start of a queue's name, which selects its policy, and its arguments.
REPLICATION = (("one", {}), ("one", {}), ("three", {}), ("one", {"x-queue-type": "quorum"}))
FEATURES = (
    *[{}] * 3,
    {"x-single-active-consumer": True},
    {"x-group-header": "group"},
    {"x-max-length": 1000, "x-overflow": "reject-publish"},
    {"x-expires": 2000},
    {"x-delayed-retry-type": "all", "x-delayed-retry-min": 100},
    {"x-max-priority": 2},
)
LIFETIMES = (*[{"durable": True}] * 3, {}, {"auto_delete": True})
MODES = ("prefetch", "prefetch", "channel prefetch", "unlimited", "transaction", "auto-ack")


class Worker(Client):
    """Works on one job at a time, and notes when each has arrived and ended."""

    def __init__(self, node, declare, mode, *, exclusive=False):
        limit = Basic.Qos(prefetch_count=PREFETCH, global_=mode == "channel prefetch")
        frames = [] if mode in ("unlimited", "auto-ack") else [limit]
        frames += [Tx.Select()] * (mode == "transaction")
        consume = Basic.Consume(queue=declare.queue, no_ack=mode == "auto-ack", exclusive=exclusive)
        super().__init__(node, declare, *frames, consume)
        self._mode, self._due_at = mode, 0.0
        self.arrived_at, self.ended_at = [], []

    def numbers(self):
        return [int(each.body) for each in self.got(Message)]

    def step(self, now, job_s):
        jobs, done = self.got(Message), len(self.ended_at)
        self.arrived_at += [now] * (len(jobs) - len(self.arrived_at))
        is_committing = self._mode == "transaction" and len(self.got(Tx.CommitOk)) < done
        if done == len(jobs) or is_committing or self.is_closed():
            self._due_at = now + job_s
        elif now >= self._due_at:
            self._due_at = now + job_s
            self.ended_at.append(now)
            if self._mode != "auto-ack":
                self.channel.ack(jobs[done].tag)
            if self._mode == "transaction":
                self.channel.send(Tx.Commit())


class Application:
    """A queue with random options, whose clients are on random nodes."""

    def __init__(self, cluster, random, name):
        self._cluster, self._random = cluster, random
        prefix, arguments = random.choice(REPLICATION)
        self.is_quorum = bool(arguments)
        self._lifetime = {"durable": True} if self.is_quorum else random.choice(LIFETIMES)
        self._arguments = arguments | random.choice(FEATURES)
        if self.is_quorum:
            self._arguments.pop("x-max-priority", None)
        self.name = f"{prefix}.{name}"
        self._declare = Queue.Declare(queue=self.name, arguments=self._arguments, **self._lifetime)
        # A group's auto-ack deliveries cannot be repeated, and quorum queues have no shared limit.
        excluded = ["auto-ack"] * ("x-group-header" in self._arguments)
        excluded += ["channel prefetch"] * self.is_quorum
        self.mode = random.choice([each for each in MODES if each not in excluded])
        has_colleague = random.random() < 0.5
        is_shared = has_colleague or self.is_quorum or "x-single-active-consumer" in self._arguments
        self._is_exclusive = not is_shared and random.random() < 0.3
        self.is_ordered = not has_colleague or "x-single-active-consumer" in self._arguments
        self._is_mandatory, self.job_s = random.random() < 0.3, random.choice((0.0, 0.5, 1.5))
        self.declarer = Client(random.choice(cluster.up()), self._declare)
        cluster.advance(0.3)
        self.workers = [self._new_worker() for _ in range(1 + has_colleague)]
        self.publisher = Client(random.choice(cluster.up()), Confirm.Select())
        self.count, self._declared_count, self._published_at, self._declared_at = 0, 1, 0.0, 0.0
        self.is_publishing = True

    def __str__(self):
        nodes = [each.node.name for each in self.workers]
        return f"{self.name} {self._lifetime} {self._arguments}, {self.mode} on {nodes}"

    def _new_worker(self):
        node = self._random.choice(self._cluster.up())
        return Worker(node, self._declare, self.mode, exclusive=self._is_exclusive)

    def queue(self):
        return self.declarer.node.broker.vhosts[VHOST].queues[self.name]

    def step(self):
        now = self._cluster.now
        for worker in self.workers:
            worker.step(now, self.job_s if self.is_publishing else 0.0)
        if not self.is_publishing:
            return
        if now >= self._published_at + PUBLISH_INTERVAL_S and not self.publisher.is_closed():
            self._published_at, self.count = now, self.count + 1
            properties = Basic.Properties(delivery_mode=2, headers={"group": "g"})
            options = {"properties": properties, "mandatory": self._is_mandatory}
            self.publisher.channel.publish(b"%d" % self.count, key=self.name, **options)
        if now >= self._declared_at + DECLARE_INTERVAL_S and self.is_declared():
            self._declared_at, self._declared_count = now, self._declared_count + 1
            self.declarer.channel.send(self._declare)

    def is_declared(self):
        return len(self.declarer.got(Queue.DeclareOk)) == self._declared_count

    def requeues_at_once(self):
        return self.mode != "auto-ack" and "x-delayed-retry-min" not in self._arguments

    def outlasts_workers(self):
        return not (self._lifetime.get("auto_delete") or "x-expires" in self._arguments)

    def move_workers(self, dead):
        self.workers += [self._new_worker() for each in self.workers if each.node is dead]

    def runs(self):
        return Counter(number for each in self.workers for number in each.numbers())

    def clients(self):
        return [self.declarer, self.publisher, *self.workers]
