"""The definition log of one node, with changes in any order and across restarts."""

import pytest

from amqbroker.cluster.definitions.commit import ControllerState, MemberProgress
from amqbroker.cluster.definitions.log import (
    NONE,
    RECENT_ENTRIES_MAX,
    Change,
    DefinitionLog,
    Definitions,
    LogEntry,
    Version,
    pack_changes,
    read_changes,
)
from amqbroker.cluster.membership.in_sync import InSyncSet
from amqbroker.cluster.membership.register import TAKEOVER_EPOCH_SKIP


class Values(Definitions):
    """Definitions and local records, stored in dictionaries."""

    def __init__(self):
        self.values, self.records, self.doubted = {}, {}, {}
        self.position = 0

    def apply(self, changes):
        for change in changes:
            if not self.is_committed:
                self.doubted[change.key] = change.value
            elif change.value is None:
                self.values.pop(change.key, None)
            else:
                self.values[change.key] = change.value

    def replace(self, changes):
        self.values = {change.key: change.value for change in changes}

    def snapshot(self):
        return [Change(key, value, False) for key, value in self.values.items()]

    def write_local_record(self, name, value, can_wait=False):
        self.position += 1
        if value is None:
            self.records.pop(name, None)
        else:
            self.records[name] = value
        return self.position


def changes(**values):
    return [
        Change(key.encode(), None if value is None else value.encode(), False)
        for key, value in values.items()
    ]


def pending(version, is_whole=False, **values):
    return LogEntry(version, pack_changes(changes(**values)), is_whole)


@pytest.fixture
def values():
    return Values()


@pytest.fixture
def member(values):
    """The definition log of a member that has committed a snapshot from the first controller."""
    definition_log = DefinitionLog(values, NONE, [])
    assert definition_log.append(NONE, pending(Version(1, 1), is_whole=True, a="1")) > 0
    assert not definition_log.is_complete()
    assert definition_log.commit(Version(1, 1))
    assert definition_log.is_complete()
    return definition_log


def test_changes_survive_a_pack_and_read_round_trip():
    made = [Change(b"a", b"1", True), Change(b"b", None, False), Change(b"c", b"", False)]
    found = read_changes(pack_changes(made))
    assert [(each.key, each.value, each.is_transient) for each in found] == [
        (b"a", b"1", True),
        (b"b", None, False),
        (b"c", b"", False),
    ]


def test_a_member_appends_only_the_direct_successor_of_its_newest_version(member, values):
    assert member.append(Version(1, 2), pending(Version(1, 3), c="3")) == -1
    assert str(member.known_version()) == "1.1"
    assert member.append(Version(1, 1), pending(Version(1, 2), b="2")) > 0
    assert str(member.known_version()) == "1.2"
    assert values.values == {b"a": b"1"}
    assert not member.commit(Version(1, 1))
    assert member.commit(Version(1, 2))
    assert values.values == {b"a": b"1", b"b": b"2"}
    assert str(member.applied_up_to()) == "1.2"


def test_a_restarted_node_recovers_pending_entries_and_needs_a_snapshot(member, values):
    # Use more than nine entries, so that their record names do not sort by version.
    for number in range(2, 13):
        member.append(Version(1, number - 1), pending(Version(1, number), b=str(number)))
    again = DefinitionLog.recover(values, dict(values.records))
    assert str(again.newest_version) == "1.12"
    assert str(again.applied_version) == "1.1"
    assert again.known_version().is_same(NONE)
    assert again.append(Version(1, 12), pending(Version(1, 13), b="no")) == -1
    again.begin_epoch(2)
    assert values.doubted == {b"b": b"12"}
    assert str(again.newest_version) == "2.13"
    assert not [name for name in values.records if name.startswith("cluster.pending")]


def test_a_snapshot_replaces_all_pending_entries(member, values):
    member.append(Version(1, 1), pending(Version(1, 2), b="2"))
    member.append(NONE, pending(Version(2, 3), is_whole=True, c="3"))
    assert [str(each.version) for each in member.pending_entries] == ["2.3"]
    member.commit(Version(2, 3))
    assert values.values == {b"c": b"3"}
    assert len(values.records) == 1


def controller(values, epoch=1):
    definition_log = DefinitionLog(values, NONE, [])
    definition_log.begin_epoch(epoch)
    return definition_log


def change(definition_log, values, **named):
    """Apply and log a change, as the controller does."""
    values.apply(changes(**named))
    return definition_log.log_applied_changes(changes(**named))


def test_a_lagging_member_is_sent_the_missing_entries_and_an_unknown_member_a_snapshot(values):
    definition_log = controller(values)
    for number in range(3):
        change(definition_log, values, a=str(number))
    assert definition_log.entries_since(definition_log.newest_version) == []
    lacking = definition_log.entries_since(Version(1, 2))
    assert [(str(before), str(each.version)) for before, each in lacking] == [
        ("1.2", "1.3"),
        ("1.3", "1.4"),
    ]
    for version in (NONE, Version(3, 2)):
        ((before, whole),) = definition_log.entries_since(version)
        assert (before.is_same(NONE), whole.is_snapshot, str(whole.version)) == (True, True, "1.4")
        assert [each.value for each in read_changes(whole.changes)] == [b"2"]


def test_a_new_controller_sends_a_snapshot_only_to_lagging_members(values):
    definition_log = controller(values)
    change(definition_log, values, a="1")
    assert str(definition_log.applied_version) == "1.2"
    definition_log.begin_epoch(2)
    assert [str(each.version) for _, each in definition_log.entries_since(Version(1, 2))] == ["2.3"]
    ((_, whole),) = definition_log.entries_since(Version(1, 1))
    assert whole.is_snapshot


def test_the_log_keeps_a_bounded_number_of_recent_entries(values):
    definition_log = controller(values)
    for number in range(RECENT_ENTRIES_MAX + 1):
        change(definition_log, values, a=str(number))
    assert len(definition_log.recent_entries) == RECENT_ENTRIES_MAX
    assert definition_log.entries_since(Version(1, 1))[0][1].is_snapshot
    assert len(definition_log.entries_since(Version(1, 2))) == RECENT_ENTRIES_MAX


def test_a_proposal_appears_in_snapshots_but_applies_only_on_commit(values):
    definition_log = controller(values)
    change(definition_log, values, a="1", b="1")
    definition_log.propose(changes(a="2", gone="2"))
    assert values.values[b"a"] == b"1"
    ((_, whole),) = definition_log.entries_since(NONE)
    assert {each.key: each.value for each in read_changes(whole.changes)} == {
        b"a": b"2",
        b"b": b"1",
    }
    assert str(definition_log.applied_up_to()) == "1.2"
    assert definition_log.commit(Version(1, 3))
    assert values.values[b"a"] == b"2"
    assert str(definition_log.applied_up_to()) == "1.3"


def test_a_proposal_for_a_definition_deleted_meanwhile_is_ignored(values):
    definition_log = controller(values)
    change(definition_log, values, a="1", b="1")
    definition_log.propose(changes(a="2", b="2"))
    change(definition_log, values, a=None)
    change(definition_log, values, a="new")
    again = DefinitionLog.recover(values, dict(values.records))
    for each in (definition_log, again):
        each.commit(Version(1, 3))
        assert values.values == {b"a": b"new", b"b": b"2"}


@pytest.mark.parametrize("epochs", [1, TAKEOVER_EPOCH_SKIP - 1, TAKEOVER_EPOCH_SKIP])
def test_a_forced_takeover_is_recognized_by_its_skipped_epochs(values, epochs):
    definition_log = controller(values, 7)
    definition_log.begin_epoch(7 + epochs)
    assert definition_log.was_takeover_forced == (epochs == TAKEOVER_EPOCH_SKIP)


def test_a_diverged_log_is_not_mistaken_for_an_empty_one(values):
    definition_log = controller(values)
    definition_log.mark_diverged()
    assert not definition_log.newest_version.is_same(NONE)
    assert definition_log.known_version().is_same(NONE)
    assert not DefinitionLog.recover(values, dict(values.records)).newest_version.is_same(NONE)


# The in-sync set and the commit point.


def test_a_node_proposed_for_the_in_sync_set_counts_as_in_sync_until_the_sets_next_version():
    in_sync = InSyncSet(3, frozenset("ab"))
    in_sync.propose(frozenset("ac"))
    assert in_sync.all_nodes() == frozenset("abc")
    assert not in_sync.update(3, frozenset("a"))
    assert in_sync.all_nodes() == frozenset("abc")
    assert in_sync.update(4, frozenset("a"))
    assert in_sync.all_nodes() == frozenset("a")


def test_a_change_is_committed_once_all_in_sync_members_have_stored_it():
    controller = ControllerState(2)
    controller.members = {
        "a": MemberProgress(Version(2, 5), NONE),
        "b": MemberProgress(Version(2, 4), NONE),
    }
    assert str(controller.newest_committable_version("ab")) == "2.4"
    assert str(controller.newest_committable_version("a")) == "2.5"
    assert controller.newest_committable_version("abc").is_same(NONE)
    controller.members["b"].stored_version = Version(1, 9)
    assert controller.newest_committable_version("ab").is_same(NONE)
    controller.committed_version = Version(2, 6)
    assert str(controller.newest_committable_version("a")) == "2.6"


def test_a_change_completes_once_all_in_sync_members_have_applied_it():
    controller = ControllerState(2)
    controller.members = {
        "a": MemberProgress(NONE, Version(2, 5)),
        "b": MemberProgress(NONE, Version(2, 4)),
    }
    controller.unapplied_changes.extend(
        [(Version(2, 4), 10), (Version(2, 5), 11), (Version(2, 6), 12)]
    )
    controller.drop_applied("ab")
    assert controller.applied_up_to() == 10
    controller.drop_applied("abc")
    assert controller.applied_up_to() == 10
    controller.drop_applied("a")
    assert controller.applied_up_to() == 11
    controller.members["a"].applied_version = Version(3, 1)
    controller.drop_applied("a")
    assert controller.applied_up_to() == 11
    controller.members["a"].applied_version = Version(2, 6)
    controller.drop_applied("a")
    assert controller.applied_up_to() == -1
