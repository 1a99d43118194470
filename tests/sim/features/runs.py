"""The kinds of run, and the phases of each: failures under load, then the final checks."""

from collections.abc import Callable
from typing import NamedTuple

from tests.sim.features.announcements import Announcements
from tests.sim.features.clients import (
    Publisher,
    TransactionalPublisher,
    TransactionalWorker,
    Worker,
    check_groups,
    check_single_consumers,
)
from tests.sim.features.deletions import DeletingOperator, LargeDeletions, interrupted_deletion
from tests.sim.features.faults import TICKS, Faults
from tests.sim.features.ledger import Ledger
from tests.sim.features.operator import Operator
from tests.sim.features.priorities import SwitchingOperator, check_priorities
from tests.sim.features.queues import draw_queues
from tests.sim.features.rates import RateOperator
from tests.sim.features.unique import ModeOperator, UniqueJobs
from tests.sim.features.waits import check_waits
from tests.sim.messages import SlowCluster, check_loads
from tests.support.cluster import at_rest
from tests.support.peer import Peer

# A cluster without new failures answers a publish within this time.
ANSWER_S = 10.0


class Kind(NamedTuple):
    """A kind of run.

    Each of its `rounds` has up to `at_once` overlapping failures, after which the cluster recovers.
    """

    failures: tuple[Callable, ...]
    rounds: int
    # The options that the first queue has or lacks, so that these failures matter to it.
    wanted: dict[str, bool]
    at_once: int = 1
    operator: type[Operator] = Operator
    # Creates further queues. The result has their `clients`, and a method to `check` them.
    extra: Callable | None = None


KINDS = {
    "features": Kind(
        (
            *(Faults.crash, Faults.second_failure, Faults.stall, Faults.long_stall),
            *(Faults.reset_link, Faults.isolation, Faults.handover),
            *(Faults.disk_stall, Faults.zookeeper_outage),
        ),
        rounds=2,
        wanted={},
        at_once=3,
    ),
    "second-failures": Kind(
        (Faults.second_failure,),
        rounds=4,
        wanted={"deduplication": True, "dead letters": True, "length limit": False},
    ),
    "stalls": Kind(
        (Faults.stall, Faults.reset_link, Faults.reset_link),
        rounds=4,
        wanted={"groups": True, "workers": True, "timeout": False},
    ),
    "rate-limits": Kind(
        (
            *(Faults.crash, Faults.second_failure, Faults.handover, Faults.handover),
            *(Faults.reset_link, Faults.long_stall, Faults.isolation),
        ),
        rounds=3,
        wanted={"workers": True},
        operator=RateOperator,
    ),
    "isolations": Kind((Faults.isolation,), rounds=1, wanted={"delays": True, "workers": False}),
    "deletions": Kind(
        (
            *(Faults.crash, Faults.second_failure, Faults.handover, Faults.reset_link),
            *(Faults.stall, interrupted_deletion, interrupted_deletion),
        ),
        rounds=4,
        wanted={"delays": True, "retries": True, "workers": False, "ttl": False},
        operator=DeletingOperator,
        extra=LargeDeletions,
    ),
    "priorities": Kind(
        (Faults.crash, Faults.second_failure, Faults.handover, Faults.reset_link),
        rounds=3,
        wanted={
            **dict.fromkeys(("priorities", "switched priorities", "retries"), True),
            "groups": False,
        },
        operator=SwitchingOperator,
    ),
    "priority-backlogs": Kind(
        (Faults.crash, Faults.second_failure, Faults.handover),
        rounds=2,
        wanted={
            **dict.fromkeys(("priorities", "switched priorities"), True),
            **dict.fromkeys(("groups", "workers", "ttl", "purges", "moves"), False),
            **dict.fromkeys(("length limit", "delivery limit"), False),
        },
        operator=SwitchingOperator,
    ),
    "unique-jobs": Kind(
        (
            *(Faults.crash, Faults.second_failure, Faults.stall, Faults.long_stall),
            *(Faults.reset_link, Faults.isolation, Faults.handover, Faults.disk_stall),
        ),
        rounds=3,
        wanted={},
        at_once=2,
        operator=ModeOperator,
        extra=UniqueJobs,
    ),
    "announcements": Kind(
        (Faults.crash, Faults.stall, Faults.reset_link, Faults.handover, Faults.disk_stall),
        rounds=2,
        wanted={},
        extra=Announcements,
    ),
    "non-durable": Kind(
        (Faults.crash, Faults.crash, Faults.handover, Faults.reset_link, Faults.long_stall),
        rounds=4,
        wanted={"non-durable": True},
    ),
    "absences": Kind(
        (Faults.absence,),
        rounds=1,
        wanted=dict.fromkeys(("ttl", "length limit", "purges", "moves"), False),
    ),
}


class Cluster(SlowCluster):
    """A cluster whose network and disks are never slow enough to trigger a failover."""

    def speed(self, what):
        return max(super().speed(what), 0.3)


class Run:
    """One simulated run, determined by its kind and seed."""

    cluster_type = Cluster

    def __init__(self, name, kind, seed, *, is_encrypted=False):
        self.kind = kind
        names = "abcd" if seed % 4 == 3 else "abc"
        self.cluster = cluster = self.cluster_type(seed, names, is_encrypted=is_encrypted)
        self.random = cluster.random
        self.random.seed(f"{name} {seed}")
        cluster.is_busy = False
        # Every node may lead queues.
        cluster.front.is_draining = cluster.front.node.broker.cluster.is_draining = False
        cluster.advance(1.0)
        self.populate()
        cluster.is_busy, cluster.is_well = True, False

    def populate(self):
        """Declare the queues, and create the clients and the source of failures."""
        cluster = self.cluster
        self.queues = draw_queues(self.random, self.kind.wanted)
        self.work_queues = [each for each in self.queues.values() if each.name.startswith("work")]
        for queue in self.queues.values():
            queue.declare(cluster, self.random.choice(cluster.up()))
        cluster.advance(2.0)
        self.faults = Faults(self)
        self.ledger = Ledger(cluster, self.faults)
        self.extra = self.kind.extra and self.kind.extra(self)
        self.operator = self.kind.operator(self)
        self.publish_rate = self.random.choice((0.1, 0.2))
        self.workers = [Worker(self, f"w{number}") for number in range(3)]
        self.workers.append(TransactionalWorker(self, "w3"))
        self.clients = [Publisher(self, f"p{number}") for number in range(3)]
        self.clients += [TransactionalPublisher(self, "t0"), *self.workers]
        self.clients += self.extra.clients if self.extra else []

    def leader_of(self, queue):
        """Return the node that leads a queue, according to the newest placement on any node."""
        nodes = self.cluster.nodes
        views = [node.node.broker.vhosts["/"].queues.get(queue.name) for node in nodes.values()]
        views = [view for view in views if view is not None]
        newest = max(views, key=lambda view: view.placement.version if view.placement else -1)
        return nodes[newest.leader]

    def play(self):
        faults, kind = self.faults, self.kind
        for _ in range(kind.rounds):
            self.run_all([faults.wait(self.random.choice((0.5, 1.5)), TICKS)])
            failures = self.random.choices(kind.failures, k=self.random.randint(1, kind.at_once))
            self.run_all([self.soon(failure) for failure in failures])
            self.run_all([faults.recovery()])
        # Transactions are only checked in full while nothing fails.
        self.run_all([faults.wait(self.random.choice((0.5, 5.0)))])
        self.run_all([faults.wait_for(self.operator.may_be_interrupted, ANSWER_S)])
        self.finish()

    def soon(self, failure):
        yield from self.faults.wait(self.random.random() * (self.kind.at_once - 1))
        yield from failure(self.faults)

    def run_all(self, scripts):
        """Take steps until all these generators have ended."""
        while scripts := [each for each in scripts if next(each, "ended") != "ended"]:
            self.cluster.step()
            self.faults.watch_members()
            self.step_clients()

    def step_clients(self):
        self.read_clients()
        check_groups(self.workers)
        check_single_consumers(self.workers)
        check_waits(self.cluster, self.ledger)
        for client in (*self.clients, self.operator):
            client.step()

    def read_clients(self):
        for client in self.clients:
            client.read()

    def rest(self, seconds):
        """Let time pass quickly. Clients only read, and the network and disks are fast."""
        cluster = self.cluster
        cluster.is_busy, cluster.is_well = False, True
        end = cluster.now + seconds
        while cluster.now < end:
            cluster.now = min(end, cluster.now + 0.25)
            for node in cluster.up():
                node.now = cluster.now
                node.pass_deadline()
            cluster.run()
            self.faults.watch_members()
        cluster.is_busy, cluster.is_well = True, False
        self.read_clients()

    def await_answers(self, clients):
        end = self.cluster.now + ANSWER_S
        while True:
            for client in clients:
                client.read()
            waiting = [each for each in clients if each.is_connected() and each.unanswered()]
            if not waiting:
                return
            assert self.cluster.now < end, f"no answer to {waiting[0].unanswered()[0]}"
            self.rest(0.25)

    def new_publisher(self, node):
        publisher = Publisher(self, "again")
        publisher.connect(node)
        self.rest(0.25)
        return publisher

    def repeat_confirmed(self):
        """Publish a duplicate to each deduplicating queue of an idle cluster, through each node."""
        records = self.ledger.records.values()
        last = {each.queue: each for each in records if each.is_confirmed and not each.delay_ms}
        for node in self.cluster.up():
            publisher = self.new_publisher(node)
            for queue, record in last.items():
                if queue.deduplicates and publisher.is_connected():
                    publisher.publish(record)
                    self.await_answers([publisher])
            publisher.close()

    def finish(self):
        """Let all clients finish, empty the queues, and check the ledger and the nodes."""
        cluster = self.cluster
        self.operator.close()
        self.await_answers(self.clients)
        for client in self.clients:
            client.close()
        # Wait for all delays, retries and TTLs to end.
        self.rest(6.0)
        self.repeat_unconfirmed()
        self.repeat_confirmed()
        self.rest(6.0)
        cluster.is_busy, cluster.is_well = False, True
        self.operator.resume_all()
        at_rest.check_placements(cluster)
        at_rest.check_copies(cluster)
        if self.extra:
            self.extra.check()
        self.empty_queues()
        self.ledger.check()
        check_priorities(self.ledger)
        self.operator.check()
        at_rest.check_nothing_is_under_way(cluster)
        at_rest.check_accounts(cluster)
        for node in cluster.up():
            check_loads(node.node.broker)

    def repeat_unconfirmed(self):
        """Republish every message that a deduplicating queue has not confirmed."""
        publisher = self.new_publisher(self.random.choice(self.cluster.up()))
        for record in self.ledger.records.values():
            if record.queue.deduplicates and not record.is_confirmed and not record.is_refused:
                publisher.publish(record)
        self.await_answers([publisher])
        publisher.close()

    def empty_queues(self):
        """Consume all messages, in several passes because a full queue refills as it drains."""
        peer = Peer(self.random.choice(self.cluster.up()).transport())
        peer.handshake()
        channel = peer.open_channel()
        before = -1
        while before != self.ledger.deliveries:
            before = self.ledger.deliveries
            for queue in self.queues.values():
                while (message := channel.get(queue.name, no_ack=True)) is not None:
                    self.ledger.found(queue, message)
            self.rest(1.5)
            self.cluster.is_busy, self.cluster.is_well = False, True
        peer.close()


def play(name, seed, run_type=Run):
    """Play a whole run, and return the number of confirmed messages."""
    run = run_type(name, KINDS[name], seed)
    try:
        run.play()
    finally:
        # An unfinished command must end in its own context, not in a later garbage collection.
        run.operator.close()
    return sum(record.is_confirmed for record in run.ledger.records.values())
