"""Deliberate violations of the rules of the bypass (see ../breaks.py)."""

from amqbroker.cluster.leadership.failover import Failover
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Register
from amqbroker.cluster.replication.bypass import Bypass
from amqbroker.cluster.replication.leader import QueueLeader, QueueLeaders
from amqbroker.cluster.replication.mirror import MirroredQueues
from amqbroker.cluster.replication.planner import Placements
from amqbroker.cluster.replication.succession import Succession
from tests.sim.bypasses import scripted


def _replaced(owner, attribute, value):
    return lambda patch: patch(owner, attribute, value)


def _followed_by(owner, attribute, action):
    """Return a break that calls `action` with the object after each call of a method."""

    def apply(patch):
        method = getattr(owner, attribute)

        def both(self, *arguments):
            result = method(self, *arguments)
            action(self)
            return result

        patch(owner, attribute, both)

    return apply


def _omit_at_once(bypass):
    if bypass._wanted:
        bypass._omit(bypass._wanted, bypass._broker.now)


def _prepare_with(*, debtor_leaves_first, debtor_catches_up):
    def apply(patch):
        prepare = QueueLeader._prepare_proposal

        def prepare_partly(self, in_sync):
            is_ready = prepare(self, in_sync if debtor_leaves_first else list(in_sync))
            return is_ready or not debtor_catches_up

        patch(QueueLeader, "_prepare_proposal", prepare_partly)

    return apply


def _forget_authors(patch):
    conflicts_with = Register.conflicts_with

    def ignore_authors(self, other):
        authors, self.authors = self.authors, {}
        found, self.authors = conflicts_with(self, other), authors
        return found

    patch(Register, "conflicts_with", ignore_authors)


# Each break, with the run that detects it.
RULES = {
    "bypass-unrecorded": (
        _followed_by(Bypass, "_reconcile", _omit_at_once),
        scripted.no_confirm_precedes_the_entry,
    ),
    "bypass-ignored": (
        _replaced(Nodes, "without_bypassed", lambda _, placement: placement),
        scripted.a_bypassed_mirror_does_not_lead,
    ),
    "bypass-stale-register": (
        _replaced(Succession, "awaits_register", lambda *_: False),
        scripted.the_controller_waits_for_the_register_of_a_restarted_leader,
    ),
    "bypass-erased-early": (
        _replaced(Bypass, "_has_repaid", lambda *_: True),
        scripted.the_entry_stays_until_the_mirror_has_caught_up,
    ),
    "bypass-doubtful-entry": (
        _followed_by(Bypass, "_record", lambda self: setattr(self, "_doubtful_count", -1)),
        scripted.an_entry_whose_erasure_is_unanswered_is_not_used,
    ),
    "bypass-uncommitted-deletion": (
        _followed_by(QueueLeaders, "stop_leading", lambda self: vars(self).update(debtor="")),
        scripted.a_deletion_that_may_be_undone_ends_no_debt,
    ),
    "bypass-controller-shrinks": (
        _replaced(Placements, "_needs_consent", lambda *_: False),
        scripted.a_bypassed_mirror_does_not_become_the_only_one,
    ),
    "bypass-leader-shrinks-early": (
        _prepare_with(debtor_leaves_first=True, debtor_catches_up=False),
        scripted.a_bypassed_mirror_does_not_become_the_only_one,
    ),
    "bypass-counts-leaving-mirror": (
        _replaced(QueueLeader, "_find_bypassable", lambda self: self.in_sync.recorded_nodes),
        scripted.a_leaving_mirror_does_not_count_as_the_second_disk,
    ),
    "bypass-eligible": (
        _prepare_with(debtor_leaves_first=False, debtor_catches_up=True),
        scripted.a_bypassed_mirror_does_not_become_eligible,
    ),
    "bypass-despite-successor": (
        _replaced(Bypass, "_may_be_replaced", lambda _: False),
        scripted.a_damaged_leader_begins_no_bypass,
    ),
    "bypass-swept-early": (
        _replaced(Bypass, "_may_lead", lambda self, node, _: self._nodes.is_member(node)),
        scripted.the_entry_of_a_dead_leader_stays,
    ),
    "bypass-renews-own-copy": (
        _replaced(scripted, "newest_bypasses", lambda *_: None),
        scripted.a_lost_register_is_renewed_with_the_newest_entries,
    ),
    "bypass-reverted-unnoticed": (
        _forget_authors,
        scripted.a_controller_that_missed_a_reverted_entry_does_not_lead,
    ),
    "bypass-stale-horizon": (
        _replaced(Failover, "_has_stayed_in_sync", lambda *_: True),
        scripted.a_bypassed_mirror_that_must_lead_marks_what_was_delivered,
    ),
    "follow-removed-leader": (
        _replaced(MirroredQueues, "_is_fenced", lambda *_: False),
        scripted.a_compared_replica_follows_no_removed_leader,
    ),
}
BREAKS = {name: rule[0] for name, rule in RULES.items()}
RUNS = {name: rule[1] for name, rule in RULES.items()}
