"""Policy matching, and the merging of a policy with an operator policy."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.exchanges.base import Table
from amqbroker.queues.rules.policies import (
    ALL,
    CLASSIC_QUEUES,
    EXCHANGES,
    QUEUES,
    QUORUM_QUEUES,
    STREAMS,
    Policies,
    Policy,
    effective_definition,
)
from amqbroker.queues.types import CLASSIC_TYPE, QUORUM_TYPE


def make(
    name: str = "p",
    pattern: str = "",
    apply_to: str = ALL,
    priority: int = 0,
    definition: Table | None = None,
) -> Policy:
    """Return a policy that by default matches everything."""
    return Policy(name, pattern, apply_to, priority, definition or {"max-length": 1})


@pytest.mark.parametrize(
    ("apply_to", "classic", "quorum", "exchange"),
    [
        (ALL, True, True, True),
        (QUEUES, True, True, False),
        (CLASSIC_QUEUES, True, False, False),
        (QUORUM_QUEUES, False, True, False),
        (STREAMS, False, False, False),
        (EXCHANGES, False, False, True),
    ],
)
def test_apply_to_selects_the_queue_types_and_exchanges_that_match(
    apply_to: str, classic: bool, quorum: bool, exchange: bool
) -> None:
    policy = make(apply_to=apply_to)
    assert policy.matches_queue("q", CLASSIC_TYPE) is classic
    assert policy.matches_queue("q", QUORUM_TYPE) is quorum
    assert policy.matches_exchange("q") is exchange


def test_an_unanchored_pattern_matches_anywhere_in_the_name() -> None:
    assert make(pattern="b").matches_queue("abc", CLASSIC_TYPE)
    assert not make(pattern="^b").matches_queue("abc", CLASSIC_TYPE)


@pytest.mark.parametrize("pattern", ["(", "*", "a{99999999999}"])
def test_a_bad_pattern_is_an_error_with_a_reason(pattern: str) -> None:
    with pytest.raises(ValueError, match=r'^\{".+",\d+\}$'):
        make(pattern=pattern)


@pytest.mark.parametrize(
    ("setting", "classic", "quorum"),
    [
        ("max-length", True, True),
        ("delivery-limit", True, True),
        ("queue-mode", True, False),
        ("queue-version", True, True),
        ("ha-mode", True, False),
        ("max-in-memory-length", False, True),
        ("max-age", False, False),
    ],
)
def test_a_policy_does_not_match_a_queue_type_that_lacks_one_of_its_keys(
    setting: str, classic: bool, quorum: bool
) -> None:
    policy = make(definition={"max-length": 1, setting: 1})
    assert policy.matches_queue("q", CLASSIC_TYPE) is classic
    assert policy.matches_queue("q", QUORUM_TYPE) is quorum
    assert policy.matches_exchange("q")


def test_policies_are_ranked_by_priority_and_then_by_name() -> None:
    policies = Policies()
    for name, priority in (("c", 1), ("b", 5), ("a", 5), ("d", -1)):
        policies.put(make(name, priority=priority))
    assert [policy.name for policy in policies.ranked()] == ["a", "b", "c", "d"]
    holds = policies.for_queue("q", CLASSIC_TYPE)
    assert holds is not None
    assert holds.name == "a"


def test_a_policy_replaces_the_one_with_the_same_name() -> None:
    policies = Policies()
    first, second = make(priority=1), make(priority=2)
    assert policies.put(first) is None
    assert policies.put(second) is first
    assert policies.ranked() == [second]
    assert policies.remove("p") is second
    assert policies.remove("p") is None
    assert policies.for_exchange("e") is None


def test_sets_alternate_exchange_is_true_if_any_policy_sets_one() -> None:
    policies = Policies()
    policies.put(make())
    assert not policies.sets_alternate_exchange()
    policies.put(make("other", definition={"alternate-exchange": "e"}))
    assert policies.sets_alternate_exchange()


def test_an_operator_policy_can_lower_limits_but_not_raise_them() -> None:
    user = make(definition={"max-length": 5, "expires": 10, "overflow": "drop-head"})
    operator = make(definition={"max-length": 9, "expires": 3, "message-ttl": 7})
    assert effective_definition(user, operator) == {
        "max-length": 5,
        "expires": 3,
        "overflow": "drop-head",
        "message-ttl": 7,
    }
    assert effective_definition(user, None) is user.definition
    assert effective_definition(None, operator) is operator.definition
    assert effective_definition(None, None) == {}


@pytest.mark.parametrize(("given", "set_by_operator"), [(-1, 3), (3, -1)])
def test_a_finite_delivery_limit_overrides_an_unlimited_one(
    given: int, set_by_operator: int
) -> None:
    user = make(definition={"delivery-limit": given})
    operator = make(definition={"delivery-limit": set_by_operator})
    assert effective_definition(user, operator) == {"delivery-limit": 3}


@pytest.mark.parametrize(
    ("given", "set_by_operator", "expected"),
    [
        ({"min-in-sync": 1}, {"min-in-sync": 2}, {"min-in-sync": 2}),
        ({"min-in-sync": 3}, {"min-in-sync": 2}, {"min-in-sync": 3}),
        ({"replication": "async"}, {"replication": "sync"}, {"replication": "sync"}),
        ({"replication": "sync"}, {"replication": "async"}, {"replication": "sync"}),
        ({"replication": "async"}, {"replication": "async"}, {"replication": "async"}),
    ],
)
def test_merging_policies_picks_the_safer_replication_setting(
    given: Table, set_by_operator: Table, expected: Table
) -> None:
    user, operator = make(definition=given), make(definition=set_by_operator)
    assert effective_definition(user, operator) == expected


def test_an_operator_policy_overrides_settings_that_are_not_limits() -> None:
    user, operator = make(definition={"ha-mode": "all"}), make(definition={"ha-mode": "nodes"})
    assert effective_definition(user, operator) == {"ha-mode": "nodes"}


NAMES = st.sampled_from("abcd")


@given(st.lists(st.tuples(NAMES, st.integers(-2, 2), st.sampled_from(["a", "b", ""]))), NAMES)
def test_the_highest_ranked_matching_policy_applies(
    puts: list[tuple[str, int, str]], queue: str
) -> None:
    policies = Policies()
    naive: dict[str, Policy] = {}
    for name, priority, pattern in puts:
        naive[name] = make(name, pattern, priority=priority)
        policies.put(naive[name])
    matching = [policy for policy in naive.values() if policy.pattern in queue]
    expected = min(matching, key=lambda each: (-each.priority, each.name), default=None)
    assert policies.for_queue(queue, CLASSIC_TYPE) is expected
