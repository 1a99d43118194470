"""The kinds of run with streams. They use the failures and phases of features/runs.py."""

from amqbroker.cluster.membership.slow_disks import RECOVERY_S
from tests.sim.features import runs
from tests.sim.features.operator import Operator
from tests.sim.messages import check_loads
from tests.sim.streams.faults import StreamFaults
from tests.sim.streams.workload import Streams
from tests.support.cluster import at_rest

KINDS = {
    "stream-failures": runs.Kind(
        (
            *runs.KINDS["features"].failures,
            *(StreamFaults.full_disk, StreamFaults.key_rotation, StreamFaults.second_failure),
        ),
        rounds=2,
        wanted={},
        at_once=3,
    ),
    "stream-failovers": runs.Kind(
        (
            *(StreamFaults.crash, StreamFaults.second_failure, StreamFaults.stall),
            *(StreamFaults.reset_link, StreamFaults.handover, StreamFaults.handover),
        ),
        rounds=4,
        wanted={},
    ),
    "stream-recoveries": runs.Kind(
        (
            *(StreamFaults.take_over, StreamFaults.let_lead) * 3,
            *(StreamFaults.second_failure, StreamFaults.absence),
        ),
        rounds=2,
        wanted={},
    ),
}


class WatchedStreams(Streams):
    """The workload, with the checks that depend on knowing the failures."""

    def on_delivery(self, consumer):
        """Check that only one consumer per name is active while nothing fails."""
        for other in self.consumers if consumer.template is not None else ():
            if other is not consumer and other.template == consumer.template:
                is_served = other.is_consuming() and other.received_at is not None
                assert not (is_served and self.run.faults.is_calm_since(other.received_at)), (
                    f"two consumers have the turn: {consumer.subscription}"
                )

    def on_cancel(self, consumer):
        """Check that a consumer of a replicated stream survives any one failure of another node."""
        faults, node = self.run.faults, consumer.peer.transport._broker
        is_replicated = self.policies[consumer.history.name]["initial-cluster-size"] > 1
        is_healthy = faults.is_member_since(node, consumer.subscribed_at)
        assert not (is_replicated and is_healthy and faults.count - faults.over <= 1), (
            f"{consumer.history.name}: {consumer.subscription} on {node.name} was cancelled"
        )

    def copies_max(self):
        """Return how many copies one publish may leave: one per failure, and at least one."""
        return max(self.run.faults.count, 1)


class Run(runs.Run):
    """One simulated run with streams, determined by its kind and seed."""

    def populate(self):
        cluster = self.cluster
        self.streams = WatchedStreams(self)
        channel = self.streams.connect()
        self.streams.declare(channel)
        channel.peer.close()
        cluster.advance(2.0)
        self.queues = self.streams.histories
        self.work_queues = list(self.queues.values())
        self.faults, self.operator = StreamFaults(self), Operator(self)
        self.streams.clients()

    def step_clients(self):
        self.streams.step()

    def read_clients(self):
        """Do nothing, because stream clients read their input at the start of their next step."""

    def repeat_confirmed(self):
        """Do nothing: these publishers repeat confirmed messages all the time."""

    def forced(self):
        """Record a forced recovery, which may affect every stream."""
        for history in self.queues.values():
            history.forced()

    def finish(self):
        cluster = self.cluster
        self.streams.close()
        self.rest(3.0)
        if cluster.register.demoted:
            self.rest(RECOVERY_S)
        cluster.is_busy, cluster.is_well = False, True
        self.streams.healed()
        at_rest.check_placements(cluster)
        at_rest.check_copies(cluster)
        at_rest.check_nothing_is_under_way(cluster)
        at_rest.check_accounts(cluster)
        for node in cluster.up():
            check_loads(node.node.broker)


def play(name, seed, run_type=Run):
    """Play a whole run, and return the number of confirmed messages."""
    run = run_type(name, KINDS[name], seed, is_encrypted=seed % 3 == 1)
    run.play()
    records = (record for history in run.work_queues for record in history.records.values())
    return sum(record.is_confirmed for record in records)
