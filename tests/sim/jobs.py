"""Workers that stay connected must not notice a leader change, except as a pause.

Each part adds one queue of jobs. The run must not stop the first node, which has the worker.
"""

from collections import Counter, defaultdict

from pamqp.commands import Basic

from amqbroker.sessions.transactions.buffer import ACK
from amqbroker.transfer.leases import Leases
from tests.sim import messages
from tests.sim.parts import Part
from tests.sim.transactions import Caller
from tests.support.cluster.replicas import QUORUM
from tests.support.peer import Message

JOBS, FAILED = "jobs", "failed jobs"
DIES = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": FAILED}
CUSTOMERS = ("a", "b", "c", "")
DELAY_S = 0.3
RETRIES = {"x-delayed-retry-type": "all", "x-delayed-retry-min": int(DELAY_S * 1000)}
GROUPS = {"x-group-header": "customer"}
PER_SECOND, GROUP_PER_SECOND, BURST = 4, 1, 5
RATE = {"x-delivery-rate": f"{PER_SECOND}/s", "x-delivery-burst": BURST}
GROUP_RATE = {"x-group-delivery-rate": f"{GROUP_PER_SECOND}/s", "x-group-delivery-burst": BURST}
# These delays outlast a failover.
LONG_RETRIES = RETRIES | {"x-delayed-retry-min": 4000}
QUOTA_BURST = 60
QUOTA = {"x-delivery-rate": "1/d", "x-delivery-burst": QUOTA_BURST}
FEATURES = (RETRIES, GROUPS | RETRIES, RATE | RETRIES, GROUPS | GROUP_RATE | RATE | RETRIES)
# Rate limits make up for late timers, and wall-clock times are rounded.
TOLERANCE_S = 0.06


class Worker(Caller):
    """A consumer without a prefetch limit that never disconnects by itself."""

    opening = (Basic.Consume(queue=JOBS, consumer_tag=JOBS),)

    def __init__(self, part, node):
        super().__init__(part)
        self.node, self.taken = node, []
        self.connect()

    def choose_node(self):
        return self.node

    def step(self):
        if self.peer is not None and self.read() and self.taken and self.random.random() < 0.3:
            message = self.taken.pop(self.random.randrange(len(self.taken)))
            self.part.process(self.peer.channel(1), message)

    def hear(self, item):
        if isinstance(item, Message):
            self.part.delivered(item)
            self.taken.append(item)


class Jobs(Part):
    """A replicated queue of jobs, whose bodies are a customer and a number."""

    # The connection on which the part publishes during the run, if it does.
    peer = None

    def declare_queues(self, channel, arguments):
        channel.declare_queue(FAILED, durable=True, arguments=QUORUM)
        channel.declare_queue(JOBS, durable=True, arguments=QUORUM | DIES | arguments)
        self.published = []

    def publish(self, channel):
        customer = self.random.choice(CUSTOMERS)
        self.published.append(f"{customer} {len(self.published)}".encode())
        properties = Basic.Properties(delivery_mode=2, headers={"customer": customer})
        channel.publish(self.published[-1], key=JOBS, properties=properties)


class InstantJobs(Jobs):
    """Jobs with a TTL of 0, of which none may expire because the worker always has room."""

    def declare(self, channel):
        self.declare_queues(channel, {"x-message-ttl": 0})
        self.peer, self.channel, self.arrived = channel.peer, channel, set()
        self.worker = Worker(self, self.random.choice(self.cluster.up()))
        self.steps = 0

    def clients(self):
        return [self.worker, self]

    def step(self):
        self.steps += 1
        if self.steps < 500 and self.random.random() < 0.3:
            self.publish(self.channel)

    def close(self):
        self.peer.transport.close()

    def delivered(self, message):
        assert message.body not in self.arrived, f"{message.body} came twice"
        self.arrived.add(message.body)

    def process(self, channel, message):
        if self.random.random() < 0.3:
            channel.reject(message.tag, requeue=False)
        else:
            channel.ack(message.tag)

    def check(self, channel):
        # The queue may have been without a leader from the last publishes to the end of the run.
        last = max(int(body.split()[-1]) for body in self.arrived)
        missed = [body for body in self.published[:last] if body not in self.arrived]
        assert not missed, f"expired although a consumer waited: {missed}"


class RetriedJobs(Jobs):
    """A backlog of jobs that fail most of their attempts.

    No attempt may count twice. One that has been counted keeps its retry delay, and a quota stays
    spent. Unless nodes fail, all rate limits and the order within groups hold too.
    """

    def __init__(self, run, arguments):
        super().__init__(run)
        self.arguments = arguments
        self.attempts, self.failed_at = Counter(), {}
        self.delivered_at, self.crashed_at = [], []
        # By customer: the unfinished jobs in order, and the number of deliveries.
        self.unfinished, self.deliveries = defaultdict(list), Counter()

    def declare(self, channel):
        self.declare_queues(channel, self.arguments | {"x-delivery-limit": 1000})
        for _ in range(40):
            self.publish(channel)
        for body in self.published:
            self.unfinished[body.split(b" ")[0]].append(body)
        self.began_at = self.cluster.now
        self.worker = Worker(self, self.cluster.nodes["a"])

    def clients(self):
        return [self.worker]

    def delivered(self, message):
        body, count = message.body, message.headers.get("x-delivery-count", 0)
        assert count <= self.attempts[body], f"{body} has lost an attempt"
        if self.run.is_calm:
            assert count == self.attempts[body], f"an attempt of {body} was not counted"
            self._check_order_and_pace(body)
        if body in self.failed_at and count == self.attempts[body]:
            due_at = self.failed_at[body] + self.arguments.get("x-delayed-retry-min", 0) / 1000
            assert self.cluster.now + TOLERANCE_S >= due_at, f"{body} was retried early"
        if self.arguments == QUOTA:
            self._check_quota()
        self.attempts[body] += 1

    def _check_quota(self):
        """Check that a crash has refunded only the deliveries of its last second."""
        self.delivered_at.append(self.cluster.now)
        refunded = sum(
            any(crash - 1 <= each <= crash + TOLERANCE_S for crash in self.crashed_at)
            for each in self.delivered_at
        )
        assert len(self.delivered_at) - refunded <= QUOTA_BURST, "the quota is exceeded"

    def _check_order_and_pace(self, body):
        now, customer = self.cluster.now + TOLERANCE_S, body.split(b" ")[0]
        if "x-group-header" in self.arguments and customer:
            assert body == self.unfinished[customer][0], f"{body} has overtaken its group"
        self.deliveries[customer] += 1
        if "x-delivery-rate" in self.arguments:
            allowed = BURST + (now - self.began_at) * PER_SECOND
            assert self.deliveries.total() <= allowed, f"{body} exceeds the queue's rate"
        if "x-group-delivery-rate" in self.arguments and customer:
            allowed = BURST + (now - self.began_at) * GROUP_PER_SECOND
            assert self.deliveries[customer] <= allowed, f"{body} exceeds its group's rate"

    def process(self, channel, message):
        unfinished = self.unfinished[message.body.split(b" ")[0]]
        if self.random.random() < 0.8:
            self.failed_at[message.body] = self.cluster.now
            channel.reject(message.tag)
        elif message.body in unfinished:
            unfinished.remove(message.body)
            if self.random.random() < 0.5:
                channel.reject(message.tag, requeue=False)
            else:
                channel.ack(message.tag)


class LeasedJobs(Jobs):
    """Jobs that are leased from whichever node serves their queue, and settled much later."""

    def declare(self, channel):
        self.declare_queues(channel, self.random.choice(({}, GROUPS)))
        for _ in range(60):
            self.publish(channel)
        self.registries = {node: Leases(node.node.broker) for node in self.cluster.up()}
        self.tokens, self.leased = [], set()

    def clients(self):
        return [self]

    def step(self):
        for node, leases in self.registries.items():
            vhost = node.node.broker.vhosts["/"]
            queue, chance = vhost.queues[JOBS], self.random.random()
            if not queue.is_served():
                continue
            if chance < 0.05:
                lease = leases.open(str(self.cluster.steps), vhost, queue, 2, lambda: None)
                for each in lease.start_expiry(60):
                    assert each.message.body not in self.leased, f"{each.message.body} came twice"
                    self.leased.add(each.message.body)
                    self.tokens.append((lease.name, each.number))
            elif chance < 0.1 and self.tokens:
                name, number = self.tokens.pop(self.random.randrange(len(self.tokens)))
                assert leases.settle(queue, name, number, ACK), f"lease {name} has ended"

    def close(self):
        """Leave the remaining leases to expire."""

    def healed(self):
        self.cluster.advance(60.0)


def fail_over(seed):
    """Retry jobs while nodes crash and connections break. Return the number of deliveries."""
    arguments = ({}, RETRIES, GROUPS, LONG_RETRIES, QUOTA)[seed // 3 % 5]
    run = messages.Run(seed, parts=[lambda run: RetriedJobs(run, arguments)])
    cluster, (jobs,) = run.cluster, run.parts
    run.clients = jobs.clients()

    def crash_leader(cluster, node):
        leader = cluster.nodes[cluster.nodes["a"].node.broker.vhosts["/"].queues[JOBS].leader]
        if leader.name != "a" and len(cluster.up()) == len(cluster.nodes):
            jobs.crashed_at.append(cluster.now)
            leader.stop()

    def reset_connection(cluster, node):
        cluster.cuts = {frozenset(cluster.random.sample(list(cluster.nodes), 2))}
        cluster.step()
        cluster.cuts = set()

    def move_leader(cluster, node):
        for each in cluster.up():
            if each.node.cluster.nodes.is_controller:
                queue = each.node.broker.vhosts["/"].queues[JOBS]
                each.node.broker.cluster.handovers.move(queue, node.name)

    cluster.speed = lambda what: 0.5
    run.faults, run.weights = [crash_leader, reset_connection, move_leader, run.start], [2, 1, 3, 3]
    run.play(steps=1000)
    return jobs.attempts.total()
