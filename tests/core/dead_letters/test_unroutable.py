"""An `at-least-once` queue holds a dead letter until a target queue accepts it."""

import pytest
from pamqp import commands

from amqbroker.exchanges.base import Table
from amqbroker.management import actions
from amqbroker.management.errors import ManagementError
from amqbroker.management.findings.kinds import COLUMNS, HELD_DEAD_LETTERS
from amqbroker.management.findings.report import Findings
from amqbroker.management.policies import set_policy
from amqbroker.queues.dead_letters.backlog import has_waiting_dead_letters
from amqbroker.queues.discard import DEAD_LETTER_COST
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics import reasons
from tests.support.budgets import SHARE
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.dead_letters import (
    AT_LEAST_ONCE,
    BODIES,
    FULL,
    ONE_AT_A_TIME,
    add_target,
    reject,
)


def removed(node: MemoryNode, name: str = "q") -> dict[str, int]:
    return node.queue(name).ledger.counts(reasons.REMOVALS)


def held(node: MemoryNode) -> int:
    return held_count(node.queue("q"))


def set_strategy_by_policy(node: MemoryNode) -> None:
    definition: Table = {"dead-letter-exchange": "dlx", "dead-letter-strategy": "at-least-once"}
    set_policy(node.broker, "/", "p", "^q$", definition)


@pytest.fixture
def waiting(ch: Channel) -> Channel:
    """A channel whose queue `q` holds three dead letters because their exchange is missing."""
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    return ch


def test_dead_letters_wait_for_the_exchange_and_the_binding(
    node: MemoryNode, waiting: Channel
) -> None:
    assert (held(node), removed(node)) == (3, {})
    waiting.declare_exchange("dlx", "fanout", durable=True)
    waiting.declare_queue("dead", durable=True)
    assert (held(node), removed(node)) == (3, {})
    waiting.bind("dead", "dlx")
    letters = [waiting.must_get("dead", no_ack=True) for _ in BODIES]
    assert [letter.body for letter in letters] == BODIES
    assert (held(node), removed(node)) == (0, {"dead_lettered": 3})


def test_at_most_once_queues_drop_and_count_unroutable_dead_letters(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", arguments={"x-dead-letter-exchange": "dlx"})
    reject(ch, BODIES)
    assert (held(node), removed(node)) == (0, {"no_dead_letter_target": 3})


def test_held_dead_letters_survive_the_deletion_of_their_full_target(
    node: MemoryNode, ch: Channel
) -> None:
    add_target(ch, arguments=FULL)
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    ch.delete_queue("dead")
    assert (held(node), removed(node)) == (3, {})
    add_target(ch)
    assert ch.get_bodies("dead") == BODIES


def test_unroutable_dead_letters_block_neither_deliveries_nor_routable_ones(
    node: MemoryNode, ch: Channel
) -> None:
    node.broker.context.dead_letters.blocked_max = 2
    ch.declare_exchange("dlx", "direct")
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    ch.declare_queue("dead")
    ch.bind("dead", "dlx", "routable")
    ch.bind("q", "amq.direct", "routable")
    reject(ch, BODIES)
    ch.publish(b"4", exchange="amq.direct", key="routable")
    ch.consume("q")
    ch.reject(ch.expect_delivery(b"4").tag, requeue=False)
    assert (ch.get_bodies("dead"), held(node)) == ([b"4"], 3)


def test_a_dead_letter_whose_only_route_is_a_cycle_waits_until_another_target_is_bound(
    node: MemoryNode, ch: Channel
) -> None:
    add_target(ch, "q", {**AT_LEAST_ONCE, "x-message-ttl": 1000})
    ch.fill("q", b"m")
    node.advance(5.0)
    assert (held(node), removed(node)) == (1, {})
    add_target(ch)
    assert (ch.get_bodies("dead"), held(node)) == ([b"m"], 0)


def test_held_dead_letters_are_dropped_when_at_least_once_is_turned_off(
    node: MemoryNode, ch: Channel
) -> None:
    set_strategy_by_policy(node)
    ch.declare_queue("q", durable=True)
    reject(ch, BODIES)
    assert held(node) == 3
    set_policy(node.broker, "/", "p", "^q$", {"dead-letter-exchange": "dlx"})
    node.run()
    assert (held(node), removed(node)) == (0, {"no_dead_letter_target": 3})


@pytest.mark.parametrize("has_full_target", [False, True])
def test_a_purge_leaves_held_dead_letters(
    node: MemoryNode, ch: Channel, has_full_target: bool
) -> None:
    if has_full_target:
        add_target(ch, "full", FULL)
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    assert (ch.purge("q"), held(node), removed(node)) == (0, 3, {})
    add_target(ch)
    if has_full_target:
        ch.delete_queue("full")
    node.advance(1.0)
    assert ch.get_bodies("dead") == BODIES


@pytest.mark.parametrize("has_full_target", [False, True])
def test_delete_ok_counts_held_dead_letters(
    node: MemoryNode, waiting: Channel, has_full_target: bool
) -> None:
    if has_full_target:
        add_target(waiting, "full", FULL)
    queue = node.queue("q")
    assert node.broker.dead_letters.count_to_delete(queue) == 3
    assert waiting.delete_queue("q") == 3
    assert queue.ledger.counts(reasons.REMOVALS) == {"queue_deleted": 3}


def test_an_if_empty_delete_fails_for_a_queue_with_held_dead_letters(
    node: MemoryNode, waiting: Channel
) -> None:
    with pytest.raises(ManagementError, match="is not empty"):
        actions.delete_queue(node.broker, "/", "q", if_empty=True, if_unused=False)
    waiting.send(commands.Queue.Delete(queue="q", if_empty=True))
    assert waiting.expect(commands.Channel.Close).reply_code == 406
    assert held(node) == 3


def test_a_queue_with_held_dead_letters_does_not_expire(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", durable=True, arguments={**AT_LEAST_ONCE, "x-expires": 2000})
    reject(ch, BODIES)
    node.advance(10.0)
    add_target(ch)
    assert ch.get_bodies("dead") == BODIES
    node.advance(4.0)
    assert "q" not in node.vhost().queues


def test_held_dead_letters_are_reported_as_a_health_finding(
    node: MemoryNode, waiting: Channel
) -> None:
    def counts() -> list[object]:
        findings = Findings(node.broker)
        findings.inspect(node.queue("q"))
        rows = [dict(zip(COLUMNS, row, strict=True)) for row in findings.rows()]
        return [
            row["count"] for row in rows if (row["kind"], row["name"]) == (HELD_DEAD_LETTERS, "q")
        ]

    assert counts() == [3]
    add_target(waiting, arguments=ONE_AT_A_TIME)
    assert counts() == [2]
    assert (waiting.get_bodies("dead"), counts()) == (BODIES, [])


@pytest.mark.parametrize("durable", [True, False])
def test_held_dead_letters_are_paged_out_and_later_routed_in_order(
    node: MemoryNode, ch: Channel, durable: bool
) -> None:
    bodies = [b"%1000d" % number for number in range(SHARE // DEAD_LETTER_COST + 50)]
    set_strategy_by_policy(node)
    ch.declare_queue("q", durable=durable)
    reject(ch, bodies)
    memory = node.broker.memory
    bytes_max, memory.bytes_max = memory.bytes_max, 0
    memory.head_eviction_min_bytes = 1
    node.queue("q").wake()
    node.advance(0.1)
    assert (memory.bytes, memory.evicted_unacked_count) == (0, len(bodies))
    memory.bytes_max = bytes_max
    add_target(ch)
    node.advance(0.1)
    assert ch.get_bodies("dead") == bodies


def test_held_dead_letters_survive_the_replacement_of_their_policy(
    node: MemoryNode, ch: Channel
) -> None:
    set_strategy_by_policy(node)
    ch.declare_queue("q", durable=True)
    reject(ch, BODIES)
    set_policy(node.broker, "/", "p", "^q$", {"max-length": 100})
    node.advance(1.0)
    assert has_waiting_dead_letters(node.queue("q"))
    node.restart(clean=True)
    ch = node.channel()
    assert (ch.get_bodies("q"), held(node)) == ([], 3)
    set_strategy_by_policy(node)
    add_target(ch)
    assert ch.get_bodies("dead") == BODIES


@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_held_dead_letters_count_towards_the_reject_publish_limit(
    node: MemoryNode, ch: Channel, limit: str
) -> None:
    arguments = {**AT_LEAST_ONCE, limit: 3, "x-overflow": "reject-publish"}
    ch.declare_queue("q", durable=True, arguments=arguments)
    reject(ch, BODIES)
    ch.confirm()
    ch.publish(b"4", key="q")
    ch.expect(commands.Basic.Nack)
    add_target(ch)
    ch.publish(b"5", key="q")
    ch.expect(commands.Basic.Ack)


def test_a_full_queue_can_dead_letter_to_itself(node: MemoryNode, ch: Channel) -> None:
    add_target(ch, "q", {**AT_LEAST_ONCE, **ONE_AT_A_TIME})
    reject(ch, [b"m"])
    assert ch.get_bodies("q") == [b"m"]
