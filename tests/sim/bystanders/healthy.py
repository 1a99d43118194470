"""A client that uses only replicated queues and healthy nodes notices nothing but the failover.

Only the silent node's own jobs and their groups may wait. The queues have backlogs on disk, and
publishers of every kind send bursts, which include duplicates of the silent node's unique jobs.
Some queues are streams, and some get their jobs as dead letters.
"""

from collections import deque
from dataclasses import dataclass

from pamqp.commands import Basic, Channel, Confirm, Connection, Queue, Tx

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.management.policies import set_policy
from tests.sim.bystanders import runs
from tests.sim.bystanders.client import POLICIES, VHOST, Client
from tests.sim.features.faults import Faults
from tests.support.cluster.absences import DEADLINE_S, TIMEOUT_S
from tests.support.cluster.paging import small_memory, without_memory
from tests.support.peer import Message

APPLICATION_COUNT = 6
# The time from the start of a silence to the end of its failover.
FAILOVER_S = FAILURE_TIMEOUT_S + 2.0
# The longest wait for an answer after that, and for a job whose queue has a backlog.
ANSWER_S, JOB_S = 3.0, 10.0
BURST_INTERVAL_S = 2.0
GROUP_COUNT = 7
GROUPS = {"x-group-header": "group"}
UNIQUE = {"x-message-deduplication": True, "x-deduplication-mode": "until-finished"}
STREAM = {"x-queue-type": "stream"}
FEATURES = (
    {},
    *[GROUPS, UNIQUE] * 3,
    GROUPS | UNIQUE,
    GROUPS | {"x-group-delivery-rate": "1000/s"},
    {"x-message-deduplication": True},
    {"x-single-active-consumer": True},
    {"x-max-length": 10_000, "x-overflow": "reject-publish"},
    {"x-message-ttl": 600_000, "x-dead-letter-exchange": "amq.direct"},
    {"x-delayed-retry-type": "all", "x-delayed-retry-min": 100},
    {"x-delivery-rate": "1000/s"},
    {"x-expires": 60_000},
    {"x-max-priority": 2},
    STREAM,
)
ANSWERS = (Basic.Ack, Tx.CommitOk, Queue.DeclareOk)
HARM = (Connection.Close, Channel.Close, Basic.Cancel, Basic.Nack)


@dataclass
class Job:
    number: int
    id: int
    published_at: float

    @property
    def group(self):
        return self.id % GROUP_COUNT


class Reader(Client):
    # The first close, cancel or nack.
    harm = None

    def news(self):
        """Return what has arrived since the last call."""
        items, self.received = self.got(object), []
        for item in items:
            self.harm = self.harm or (item if isinstance(item, HARM) else None)
        return items


class Worker(Reader):
    """Acknowledges each job at once, unless it holds its jobs."""

    def __init__(self, node, name, prefetch, *, is_holding, arguments=None):
        consume = Basic.Consume(queue=name, arguments=arguments)
        super().__init__(node, Basic.Qos(prefetch_count=prefetch), consume)
        self.prefetch, self.is_holding = prefetch, is_holding
        # The time of each job's first delivery, by number.
        self.arrivals, self._tags = {}, []

    def step(self, now):
        for each in self.news():
            if isinstance(each, Message):
                self.arrivals.setdefault(int(each.body), now)
                self._tags.append(each.tag)
        while self._tags and not (self.is_holding or self.harm):
            self.channel.ack(self._tags.pop(0))


class Requester(Reader):
    """Measures the waits for confirms, commits or declarations."""

    def __init__(self, node, *frames):
        super().__init__(node, *frames)
        # The time of each request, by number, and the times at which each wait began and ended.
        self.pending, self.waits, self._count = {}, [], 0

    def expect_answer(self, now):
        self._count += 1
        self.pending[self._count] = now

    def step(self, now):
        for each in self.news():
            if isinstance(each, ANSWERS):
                last = getattr(each, "delivery_tag", None) or min(self.pending)
                earlier = [n for n in self.pending if n < last and getattr(each, "multiple", False)]
                self.waits += [(self.pending.pop(number), now) for number in (*earlier, last)]


class Application:
    """A replicated queue with a publisher and a worker on healthy nodes. Most have a second worker
    on the victim.
    """

    def __init__(self, run, number):
        random, self._run = run.random, run
        self.arguments = dict(random.choice(FEATURES))
        if random.random() < 0.6 and "x-max-priority" not in self.arguments:
            self.arguments.setdefault("x-queue-type", "quorum")
        self.name = f"three.healthy.{number}"
        declare = Queue.Declare(queue=self.name, durable=True, arguments=self.arguments)
        self._declarer = Client(random.choice([run.victim, *run.cluster.up()]), declare)
        run.cluster.advance(0.3)
        self._entrance = self.name
        if not self.arguments.keys() & (GROUPS | UNIQUE).keys() and random.random() < 0.5:
            self._add_source()
        self.mode = random.choice(("confirms", "transactions", "plain"))
        selects = {"confirms": [Confirm.Select()], "transactions": [Tx.Select()], "plain": []}
        self.publisher = Requester(random.choice(run.healthy), *selects[self.mode])
        self.jobs, self.worker, self.absentee, self._published_at = [], None, None, 0.0
        self.is_unique = "x-deduplication-mode" in self.arguments
        self._publish(range(random.choice((0, 5, 60, 60))))
        self._repeated_ids, self.leader = deque(), None

    def __str__(self):
        return f"{self._entrance} {self.arguments}, led by {self.leader}, {self.mode}"

    def _add_source(self):
        """Let the jobs arrive as the dead letters of a queue, which any node may lead."""
        run, self._entrance = self._run, f"{self.name}.source"
        arguments = {
            "x-message-ttl": 200,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": self.name,
        }
        declare = Queue.Declare(queue=self._entrance, durable=True, arguments=arguments)
        Client(run.random.choice([run.victim, *run.cluster.up()]), declare)
        run.cluster.advance(0.3)

    def add_absentee(self):
        self.leader = self._declarer.node.broker.vhosts[VHOST].queues[self.name].leader
        if self._run.random.random() < 0.8:
            prefetch = self._run.random.choice((1, 1, 3))
            self.absentee = Worker(self._run.victim, self.name, prefetch, is_holding=True)

    def add_worker(self):
        random = self._run.random
        node, prefetch = random.choice(self._run.healthy), random.choice((20, 100))
        start = {"x-stream-offset": "first"} if self.arguments == STREAM else None
        self.worker = Worker(node, self.name, prefetch, is_holding=True, arguments=start)

    def held_jobs(self):
        return [self.jobs[each] for each in self.absentee.arrivals] if self.absentee else []

    def repeat_held_jobs(self):
        if self.is_unique:
            self._repeated_ids.extend(each.id for each in self.held_jobs())

    def step(self):
        run, now = self._run, self._run.cluster.now
        for client in filter(None, (self.publisher, self.worker, self.absentee)):
            client.step(now)
        is_committing = self.mode == "transactions" and self.publisher.pending
        if run.is_publishing and now >= self._published_at + BURST_INTERVAL_S and not is_committing:
            self._published_at, first = now, len(self.jobs)
            # With little memory, a simulated stream delivers only ten messages per second.
            sizes = (1, 3) if self.arguments == STREAM else (1, 3, 20)
            ids = list(range(first, first + run.random.choice(sizes)))
            self._publish([*ids, self._repeated_ids.popleft()] if self._repeated_ids else ids)

    def _publish(self, ids):
        publisher, now = self.publisher, self._run.cluster.now
        for each in ids:
            job = Job(len(self.jobs), each, now)
            self.jobs.append(job)
            body = b"%1000d" % job.number
            headers = {"group": job.group, "x-deduplication-header": job.id}
            properties = Basic.Properties(delivery_mode=2, headers=headers)
            publisher.channel.publish(body, key=self._entrance, properties=properties)
            if self.mode == "confirms":
                publisher.expect_answer(now)
        if self.mode == "transactions":
            publisher.channel.send(Tx.Commit())
            publisher.expect_answer(now)

    def missing(self):
        workers = [self.worker, self.absentee or self.worker]
        return [n for n in range(len(self.jobs)) if not any(n in e.arrivals for e in workers)]

    def check(self):
        run, arrivals, held = self._run, self.worker.arrivals, self.held_jobs()
        assert not self.worker.harm, f"{self}: the worker got {self.worker.harm.name}"
        run.check_answers(self, self.publisher)
        assert not self.missing(), f"{self}: jobs {self.missing()} never ran"
        own = [each for each in held if self.absentee.arrivals[each.number] < run.returned_at]
        late = [
            each.number
            for each in self.jobs
            if each.published_at < run.returned_at - JOB_S
            and run.is_late(each.published_at, arrivals.get(each.number, run.cluster.now), JOB_S)
            and not self._may_wait(each, own)
        ]
        assert len(late) <= self._margin(), f"{self}: jobs {late} waited for the silent node"
        if "x-group-header" in self.arguments:
            for group in range(GROUP_COUNT):
                numbers = [each for each in arrivals if self.jobs[each].group == group]
                assert numbers == sorted(numbers), f"{self}: group {group} ran as {numbers}"

    def _may_wait(self, job, own):
        if self.arguments == STREAM:
            return False
        if "x-single-active-consumer" in self.arguments:
            return self.absentee is not None
        if "x-group-header" in self.arguments:
            return any(job.group == each.group for each in own)
        return job in own

    def _margin(self):
        """Return how many other jobs a new leader may mistake for those of the silent node."""
        has_moved = self.absentee and self.leader == self._run.victim.name
        has_estimate = has_moved and "x-group-header" not in self.arguments
        return 2 * self.absentee.prefetch if has_estimate else 0


class Declarer(Requester):
    """Keeps declaring new queues, each of which needs the controller and a journal position."""

    def __init__(self, run, node):
        super().__init__(node)
        self._run, self._declared_at = run, 0.0

    def __str__(self):
        return f"the declarer on {self.node.name}"

    def step(self):
        run, now = self._run, self._run.cluster.now
        super().step(now)
        # A declaration that crosses a change of controller ends its connection.
        is_due = now >= max(self._declared_at + 2 * BURST_INTERVAL_S, run.failed_over_at)
        if run.is_publishing and is_due and not self.pending:
            self._declared_at, name = now, f"new.{self.node.name}.{self._count}"
            arguments = {"x-queue-type": "quorum"}
            self.channel.send(Queue.Declare(queue=name, durable=True, arguments=arguments))
            self.expect_answer(now)


class Run(runs.Run):
    def __init__(self, seed):
        super().__init__(seed, ("abc", "abc", "abcd")[seed % 3])
        cluster, self.faults = self.cluster, Faults(self)
        # Slow disks and connections would hide the waits that matter here.
        cluster.speed = lambda _: 1.0
        self.random.choice((small_memory, without_memory, lambda _: None))(cluster)
        for name, definition in POLICIES.items():
            set_policy(cluster.administered, VHOST, name, f"^{name}", definition)
        self.victim = self.random.choice(cluster.up())
        self.healthy = [each for each in cluster.up() if each is not self.victim]
        self.is_publishing = False
        self.failed_over_at = self.returned_at = float("inf")
        self.applications = [Application(self, n) for n in range(APPLICATION_COUNT)]
        self.declarers = [Declarer(self, node) for node in self.healthy]
        self.feeds = [*self.applications, *self.declarers]
        for prepare in (Application.add_absentee, Application.add_worker):
            self.step_through(self.faults.wait(1.5))
            for application in self.applications:
                prepare(application)
        self.is_publishing = True
        self.step_through(self.faults.wait(1.5))

    def work(self):
        """Let the workers finish their jobs, and publish those of the victim again."""
        yield from self.faults.wait(self.random.choice((0.0, 1.0, FAILOVER_S)))
        for application in self.applications:
            application.worker.is_holding = False
        yield from self.faults.wait(self.failed_over_at - self.cluster.now)
        for application in self.applications:
            application.repeat_held_jobs()

    def is_done(self):
        return not any(each.missing() for each in self.applications)

    def is_late(self, began_at, ended_at, limit_s):
        return min(ended_at, self.returned_at) - max(began_at, self.failed_over_at) > limit_s

    def check_answers(self, name, requester):
        assert not requester.harm, f"{name}: {requester.harm.name} {dict(requester.harm)}"
        assert not requester.pending, f"{name}: a request is unanswered"
        for began_at, ended_at in requester.waits:
            assert not self.is_late(began_at, ended_at, ANSWER_S), (
                f"{name}: an answer took {ended_at - began_at:.1f} s"
            )


def play(seed):
    """A node pauses or is cut off, and returns before or after the deadline."""
    run = Run(seed)
    cluster, faults, victim = run.cluster, run.faults, run.victim
    seconds = run.random.choice((TIMEOUT_S - 5.0, TIMEOUT_S - 5.0, DEADLINE_S + 2.0))
    run.failed_over_at, run.returned_at = cluster.now + FAILOVER_S, cluster.now + seconds
    is_pause = run.random.random() < 0.6
    fault = faults.hang(victim, seconds) if is_pause else faults.cut(victim, run.healthy, seconds)
    run.step_through(fault, run.work())
    run.is_publishing = False
    for application in run.applications:
        if application.absentee:
            application.absentee.is_holding = False
    run.step_through(faults.recovery())
    run.step_through(faults.wait_for(run.is_done, DEADLINE_S))
    run.step_through(faults.wait(ANSWER_S))
    for declarer in run.declarers:
        run.check_answers(declarer, declarer)
    for application in run.applications:
        application.check()
    return sum(len(each.worker.arrivals) for each in run.applications)
