"""Encoding and decoding of the register, including errors for invalid values."""

import json
import re

import pytest

from amqbroker.cluster.membership.register import (
    HISTORY_KEPT,
    Member,
    Register,
    RegisterError,
    decode,
)

MEMBERS = {"i1": Member("i1", "one", "host:1", 1), "i2": Member("i2", "two", "host:2", 2)}


def test_a_register_survives_an_encode_and_decode_round_trip():
    found = decode(Register(7, "c", 3, "i2", 9, MEMBERS, 3).encode(), 7)
    assert (found.version, found.cluster_id, found.epoch) == (7, "c", 3)
    assert (found.controller, found.incarnation, found.next_member_number) == ("i2", 9, 3)
    assert [(each.id, each.name, each.address) for each in found.members.values()] == [
        ("i1", "one", "host:1"),
        ("i2", "two", "host:2"),
    ]


def test_a_controller_change_increments_the_epoch():
    before = Register(7, "c", 3, "i2", 9, MEMBERS, 3)
    after = before.next({"i1": MEMBERS["i1"]}, "i1", 4)
    assert (after.version, after.epoch, after.controller, after.incarnation) == (8, 4, "i1", 4)
    assert before.next(MEMBERS).epoch == 3


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "cannot be read"),
        (b"\xff\xfe", "cannot be read"),
        (b"[]", "cannot be read"),
        (b'{"format": 2}', "format 2"),
        (b'{"format": 1, "members": {}}', "cannot be read"),
        (Register(1, "c", 1, "gone", 1, MEMBERS, 3).encode(), "not a member"),
    ],
)
def test_a_malformed_register_raises_a_register_error(data, why):
    with pytest.raises(RegisterError, match=why):
        decode(data, 1)


def test_a_former_member_is_listed_as_absent_until_it_is_forgotten():
    alone = {"i2": MEMBERS["i2"]}
    after = Register(7, "c", 3, "i2", 9, MEMBERS, 3).next(alone)
    found = decode(after.encode(), 8)
    assert [each.name for each in found.known_nodes()] == ["one", "two"]
    assert list(found.absent_members) == ["i1"]
    assert found.next(MEMBERS).absent_members == {}
    assert found.next(alone, forgotten=["i1"]).absent_members == {}


def test_a_lost_members_number_stays_zero_when_the_register_is_encoded_and_decoded():
    lost = {"i3": Member("i3", "three", "host:3", 0)}
    found = decode(Register(7, "c", 3, "i2", 9, MEMBERS, 3, 7, lost).encode(), 7)
    assert found.absent_members["i3"].number == 0


@pytest.mark.parametrize(
    ("field", "value"),
    [("epoch", -1), ("epoch", True), ("epoch", "3"), ("cluster", ""), ("cluster", 3)],
)
def test_an_invalid_register_field_is_reported_with_its_value(field, value):
    made = json.loads(Register(7, "c", 3, "i2", 9, MEMBERS, 3).encode())
    made[field] = value
    with pytest.raises(RegisterError, match=re.escape(repr(value))):
        decode(json.dumps(made).encode(), 7)


def written(register, *incarnations):
    """Return the register after one write by each of these controllers, as read from ZooKeeper."""
    for each in incarnations:
        election = () if each == register.incarnation else ("i1", each)
        register = decode(register.next(MEMBERS, *election).encode(), register.version + 1)
    return register


@pytest.mark.parametrize("lost", [(1,), (1, 1, 1), (2,), (1, 2, 2)])
@pytest.mark.parametrize("later", [(3,), (3, 3), (3, 4, 4, 5, 5)])
def test_registers_conflict_only_if_they_continue_the_same_one_differently(lost, later):
    common = written(Register(1, "c", 1, "i1", 1, MEMBERS, 3), 1)
    one, other = written(common, *lost), written(common, *later)
    for first, second, expected in ((one, other, True), (common, one, False), (one, one, False)):
        assert (first.conflicts_with(second), second.conflicts_with(first)) == (expected, expected)


def test_a_renewal_does_not_conflict_with_the_writes_that_its_node_missed():
    common = Register(1, "c", 1, "i1", 1, MEMBERS, 3)
    renewed = common.next(MEMBERS, "i2", 2)
    renewed.force_recovery((1, 1))
    assert not written(renewed, 2, 2).conflicts_with(written(common, 1, 3, 3))


def test_a_short_or_dropped_history_is_no_conflict():
    first = Register(1, "c", 1, "i1", 1, MEMBERS, 3)
    last = written(first, *range(2, 100))
    assert len(last.history) == HISTORY_KEPT
    assert not last.conflicts_with(first)
    value = json.loads(last.encode())
    del value["history"]
    assert not written(decode(json.dumps(value).encode(), 1), 100).conflicts_with(last)
