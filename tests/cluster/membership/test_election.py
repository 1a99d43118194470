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

A, B, C = (Member(name, f"node-{name}", f"{name}:1", at) for at, name in enumerate("abc", 1))


def register(*members, controller="a", count=7, epoch=3, away=()):
    named = {each.id: each for each in members}
    gone = {each.id: each for each in away}
    return Register(count, "c1", epoch, controller, 1, named, 9, count, gone)


def election(me, found=None, remembered=None, now=100.0):
    """This node, whose links to all others are good."""
    made = Election(me, 1, remembered, now)
    if found is not None:
        made.on_register_read(found, now)
        for neighbour in made.neighbours.values():
            neighbour.is_connected = True
    return made


def test_a_member_that_runs_writes_the_register_anew_with_all_members():
    node = election(B, register(A, B, C))
    node.restore_register(100.0)
    made = node.proposal
    assert (made.version, made.controller, set(made.members)) == (1, "b", {"a", "b", "c"})
    assert made.epoch == 3 + 1 + RESTORE_EPOCH_SKIP


def test_a_member_that_was_cut_off_may_not_know_the_last_definitions():
    node = election(B, register(A, B, C))
    node.restore_register(100.0 + CONTACT_TIMEOUT_S + 1)
    assert node.proposal.epoch == 3 + 1 + TAKEOVER_EPOCH_SKIP


def test_a_node_that_starts_after_the_others_stopped_remembers_the_members():
    node = election(B, remembered=register(A, B, away=[C]))
    node.restore_register(100.0)
    made = node.proposal
    assert (set(made.members), set(made.absent_members)) == ({"a", "b"}, {"c"})
    assert made.absent_members["c"].number == C.number
    assert made.epoch == 3 + 1 + TAKEOVER_EPOCH_SKIP


def test_a_node_that_was_restored_from_a_backup_is_the_only_member_and_all_others_are_lost():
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


def test_a_node_goes_on_alone_and_the_others_may_return():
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
        # It has not been a member yet.
        (register(A), register(A), False),
        (None, register(A), False),
    ],
)
def test_a_node_that_was_in_the_cluster_and_is_unknown_now_was_forgotten(
    remembered, found, is_forgotten
):
    assert election(B, found, remembered).is_forgotten() == is_forgotten


def test_a_controller_whose_disk_hangs_says_that_others_must_go_on():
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


def test_a_node_joins_once_it_has_all_definitions_unless_it_is_to_leave():
    node = election(A, register(A))
    node.tick(100.0, ready(node, B, C))
    assert {each.id: each.number for each in node.proposal.members.values()} == {
        "a": 1,
        "b": 9,
        "c": 10,
    }
    # From now on they count, whatever becomes of the question.
    assert node.in_sync.all_nodes() == frozenset("abc")
    other = election(A, register(A))
    other.leaving_nodes["b"] = True
    other.tick(100.0, ready(other, B, C))
    assert set(other.proposal.members) == {"a", "c"}


def test_a_member_that_must_leave_is_taken_out_and_forgotten():
    node = election(A, register(A, B, away=[C]))
    node.leaving_nodes = {"b": True, "c": True}
    node.tick(100.0, {})
    assert (set(node.proposal.members), set(node.proposal.absent_members)) == ({"a"}, set())


def test_a_member_with_another_address_is_written_down():
    node = election(A, register(A, B))
    node.tick(100.0, {})
    assert node.proposal is None
    node.neighbours["b"].member = Member("b", "node-b", "elsewhere:1", 0)
    node.tick(100.0, {})
    moved = node.proposal.members["b"]
    assert (moved.address, moved.number) == ("elsewhere:1", B.number)


def test_a_silent_member_is_taken_out_after_a_while():
    node = election(A, register(A, B, C))
    node.record_contact("c", 100.0 + FAILURE_TIMEOUT_S)
    node.tick(100.0 + FAILURE_TIMEOUT_S, {})
    assert node.proposal is None
    node.tick(100.1 + FAILURE_TIMEOUT_S, {})
    assert (set(node.proposal.members), set(node.proposal.absent_members)) == ({"a", "c"}, {"b"})


def test_a_register_from_the_past_changes_nothing():
    node = election(A, register(A, B, count=7))
    node.update_register(register(A, count=6), 100.0)
    assert node.is_member()
    assert set(node.register.members) == {"a", "b"}
    node.update_register(register(B, controller="b", epoch=4, count=8), 100.0)
    assert not node.is_member()
    assert not node.is_controller()


def test_a_wish_for_the_register_that_was_must_not_replace_another():
    node = election(A, register(A, B))
    node.tick(101.0 + FAILURE_TIMEOUT_S, {})
    assert node.proposal.version == 8
    node.on_register_missing(101.0 + FAILURE_TIMEOUT_S)
    assert node.proposal is None
    node.restore_register(101.0 + FAILURE_TIMEOUT_S)
    node.on_register_missing(101.0 + FAILURE_TIMEOUT_S)
    assert node.proposal.version == 1


# Who takes a free election, and when.


def hear(node, now, *names):
    for name in names:
        node.record_contact(name, now)


def wishes(node, now, until):
    """When this node first wants another register."""
    while now < until:
        node.tick(now, {})
        if node.proposal is not None:
            return round(now, 2)
        now += 0.01
    return None


def dies(node, name, now):
    """The connection ends, and the port refuses another one."""
    node.connection_lost(name)
    node.connection_refused(name, now)


def test_members_stand_for_election_one_after_the_other():
    first, second = election(B, register(A, B, C)), election(C, register(A, B, C))
    for node in (first, second):
        assert wishes(node, 100.0, 100.5) is None
        dies(node, "a", 100.5)
    assert wishes(first, 100.5, 102.0) == pytest.approx(100.5 + RANK_DELAY_S)
    assert wishes(second, 100.5, 102.0) == pytest.approx(100.5 + 2 * RANK_DELAY_S)
    made = first.proposal
    assert (made.controller, made.epoch, set(made.members)) == ("b", 4, {"b", "c"})
    assert set(made.absent_members) == {"a"}


def test_a_controller_that_is_back_in_time_goes_on():
    node = election(C, register(A, B, C))
    dies(node, "a", 100.0)
    node.tick(100.0, {})
    node.neighbours["a"].is_connected = True
    hear(node, 100.1, "a")
    node.tick(100.1, {})
    # Patience begins anew.
    dies(node, "a", 101.0)
    assert wishes(node, 101.0, 102.0) == pytest.approx(101.0 + 2 * RANK_DELAY_S)


def test_who_hears_fewer_members_than_it_misses_waits_longer():
    node = election(B, register(A, B, C))
    taken_at = wishes(node, 100.0, 110.0)
    assert taken_at == pytest.approx(
        100.0 + FAILURE_TIMEOUT_S + MINORITY_DELAY_S + RANK_DELAY_S, abs=0.03
    )
    node = election(B, register(A, B, C))
    hear(node, 103.0, "c")
    taken_at = wishes(node, 103.0, 110.0)
    assert taken_at == pytest.approx(103.0 + RANK_DELAY_S, abs=0.03)


def test_two_nodes_that_refuse_connections_may_be_behind_a_firewall():
    node = election(B, register(A, B, C))
    for name in "ac":
        dies(node, name, 100.0)
    assert wishes(node, 100.0, 110.0) == pytest.approx(
        100.0 + MINORITY_DELAY_S + RANK_DELAY_S, abs=0.02
    )


def test_a_controller_that_cannot_write_lets_another_one_be_elected_and_stays_a_member():
    node = election(B, register(A, B))
    node.controller_is_stuck = True
    assert wishes(node, 100.0, 101.0) == pytest.approx(100.0 + RANK_DELAY_S)
    assert set(node.proposal.members) == {"a", "b"}
    assert not node.controller_is_stuck


def test_a_controller_that_has_started_anew_is_none():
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


def test_a_controller_is_stuck_when_nobody_writes_what_it_must_have():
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


def test_the_first_node_makes_the_register():
    node = election(Member("a", "node-a", "a:1", 0))
    node.propose_new_cluster("c1")
    made = node.proposal
    assert (made.version, made.write_count, made.epoch, made.cluster_id) == (1, 1, 1, "c1")
    assert (made.controller, made.incarnation, made.next_member_number) == ("a", 1, 2)
    node.on_register_read(made, 100.0)
    assert node.is_controller()
    assert (node.cluster_id, node.own_member.number) == ("c1", 1)


def test_the_register_is_read_more_often_while_somebody_waits_to_be_let_in():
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
    # And by a node that was left out.
    node.on_register_read(register(B, controller="b", count=9), 200.0)
    node.tick(200.0, {})
    assert node.is_register_read_due(200.01 + FAST_POLL_INTERVAL_S)


def test_of_members_that_do_not_hear_each_other_the_fewest_are_taken_out():
    node = election(A, register(A, B, C))
    node.neighbours["b"].unreachable_members = frozenset("c")
    node.tick(100.0, {})
    assert set(node.proposal.members) == {"a", "b"}
    four = Member("d", "node-d", "d:1", 4)
    node = election(A, register(A, B, C, four))
    node.neighbours["b"].unreachable_members = frozenset("cd")
    node.tick(100.0, {})
    assert set(node.proposal.members) == {"a", "c", "d"}
    # The controller hears all of these.
    node = election(A, register(A, B, C))
    node.neighbours["b"].unreachable_members = frozenset("a")
    node.tick(100.0, {})
    assert node.proposal is None
    # Nor does one join that they do not hear.
    node = election(A, register(A, B))
    found = ready(node, C)
    node.neighbours["c"].unreachable_members = frozenset("b")
    node.tick(100.0, found)
    assert node.proposal is None


def test_a_node_whose_disk_hangs_is_taken_out_and_not_let_in():
    node = election(A, register(A, B))
    found = ready(node, C)
    node.set_disk_hangs("b", hangs=True)
    node.set_disk_hangs("c", hangs=True)
    node.tick(100.0, found)
    assert set(node.proposal.members) == {"a"}


def test_who_is_no_member_wants_nothing():
    node = election(C, register(A, B))
    node.tick(200.0, {})
    assert node.proposal is None
    assert node.is_register_read_due(100.0 + 2 * FAST_POLL_INTERVAL_S)


def test_a_node_says_whom_it_does_not_hear():
    node = election(A, register(A, B, C))
    hear(node, 102.0, "b")
    assert node.unreachable_members(100.0 + FAILURE_TIMEOUT_S) == frozenset()
    assert node.unreachable_members(100.1 + FAILURE_TIMEOUT_S) == frozenset("c")


def test_a_register_that_is_not_there_is_looked_for_from_time_to_time():
    node = election(A)
    assert node.is_register_read_due(100.0)
    node.on_register_missing(100.0)
    assert not node.is_register_read_due(100.01)
    assert node.is_register_read_due(100.0 + POLL_INTERVAL_S)
