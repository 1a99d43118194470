"""Membership decisions, controller election and the epochs that a forced takeover skips."""

import pytest

from amqbroker.cluster.membership.election import (
    CONTACT_TIMEOUT_S,
    FAILURE_TIMEOUT_S,
    FAST_POLL_INTERVAL_S,
    MINORITY_DELAY_S,
    POLL_INTERVAL_S,
    RANK_DELAY_S,
    Election,
)
from amqbroker.cluster.membership.register import (
    RESTORE_EPOCH_SKIP,
    TAKEOVER_EPOCH_SKIP,
    Member,
    Register,
)
from amqbroker.queues.replication.placement import RECOVERIES_KEPT

A, B, C = (Member(name, f"node-{name}", f"{name}:1", at) for at, name in enumerate("abc", 1))


def register(*members, controller="a", count=7, epoch=3, away=()):
    named = {each.id: each for each in members}
    gone = {each.id: each for each in away}
    made = Register(count, "c1", epoch, controller, 1, named, 9, count, gone)
    made.absence_timeout_s = 0
    return made


def election(me, found=None, remembered=None, now=100.0):
    """Return the election state of node `me`, connected to all its peers."""
    made = Election(me, 1, remembered, now)
    if found is not None:
        made.on_register_read(found, now)
        for neighbour in made.neighbours.values():
            neighbour.is_connected = True
    return made


def test_a_running_member_restores_a_lost_register_with_all_its_members():
    node = election(B, register(A, B, C))
    node.restore_register(100.0)
    made = node.proposal
    assert (made.version, made.controller, set(made.members)) == (1, "b", {"a", "b", "c"})
    assert made.epoch == 3 + 1 + RESTORE_EPOCH_SKIP


def test_a_cut_off_member_that_restores_the_register_skips_epochs_as_in_a_forced_takeover():
    node = election(B, register(A, B, C))
    node.restore_register(100.0 + CONTACT_TIMEOUT_S + 1)
    assert node.proposal.epoch == 3 + 1 + TAKEOVER_EPOCH_SKIP


def test_a_restarted_node_restores_the_register_from_remembered_members():
    node = election(B, remembered=register(A, B, away=[C]))
    node.restore_register(100.0)
    made = node.proposal
    assert (set(made.members), set(made.absent_members)) == ({"a", "b"}, {"c"})
    assert made.absent_members["c"].number == C.number
    assert made.epoch == 3 + 1 + TAKEOVER_EPOCH_SKIP


def test_two_restores_of_one_backup_diverge_from_each_other_but_not_from_the_backup():
    def restored(saved, incarnation):
        node = Election(Member(f"new-{incarnation}", "node-a", "a:1", 0), incarnation, saved, 100.0)
        node.witnesses.own_version = (saved.epoch, 1)
        node.restore_register(100.0)
        return node.proposal

    original = register(A, B)
    history = [original, restored(original, 1)]
    other = restored(original, 2)
    assert other.has_diverged_from(history[1])
    assert history[1].has_diverged_from(other)
    for incarnation in range(3, RECOVERIES_KEPT + 5):
        history.append(restored(history[-1], incarnation))
    assert not any(map(history[-1].has_diverged_from, history))


def test_a_node_restored_from_backup_marks_all_other_members_as_lost():
    new = Member("new", "node-b", "elsewhere:1", 0)
    node = election(new, remembered=register(A, B, away=[C]))
    node.restore_register(100.0)
    made = node.proposal
    assert [(each.id, each.number) for each in made.members.values()] == [("new", 9)]
    assert [(each.id, each.number) for each in made.absent_members.values()] == [
        ("a", 0),
        ("b", 0),
        ("c", 0),
    ]
    node.on_register_read(made, 100.0)
    assert [each for each in ("a", "b", "c", "new", "unknown", "") if node.is_lost(each)] == [
        *("a", "b", "c", "unknown")
    ]


@pytest.mark.parametrize("has_restarted", [False, True])
def test_a_former_member_with_newer_definitions_replaces_only_a_restarted_controller(has_restarted):
    a, b, c = (Member(each.id, each.name, each.address, 1, "0.5.0") for each in (A, B, C))
    alone = register(a, b, away=[c]).next({"a": a})
    node = election(b, alone)
    node.neighbours["a"].incarnation = alone.incarnation + has_restarted
    node.witnesses.own_version, node.witnesses.peer_versions = (3, 8), {"a": (3, 7)}
    for seconds in range(10):
        node.tick(100.0 + FAILURE_TIMEOUT_S + seconds, {})
    assert (node.proposal is not None) == has_restarted


def test_a_forced_takeover_marks_the_other_members_as_absent_not_lost():
    node = election(B, register(A, B))
    node.take_over(100.0)
    made = node.proposal
    assert (made.version, set(made.members), set(made.absent_members)) == (8, {"b"}, {"a"})
    assert made.epoch == 3 + 1 + TAKEOVER_EPOCH_SKIP
    assert made.write_count == 7 + 1 + TAKEOVER_EPOCH_SKIP
    node.on_register_read(made, 100.0)
    assert not node.is_lost("a")
    newcomer = election(C, register(A, B))
    newcomer.take_over(100.0)
    assert {each.id: each.number for each in newcomer.proposal.members.values()} == {"c": 9}


@pytest.mark.parametrize(
    ("remembered", "found", "is_forgotten"),
    [
        (register(A, B), register(A), True),
        (register(A, away=[B]), register(A), True),
        (register(A, B), register(A, away=[B]), False),
        (register(A, B), None, False),
        # The node has never been a member.
        (register(A), register(A), False),
        (None, register(A), False),
    ],
)
def test_a_former_member_missing_from_the_register_counts_as_forgotten(
    remembered, found, is_forgotten
):
    assert election(B, found, remembered).is_forgotten() == is_forgotten


def test_a_controller_with_a_hung_disk_reports_that_it_is_stuck():
    found = register(A, B)
    controller, member = election(A, found), election(B, found)
    for node in (controller, member):
        node.disk_hangs = True
        node.tick(100.0, {})
    assert controller.is_stuck
    assert not member.is_stuck


def ready(node, *members):
    for each in members:
        node.neighbour(each, 100.0).is_connected = True
    return {each.id: each for each in members}


def test_a_node_with_all_definitions_is_admitted_unless_it_is_leaving():
    node = election(A, register(A))
    node.tick(100.0, ready(node, B, C))
    assert {each.id: each.number for each in node.proposal.members.values()} == {
        "a": 1,
        "b": 9,
        "c": 10,
    }
    # Proposed members count as in sync, whether or not the proposal is accepted.
    assert node.in_sync.all_nodes() == frozenset("abc")
    other = election(A, register(A))
    other.leaving_nodes["b"] = True
    other.tick(100.0, ready(other, B, C))
    assert set(other.proposal.members) == {"a", "c"}


def test_leaving_members_are_removed_from_the_register():
    node = election(A, register(A, B, away=[C]))
    node.leaving_nodes = {"b": True, "c": True}
    node.tick(100.0, {})
    assert (set(node.proposal.members), set(node.proposal.absent_members)) == ({"a"}, set())


def test_a_changed_member_address_is_written_to_the_register():
    node = election(A, register(A, B))
    node.tick(100.0, {})
    assert node.proposal is None
    node.neighbours["b"].member = Member("b", "node-b", "elsewhere:1", 0)
    node.tick(100.0, {})
    moved = node.proposal.members["b"]
    assert (moved.address, moved.number) == ("elsewhere:1", B.number)


def test_a_silent_member_is_marked_absent_after_the_failure_timeout():
    node = election(A, register(A, B, C))
    node.record_contact("c", 100.0 + FAILURE_TIMEOUT_S)
    node.tick(100.0 + FAILURE_TIMEOUT_S, {})
    assert node.proposal is None
    node.tick(100.1 + FAILURE_TIMEOUT_S, {})
    assert (set(node.proposal.members), set(node.proposal.absent_members)) == ({"a", "c"}, {"b"})


def test_an_older_version_of_the_register_is_ignored():
    node = election(A, register(A, B, count=7))
    node.update_register(register(A, count=6), 100.0)
    assert node.is_member()
    assert set(node.register.members) == {"a", "b"}
    node.update_register(register(B, controller="b", epoch=4, count=8), 100.0)
    assert not node.is_member()
    assert not node.is_controller()


def test_a_pending_proposal_is_dropped_when_the_register_disappears():
    node = election(A, register(A, B))
    node.tick(101.0 + FAILURE_TIMEOUT_S, {})
    assert node.proposal.version == 8
    node.on_register_missing(101.0 + FAILURE_TIMEOUT_S)
    assert node.proposal is None
    node.restore_register(101.0 + FAILURE_TIMEOUT_S)
    node.on_register_missing(101.0 + FAILURE_TIMEOUT_S)
    assert node.proposal.version == 1


# Which member stands for election, and when.


def hear(node, now, *names):
    for name in names:
        node.record_contact(name, now)


def first_proposal_time(node, now, until):
    """Return the time at which the node first proposes a change to the register, or None."""
    while now < until:
        node.tick(now, {})
        if node.proposal is not None:
            return round(now, 2)
        now += 0.01
    return None


def dies(node, name, now):
    """Simulate a peer's crash: its connection closes, and its port refuses a new one."""
    node.connection_lost(name)
    node.connection_refused(name, now)


def test_members_stand_for_election_in_order_of_rank():
    first, second = election(B, register(A, B, C)), election(C, register(A, B, C))
    for node in (first, second):
        assert first_proposal_time(node, 100.0, 100.5) is None
        dies(node, "a", 100.5)
    assert first_proposal_time(first, 100.5, 102.0) == pytest.approx(100.5 + RANK_DELAY_S)
    assert first_proposal_time(second, 100.5, 102.0) == pytest.approx(100.5 + 2 * RANK_DELAY_S)
    made = first.proposal
    assert (made.controller, made.epoch, set(made.members)) == ("b", 4, {"b", "c"})
    assert set(made.absent_members) == {"a"}


def test_no_election_starts_if_the_controller_reconnects_in_time():
    node = election(C, register(A, B, C))
    dies(node, "a", 100.0)
    node.tick(100.0, {})
    node.neighbours["a"].is_connected = True
    hear(node, 100.1, "a")
    node.tick(100.1, {})
    # The election delay starts again.
    dies(node, "a", 101.0)
    assert first_proposal_time(node, 101.0, 102.0) == pytest.approx(101.0 + 2 * RANK_DELAY_S)


def test_a_node_in_a_minority_waits_longer_before_standing_for_election():
    node = election(B, register(A, B, C))
    taken_at = first_proposal_time(node, 100.0, 110.0)
    assert taken_at == pytest.approx(
        100.0 + FAILURE_TIMEOUT_S + MINORITY_DELAY_S + RANK_DELAY_S, abs=0.03
    )
    node = election(B, register(A, B, C))
    hear(node, 103.0, "c")
    taken_at = first_proposal_time(node, 103.0, 110.0)
    assert taken_at == pytest.approx(103.0 + RANK_DELAY_S, abs=0.03)


def test_a_node_whose_peers_both_refuse_connections_waits_longer_to_stand_for_election():
    node = election(B, register(A, B, C))
    for name in "ac":
        dies(node, name, 100.0)
    assert first_proposal_time(node, 100.0, 110.0) == pytest.approx(
        100.0 + MINORITY_DELAY_S + RANK_DELAY_S, abs=0.02
    )


def test_a_stuck_controller_is_replaced_but_stays_a_member():
    node = election(B, register(A, B))
    node.controller_is_stuck = True
    assert first_proposal_time(node, 100.0, 101.0) == pytest.approx(100.0 + RANK_DELAY_S)
    assert set(node.proposal.members) == {"a", "b"}
    assert not node.controller_is_stuck


def test_a_restarted_controller_must_be_elected_again():
    node = election(A, register(A, B))
    assert node.is_controller()
    again = Election(A, 2, None, 100.0)
    again.on_register_read(register(A, B), 100.0)
    assert not again.is_controller()
    hear(again, 100.0, "b")
    again.tick(100.0, {})
    assert (again.proposal.controller, again.proposal.incarnation, again.proposal.epoch) == (
        "a",
        2,
        4,
    )


def test_a_controller_is_stuck_if_its_register_write_times_out():
    node = election(A, register(A, B))
    dies(node, "b", 100.0)
    node.tick(100.0, {})
    wanted = node.proposal
    node.tick(100.0 + CONTACT_TIMEOUT_S, {})
    assert not node.is_stuck
    node.tick(100.1 + CONTACT_TIMEOUT_S, {})
    assert node.is_stuck
    assert node.proposal is wanted
    node.on_register_read(wanted, 103.0)
    assert node.proposal is None
    assert not node.is_stuck
    assert node.in_sync.all_nodes() == {"a"}


def test_the_first_node_creates_the_register_and_becomes_the_controller():
    node = election(Member("a", "node-a", "a:1", 0))
    node.propose_new_cluster("c1")
    made = node.proposal
    assert (made.version, made.write_count, made.epoch, made.cluster_id) == (1, 1, 1, "c1")
    assert (made.controller, made.incarnation, made.next_member_number) == ("a", 1, 2)
    node.on_register_read(made, 100.0)
    assert node.is_controller()
    assert (node.cluster_id, node.own_member.number) == ("c1", 1)


def test_the_register_is_polled_faster_while_a_node_waits_to_join():
    node = election(A, register(A))
    node.tick(100.0, {})
    assert not node.is_register_read_due(100.01 + FAST_POLL_INTERVAL_S)
    assert node.is_register_read_due(100.0 + POLL_INTERVAL_S)
    ready(node, B)
    node.tick(100.0, {})
    assert node.is_register_read_due(100.01 + FAST_POLL_INTERVAL_S)
    node.on_register_read(register(A, B, count=8), 200.0)
    node.tick(200.0, {})
    assert not node.is_register_read_due(200.01 + FAST_POLL_INTERVAL_S)
    node.request_register_read()
    assert node.is_register_read_due(200.0)
    # A node that was removed from the members also polls faster.
    node.on_register_read(register(B, controller="b", count=9), 200.0)
    node.tick(200.0, {})
    assert node.is_register_read_due(200.01 + FAST_POLL_INTERVAL_S)


def test_a_partial_partition_removes_as_few_members_as_possible():
    node = election(A, register(A, B, C))
    node.neighbours["b"].unreachable_members = frozenset("c")
    node.tick(100.0, {})
    assert set(node.proposal.members) == {"a", "b"}
    four = Member("d", "node-d", "d:1", 4)
    node = election(A, register(A, B, C, four))
    node.neighbours["b"].unreachable_members = frozenset("cd")
    node.tick(100.0, {})
    assert set(node.proposal.members) == {"a", "c", "d"}
    # A report that the controller itself is unreachable removes no member.
    node = election(A, register(A, B, C))
    node.neighbours["b"].unreachable_members = frozenset("a")
    node.tick(100.0, {})
    assert node.proposal is None
    # A node that cannot reach a member is not admitted.
    node = election(A, register(A, B))
    found = ready(node, C)
    node.neighbours["c"].unreachable_members = frozenset("b")
    node.tick(100.0, found)
    assert node.proposal is None


def test_a_node_with_a_hung_disk_is_removed_or_not_admitted():
    node = election(A, register(A, B))
    found = ready(node, C)
    node.set_disk_hangs("b", hangs=True)
    node.set_disk_hangs("c", hangs=True)
    node.tick(100.0, found)
    assert set(node.proposal.members) == {"a"}


def test_a_non_member_polls_the_register_but_proposes_nothing():
    node = election(C, register(A, B))
    node.tick(200.0, {})
    assert node.proposal is None
    assert node.is_register_read_due(100.0 + 2 * FAST_POLL_INTERVAL_S)


def test_a_member_is_reported_unreachable_after_the_failure_timeout():
    node = election(A, register(A, B, C))
    hear(node, 102.0, "b")
    assert node.unreachable_members(100.0 + FAILURE_TIMEOUT_S) == frozenset()
    assert node.unreachable_members(100.1 + FAILURE_TIMEOUT_S) == frozenset("c")


def test_a_missing_register_is_polled_periodically():
    node = election(A)
    assert node.is_register_read_due(100.0)
    node.on_register_missing(100.0)
    assert not node.is_register_read_due(100.01)
    assert node.is_register_read_due(100.0 + POLL_INTERVAL_S)


@pytest.mark.parametrize(("incarnation", "is_cut_off"), [(1, False), (2, True)])
def test_packets_of_a_restarted_controller_are_not_controller_contact(incarnation, is_cut_off):
    node = election(B, register(A, B, C))
    node.neighbours["a"].incarnation = incarnation
    later = 100.0 + CONTACT_TIMEOUT_S + 0.1
    node.record_contact("a", later)
    assert not node.is_cut_off(100.0 + CONTACT_TIMEOUT_S)
    assert node.is_cut_off(later) is is_cut_off
