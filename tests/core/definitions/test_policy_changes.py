"""Setting and clearing policies updates queue rules and alternate exchanges."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.core.definitions.policy_changes import clear_policy, set_policy
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.registry import make_exchange
from amqbroker.queues.limits.idle_timeout import IdleTimeout
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import NO_LIMIT
from amqbroker.queues.rules.policies import ALL, Policy
from tests.support.budgets import QUEUES_PER_TURN
from tests.support.factories import Restartable
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def _policy(name: str, pattern: str, priority: int = 0, **definition: object) -> Policy:
    settings: Table = {key.replace("_", "-"): value for key, value in definition.items()}
    return Policy(name, pattern, ALL, priority, settings)


def _queue(home: Restartable, name: str, arguments: Table | None = None) -> Queue:
    queue, _ = home.broker.create_queue(home.vhost, name, True, False, 0, arguments or {})
    return queue


def test_a_policy_applies_to_existing_and_new_queues() -> None:
    home = Restartable()
    before = _queue(home, "a-1")
    other = _queue(home, "b-1")
    set_policy(home.broker, home.vhost, _policy("p", "^a", max_length=3), False)
    after = _queue(home, "a-2")
    assert before.rules.max_length == after.rules.max_length == 3
    assert other.rules.max_length == NO_LIMIT
    assert other.rules.policy is None
    clear_policy(home.broker, home.vhost, "p", False)
    assert before.rules.max_length == after.rules.max_length == NO_LIMIT


def test_the_next_matching_policy_applies_when_the_first_is_changed() -> None:
    home = Restartable()
    queue = _queue(home, "q")
    set_policy(home.broker, home.vhost, _policy("low", "q", 1, max_length=1), False)
    set_policy(home.broker, home.vhost, _policy("high", "q", 2, max_length=2), False)
    assert queue.rules.max_length == 2
    set_policy(home.broker, home.vhost, _policy("high", "q", 0, max_length=2), False)
    assert queue.rules.max_length == 1
    set_policy(home.broker, home.vhost, _policy("low", "other", 1, max_length=1), False)
    assert queue.rules.max_length == 2


def test_policy_changes_reach_many_queues_in_order_over_several_turns(node: MemoryNode) -> None:
    """A queue that is deleted meanwhile is skipped."""
    broker, vhost = node.broker, node.vhost()
    for number in range(3 * QUEUES_PER_TURN):
        broker.create_queue(vhost, f"q{number}", False, False, 0, {})
    queues = list(vhost.queues.values())
    set_policy(broker, vhost, _policy("low", "q", 1, max_length=1), False)
    set_policy(broker, vhost, _policy("high", "q", 2, max_length=2), False)
    set_policy(broker, vhost, _policy("high", "q", 2, max_length=3), False)
    clear_policy(broker, vhost, "low", False)
    assert (queues[0].rules.max_length, queues[-1].rules.max_length) == (1, NO_LIMIT)
    broker.delete_queue(vhost, queues[-1])
    node.run()
    assert {queue.rules.max_length for queue in queues[:-1]} == {3}
    assert queues[-1].rules.max_length == NO_LIMIT
    clear_policy(broker, vhost, "high", False)
    node.run()
    assert {queue.rules.max_length for queue in queues} == {NO_LIMIT}


def test_a_policy_and_an_operator_policy_of_one_name_are_independent() -> None:
    home = Restartable()
    queue = _queue(home, "q")
    set_policy(home.broker, home.vhost, _policy("p", "q", 9, max_length=9), False)
    set_policy(home.broker, home.vhost, _policy("p", "q", 1, max_length=5), True)
    assert queue.rules.max_length == 5
    assert queue.rules.policy is not queue.rules.operator_policy
    clear_policy(home.broker, home.vhost, "p", False)
    assert queue.rules.max_length == 5
    clear_policy(home.broker, home.vhost, "p", True)
    assert queue.rules.max_length == NO_LIMIT


def test_policies_are_restored_and_applied_after_a_restart() -> None:
    home = Restartable()
    _queue(home, "q")
    set_policy(home.broker, home.vhost, _policy("p", "q", 4, max_length=3), False)
    set_policy(home.broker, home.vhost, _policy("o", "q", 0, max_length=2, expires=9000), True)
    set_policy(home.broker, home.vhost, _policy("gone", "q", 5, max_length=1), False)
    clear_policy(home.broker, home.vhost, "gone", False)
    set_policy(
        home.broker, home.vhost, _policy("ae", "amq.fanout", 9, alternate_exchange="x"), False
    )
    home.restart()
    queue = home.vhost.queues["q"]
    assert (queue.rules.max_length, queue.rules.expires_ms) == (2, 9000)
    assert queue.find(IdleTimeout) is not None
    policy = home.vhost.policies.by_name["p"]
    assert (policy.pattern, policy.apply_to, policy.priority) == ("q", ALL, 4)
    assert sorted(home.vhost.policies.by_name) == ["ae", "p"]
    assert home.vhost.exchanges["amq.fanout"].alternate == "x"


def test_an_expires_policy_applies_to_an_existing_queue(node: MemoryNode, ch: Channel) -> None:
    """The timer starts when the policy is set. An update with the same value does not reset it."""
    broker, vhost = node.broker, node.vhost()
    ch.declare_queue("q")
    node.advance(60.0)
    set_policy(broker, vhost, _policy("p", "q", expires=10_000), False)
    node.advance(6.0)
    set_policy(broker, vhost, _policy("p", "q", expires=10_000, max_length=1), False)
    node.advance(3.0)
    assert ch.queue_exists("q")
    node.advance(10.5)
    assert not ch.queue_exists("q")


def test_clearing_an_expires_policy_cancels_the_queue_expiry(node: MemoryNode, ch: Channel) -> None:
    broker, vhost = node.broker, node.vhost()
    ch.declare_queue("q")
    set_policy(broker, vhost, _policy("p", "q", expires=10_000), False)
    clear_policy(broker, vhost, "p", False)
    node.advance(60.0)
    assert ch.queue_exists("q")


def test_a_shorter_expires_policy_takes_effect_immediately(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments={"x-expires": 50_000})
    set_policy(node.broker, node.vhost(), _policy("p", "q", expires=5_000), False)
    node.advance(6.0)
    assert not ch.queue_exists("q")


def test_an_alternate_exchange_policy_invalidates_cached_routes(
    node: MemoryNode, ch: Channel
) -> None:
    broker, vhost = node.broker, node.vhost()
    ch.declare_exchange("e")
    ch.declare_exchange("lost", "fanout")
    ch.declare_queue("q")
    ch.bind("q", "lost")
    ch.publish(b"0", exchange="e", key="k")
    set_policy(broker, vhost, _policy("p", "^e$", alternate_exchange="lost"), False)
    ch.publish(b"1", exchange="e", key="k")
    ch.declare_exchange("e2")
    set_policy(broker, vhost, _policy("p", "^e", alternate_exchange="lost"), False)
    ch.publish(b"2", exchange="e2", key="k")
    clear_policy(broker, vhost, "p", False)
    ch.publish(b"3", exchange="e", key="k")
    assert ch.get_bodies("q") == [b"1", b"2"]


def test_an_alternate_exchange_argument_overrides_the_policy() -> None:
    home = Restartable()
    set_policy(home.broker, home.vhost, _policy("p", "", alternate_exchange="b"), False)
    for name, arguments in (("argued", {"alternate-exchange": "a"}), ("plain", {})):
        table: Table = dict(arguments)
        home.vhost.add_exchange(make_exchange(name, "direct", False, False, False, table))
    assert home.vhost.exchanges["argued"].alternate == "a"
    assert home.vhost.exchanges["plain"].alternate == "b"


SETS = st.tuples(
    st.sampled_from(["p1", "p2", "p3"]),
    st.sampled_from(["a", "b", "", "x"]),
    st.integers(-1, 1),
    st.booleans(),
)
CHANGES = st.lists(
    st.one_of(SETS, st.sampled_from(["p1", "p2", "p3"]), st.sampled_from([True, False]))
)


@given(CHANGES)
def test_incremental_policy_updates_match_a_full_recomputation(
    changes: list[tuple[str, str, int, bool] | str | bool],
) -> None:
    home = Restartable()
    queues = [_queue(home, name) for name in ("a", "b", "ab", "c")]
    operator = False
    for change in changes:
        if isinstance(change, bool):
            operator = change
        elif isinstance(change, tuple):
            name, pattern, priority, operator = change
            policy = _policy(name, pattern, priority, max_length=1)
            set_policy(home.broker, home.vhost, policy, operator)
        else:
            policies = home.vhost.operator_policies if operator else home.vhost.policies
            if change in policies.by_name:
                clear_policy(home.broker, home.vhost, change, operator)
        for queue in queues:
            fresh = home.vhost.rules_for(queue)
            assert queue.rules.policy is fresh.policy
            assert queue.rules.operator_policy is fresh.operator_policy
