"""Deliberate violations of the rules for slow disks, each of which a run must detect."""

from amqbroker.cluster import components
from amqbroker.cluster.clients import definition_waits, deleted_queues, forwarding, queue_acks
from amqbroker.cluster.membership import laggards, slow_disks
from amqbroker.cluster.replication import leader
from amqbroker.core.cluster_api import POSITION_MAX
from tests.sim.slow_disks import runs, scripted_confirms, scripted_mirrors


def _never_separate(patch):
    """Confirms stay cumulative while a disk is slow, instead of being sent individually."""
    patch(slow_disks.SlowDisks, "may_delay_confirms", lambda self: False)
    patch(laggards.Laggards, "may_delay_confirms", lambda self: False)


def _ignore_mirrors(patch):
    """A queue's publishes are acknowledged once the leader's own disk has them."""
    take_stored = queue_acks.AdmittedPublishes.take_stored

    def take(self, limit):
        led, self.led = self.led, None
        number = take_stored(self, limit)
        self.led = led
        return number

    patch(queue_acks.AdmittedPublishes, "take_stored", take)


def _ignore_own_disk(patch):
    """A queue's publishes are acknowledged before the leader's own disk has them."""
    acknowledge = forwarding.Forwarding.acknowledge_queues
    patch(
        forwarding.Forwarding, "acknowledge_queues", lambda self, _: acknowledge(self, POSITION_MAX)
    )


def _forget_in_flight(patch):
    """Publishes already in flight when a slow disk is detected are not tracked individually."""
    patch(forwarding.Forwarding, "_separate_publishes_in_flight", lambda self, acks: None)


def _keep_slow_mirror(patch):
    patch(leader.QueueLeader, "_choose_standbys", lambda self: frozenset())


def _spare_needed_mirror(patch):
    """A slow mirror leaves the in-sync set even if too few replicas remain."""

    def spare_all(self):
        slow = self._led_queues.slow_nodes - {self._led_queues.own_id}
        return slow & frozenset(self.placement.replicas)

    patch(leader.QueueLeader, "_choose_standbys", spare_all)


def _ignore_definitions(patch):
    """The controller confirms publishes to a queue whose declaration is uncommitted."""
    patch(definition_waits, "_affects_confirms", lambda broker, key: False)


def _drop_early_publish(patch):
    """A leader treats every unknown queue as deleted."""
    patch(deleted_queues.DeletedQueues, "may_be_new", lambda self, queue_id: False)


def _never_probe(patch):
    """A slow disk gets no probing writes, so it counts as fast as soon as it is idle."""
    patch(slow_disks, "write_local_record", lambda *arguments: 0)


def _ignore_silence(patch):
    """A silent peer, whose event loop is blocked in a write, is not suspected of a slow disk."""
    patch(slow_disks, "SILENCE_S", float("inf"))
    patch(laggards.Laggards, "may_delay_confirms", lambda self: False)


def _pause_all_publishers(patch):
    patch(components.ClusterComponents, "is_publisher_paused", lambda self, client_id: False)


def _short_run(seed):
    runs.with_other_faults(seed, steps=300)


def _scripted(run):
    return lambda _seed: run()


# Each violation, and the run that detects it.
_TABLE = {
    "slow-delays-all": (_never_separate, runs.one_slow_disk),
    "slow-ack-ignores-mirrors": (_ignore_mirrors, _short_run),
    "slow-ack-ignores-leader": (_ignore_own_disk, _short_run),
    "slow-forgets-in-flight": (_forget_in_flight, runs.one_slow_disk),
    "slow-mirror-stays": (_keep_slow_mirror, runs.one_slow_disk),
    "slow-needed-mirror-leaves": (_spare_needed_mirror, runs.one_slow_disk),
    "slow-ignores-definitions": (
        _ignore_definitions,
        _scripted(scripted_confirms.publish_during_declaration),
    ),
    "slow-pauses-all": (
        _pause_all_publishers,
        _scripted(scripted_confirms.selective_backpressure),
    ),
    "slow-ignores-silence": (
        _ignore_silence,
        lambda _seed: scripted_confirms.blocked_event_loop(
            scripted_confirms.with_queues(), "alone b"
        ),
    ),
    "slow-never-probed": (
        _never_probe,
        _scripted(scripted_mirrors.rejoin_after_recovery),
    ),
    "drop-before-declaration": (
        _drop_early_publish,
        _scripted(scripted_confirms.publish_overtakes_declaration),
    ),
}
BREAKS = {name: violation for name, (violation, _) in _TABLE.items()}
RUNS = {name: run for name, (_, run) in _TABLE.items()}
