"""Deliberate violations of the rules that protect against a bad disk (see ../breaks.py)."""

from amqbroker.cluster.clients import forwarding
from amqbroker.cluster.definitions import disk_versions, log
from amqbroker.cluster.membership import election, register, witnesses
from amqbroker.cluster.replication import catch_up, mirror, planner, repair, succession
from amqbroker.cluster.replication.replica_states import UNVERIFIED
from amqbroker.cluster.transport.messages import follow
from amqbroker.core.dead_letters import router
from amqbroker.queues.paging import damage, page_in
from amqbroker.queues.streams import stream
from amqbroker.store.journal import journal
from tests.sim.bad_disks import scripted
from tests.support.cluster import memory as nodes


def _replaced(owner, attribute, value):
    return lambda patch: patch(owner, attribute, value)


def _discard_while_following(patch):
    """A mirror drops a damaged segment for a repeated FOLLOW, and does not tell its leader."""
    patch(mirror, "has_damaged_segment", lambda queue: False)
    patch(follow.FollowRequest, "repeats", lambda *_: False)


def _empty_disk_witness(patch):
    """A node that returns with an empty disk is accepted as a witness for a restarted node."""
    verdict = witnesses.Witnesses.verdict

    def count_replaced(self, register, replaced, *arguments, **keywords):
        self.peer_versions |= dict.fromkeys(replaced, (0, 0))
        return verdict(self, register, replaced, *arguments, **keywords)

    patch(witnesses.Witnesses, "verdict", count_replaced)


def _broken_journal_acks(patch):
    """A leader with a failed journal drops forwarded publishes but acknowledges them."""
    barrier_position, on_publish = (
        journal.Journal.barrier_position,
        forwarding.Forwarding.on_publish,
    )

    def synced_if_broken(self):
        return self.synced_position if self.broken else barrier_position(self)

    def drop_if_broken(self, node, body):
        if not self._broker.journal.broken:
            on_publish(self, node, body)

    patch(journal.Journal, "barrier_position", synced_if_broken)
    patch(forwarding.Forwarding, "on_publish", drop_if_broken)


def _incarnation_from_disk(patch):
    """A node derives its incarnation from its disk, so a reverted disk repeats one."""
    patch(nodes.ClusterNode, "incarnation", lambda self: max(self._disk.files))


def _skip_damage(patch):
    """A replica skips damaged messages although another replica has them."""
    for module in (catch_up, damage, page_in, repair):
        patch(module, "has_other_source", lambda queue: False)


def _trust_restarted_replica(patch):
    """A restarted replica is trusted without comparing its data with another replica's."""
    patch(repair.Repairs, "_doubt_after_restart", lambda self, queue: None)


def _trust_damaged_journal(patch):
    """A replica with a damaged journal is treated like any restarted replica."""
    patch(
        repair.Repairs, "_doubt_after_restart", lambda self, queue: self._doubt(queue, UNVERIFIED)
    )


def _report_before_placements(patch):
    """A node reports the state of its replicas before it has the current placements."""
    tick = repair.Repairs.tick

    def report_at_once(self):
        if self._nodes.is_ready and not self._states.has_reported():
            self._report_all()
        return tick(self)

    patch(repair.Repairs, "tick", report_at_once)


def _forget_last_left(patch):
    """The register does not record which members were the last to leave the cluster."""
    following = register.Register.next

    def without_last_left(*arguments, **named):
        found = following(*arguments, **named)
        found.last_left = []
        return found

    patch(register.Register, "next", without_last_left)


def _keep_damaged_definitions(patch):
    """A node trusts its definitions although its journal is damaged."""
    recover = log.DefinitionLog.recover
    patch(
        log.DefinitionLog,
        "recover",
        staticmethod(lambda known, records, _: recover(known, records)),
    )


def _dead_letter_on_one_disk(patch):
    """A dead letter is removed from its source queue while its target has too few replicas."""
    patch(router.DeadLettering, "on_under_replicated", lambda *_: None)


# Each break, with the run that detects it.
RULES = {
    "broken-journal-acks": (
        _broken_journal_acks,
        scripted.forwarded_publishes_survive_an_io_error_on_the_leader,
    ),
    "incarnation-from-disk": (
        _incarnation_from_disk,
        scripted.the_publishes_of_a_reverted_node_are_not_taken_for_resent_ones,
    ),
    "skip-damage": (
        _skip_damage,
        scripted.a_leader_with_a_damaged_segment_is_replaced_and_repaired,
    ),
    "trust-restarted-replica": (
        _trust_restarted_replica,
        scripted.a_reverted_replica_does_not_lead_after_a_power_cut,
    ),
    "lead-without-witness": (
        _replaced(succession.Succession, "_has_timed_out", lambda *_: True),
        scripted.a_reverted_replica_does_not_lead_after_a_power_cut,
    ),
    "report-before-placements": (
        _report_before_placements,
        scripted.a_reverted_controller_reports_only_once_it_has_the_placements,
    ),
    "hide-unshared-offsets": (
        _replaced(election.Election, "record_unshared_offsets", lambda _: True),
        scripted.offsets_that_a_lone_node_has_delivered_are_not_reused,
    ),
    "trust-damaged-journal": (
        _trust_damaged_journal,
        scripted.the_last_in_sync_replica_is_not_the_only_authority,
    ),
    "control-without-witness": (
        _replaced(witnesses.Witnesses, "_needs_witness", lambda *_: False),
        scripted.a_reverted_node_does_not_undo_definitions,
    ),
    "empty-disk-witness": (
        _empty_disk_witness,
        scripted.a_disk_that_is_not_mounted_is_no_witness,
    ),
    "keep-damaged-definitions": (
        _keep_damaged_definitions,
        scripted.a_node_with_damaged_definitions_does_not_become_the_controller,
    ),
    "forget-last-left": (
        _forget_last_left,
        scripted.the_node_that_stopped_last_is_not_the_only_authority,
    ),
    "forget-eligible": (
        _replaced(succession.Succession, "eligible", lambda *_: []),
        scripted.the_last_in_sync_replica_is_not_the_only_authority,
    ),
    "replace-eligible": (
        _replaced(planner, "WITNESS_NODES_MIN", 100),
        scripted.an_eligible_replica_keeps_its_place_beside_spare_nodes,
    ),
    "forget-gap": (
        _replaced(repair.Repairs, "gap_changed", lambda *_: None),
        scripted.order_survives_a_restart_during_a_catch_up,
    ),
    "discard-while-following": (
        _discard_while_following,
        scripted.damage_between_two_follow_requests_is_repaired,
    ),
    "dead-letter-on-one-disk": (
        _dead_letter_on_one_disk,
        scripted.a_dead_letter_stays_in_its_source_until_two_replicas_have_it,
    ),
    "stream-reads-one-disk": (
        _replaced(stream.Stream, "_visible_end", stream.Stream.end_offset),
        scripted.a_stream_delivers_no_offset_that_only_one_disk_has,
    ),
    "discard-newer-messages": (
        _replaced(repair.Repairs, "may_discard", lambda *_: True),
        scripted.messages_that_the_cluster_lacks_are_set_aside,
    ),
    "discard-newer-definitions": (
        _replaced(disk_versions.DiskVersions, "may_store_changes", lambda _: True),
        scripted.definitions_that_the_cluster_lacks_are_set_aside,
    ),
}
BREAKS = {name: rule[0] for name, rule in RULES.items()}
RUNS = {name: rule[1] for name, rule in RULES.items()}
