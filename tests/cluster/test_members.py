"""Membership, elections and definition commits, with dictionaries standing in for brokers."""

import pytest

from amqbroker.cluster.membership.election import CUT_OFF_MIN_S, RELAPSE_S
from tests.sim.members import World


@pytest.fixture
def world():
    world = World()
    world.run(3)
    return world


def test_the_first_node_creates_the_cluster_and_the_others_join(world):
    assert world.members() == {"a", "b", "c"}
    assert world.controller().name == "a"
    assert all(node.cluster.nodes.is_ready for node in world.up())


def test_a_change_is_applied_on_all_nodes_before_it_is_acknowledged(world):
    controller = world.controller()
    position = controller.change(b"k", b"v")
    while controller.cluster.done_position() < position:
        world.turn()
    assert [node.definitions.values for node in world.up()] == [{b"k": b"v"}] * 3


def test_a_crashed_controller_is_replaced_quickly_without_losing_changes(world):
    world.controller().change(b"k", b"v")
    world.run(0.5)
    world.nodes["a"].stop()
    world.run(0.5)
    assert world.controller().name in "bc"
    assert world.members() == {"b", "c"}
    world.controller().change(b"new", b"v")
    world.nodes["a"].start()
    world.run(3)
    assert world.members() == {"a", "b", "c"}
    assert [len(node.definitions.values) for node in world.up()] == [2, 2, 2]


@pytest.mark.parametrize("away_s", [0, 1])
def test_an_up_to_date_node_becomes_ready_after_a_restart(world, away_s):
    world.run(1)
    world.nodes["b"].stop()
    world.run(away_s)
    world.nodes["b"].start()
    world.run(1)
    assert world.nodes["b"].cluster.nodes.is_ready
    assert world.members() == {"a", "b", "c"}


@pytest.fixture(params=["drops", "refuses", "refuses at once"])
def firewall(request, world):
    """Choose whether a network cut drops packets or refuses connections."""
    world.refuses = request.param == "refuses"
    world.refuses_at_once = request.param == "refuses at once"


def test_a_cut_off_member_is_removed_and_rejoins_when_the_network_heals(world):
    world.cuts = {frozenset("ac"), frozenset("bc")}
    world.run(2.5)
    assert world.nodes["c"].cluster.election.is_cut_off(world.now)
    world.run(1.5)
    assert world.members() == {"a", "b"}
    position = world.controller().change(b"k", b"v")
    world.run(0.5)
    assert world.controller().cluster.done_position() >= position
    world.cuts = set()
    world.run(3)
    assert world.members() == {"a", "b", "c"}
    assert world.nodes["c"].definitions.values == {b"k": b"v"}


@pytest.mark.usefixtures("firewall")
def test_one_of_two_mutually_unreachable_members_is_removed(world):
    world.cuts = {frozenset("bc")}
    world.run(5)
    assert world.members() == {"a", "b"}
    world.run(10)
    assert world.members() == {"a", "b"}
    world.cuts = set()
    world.run(1)
    assert world.members() == {"a", "b", "c"}


@pytest.mark.parametrize("pair", ["bc", "ab"])
def test_a_removal_that_waits_for_zookeeper_is_dropped_when_the_network_heals(world, pair):
    members = world.register.members
    world.register_is_away, world.cuts = True, {frozenset(pair)}
    world.run(6)
    world.cuts = set()
    world.run(2)
    world.register_is_away = False
    world.run(2)
    # A readmitted member would have a new number.
    assert [each.number for each in world.register.members.values()] == [
        each.number for each in members.values()
    ]


def test_a_member_that_is_partitioned_again_and_again_waits_longer_each_time(world):
    def absence_s():
        world.cuts = {frozenset("bc")}
        while "c" in world.members():
            world.run(0.1)
        world.cuts, removed_at = set(), world.now
        while "c" not in world.members():
            world.run(0.1)
        return round(world.now - removed_at)

    world.run(RELAPSE_S)
    assert [absence_s() for _ in range(5)] == [0, 1, 3, 7, 7]
    world.run(RELAPSE_S)
    assert absence_s() == 0


@pytest.mark.usefixtures("firewall")
def test_a_restarted_node_joins_only_once_it_reaches_all_members(world):
    world.nodes["c"].stop()
    world.cuts = {frozenset("bc")}
    world.nodes["c"].start()
    world.run(10)
    assert world.members() == {"a", "b"}
    world.cuts = set()
    world.run(1)
    assert world.members() == {"a", "b", "c"}


@pytest.mark.usefixtures("firewall")
def test_the_majority_replaces_an_isolated_controller(world):
    world.cuts = {frozenset("ab"), frozenset("ac")}
    world.run(6)
    assert world.members() == {"b", "c"}
    position = world.nodes[world.register.controller].change(b"k", b"v")
    world.run(0.5)
    assert world.nodes[world.register.controller].cluster.done_position() >= position
    world.cuts = set()
    world.run(3)
    assert world.members() == {"a", "b", "c"}


def test_clients_stay_connected_during_a_zookeeper_leader_election(world):
    # The machine with the controller and ZooKeeper's leader dies.
    world.nodes["a"].stop()
    world.cuts = {frozenset("ab"), frozenset("ac")}
    world.register_is_away = True
    for _ in range(15):
        world.run(1)
        assert not any(
            world.nodes[name].cluster.election.must_close_clients(world.now) for name in "bc"
        )
    world.register_is_away = False
    world.run(2)
    assert world.members() == {"b", "c"}
    assert not any(world.nodes[name].cluster.election.is_cut_off(world.now) for name in "bc")


def test_an_isolated_node_closes_its_clients_after_the_cut_off_timeout(world):
    world.register_is_away = True
    world.cuts = {frozenset("ac"), frozenset("bc")}
    election = world.nodes["c"].cluster.election
    world.run(CUT_OFF_MIN_S - 1)
    assert not election.must_close_clients(world.now)
    world.run(2)
    assert election.must_close_clients(world.now)
    world.cuts = set()
    world.run(2)
    assert not election.must_close_clients(world.now)


def test_changes_commit_without_zookeeper_until_a_member_fails(world):
    world.register_is_away = True
    position = world.controller().change(b"k", b"v")
    world.run(20)
    assert world.controller().cluster.done_position() >= position
    world.nodes["c"].stop()
    position = world.controller().change(b"l", b"v")
    world.run(5)
    assert world.controller().cluster.done_position() < position
    world.register_is_away = False
    world.run(2)
    assert world.controller().cluster.done_position() >= position


@pytest.mark.parametrize("node", "ac")
def test_a_short_isolation_closes_no_clients_of_a_long_running_node(world, node):
    election = world.nodes[node].cluster.election
    for _ in range(2):
        world.run(CUT_OFF_MIN_S + 1)
        assert world.members() == {"a", "b", "c"}
        world.cuts = {frozenset((node, other)) for other in "abc" if other != node}
        for _ in range(12):
            world.run(0.5)
            assert not election.must_close_clients(world.now)
        assert node not in world.members()
        world.cuts = set()


def test_a_removed_node_closes_its_clients_after_the_cut_off_timeout(world):
    election = world.nodes["c"].cluster.election
    world.run(CUT_OFF_MIN_S + 1)
    world.cuts = {frozenset("ac"), frozenset("bc")}
    world.run(CUT_OFF_MIN_S - 1)
    assert not election.must_close_clients(world.now)
    world.run(2)
    assert election.must_close_clients(world.now)


def test_a_controller_without_zookeeper_keeps_its_clients_until_the_timeout(world):
    election = world.nodes["a"].cluster.election
    world.register_is_away = True
    world.run(CUT_OFF_MIN_S + 1)
    world.cuts = {frozenset("ac"), frozenset("bc")}
    world.run(5)
    assert not election.must_close_clients(world.now)
    world.run(CUT_OFF_MIN_S)
    assert election.must_close_clients(world.now)
