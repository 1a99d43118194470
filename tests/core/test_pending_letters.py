"""A dead letter or a delayed message for many queues is enqueued over several turns."""

from unittest.mock import patch

import pytest
from pamqp.commands import Basic, Exchange

from amqbroker.core.dead_letter_routes import FEW_TARGETS_MAX
from amqbroker.management import actions
from amqbroker.queues.dead_letters import DeathHistory
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import count_in
from tests.support.interpreted import needs_interpreted
from tests.support.messages import PERSISTENT

TARGETS = ["a", "b", "c", "d"]
FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


def declare_targets(node, ch, exchange, first_arguments=None):
    node.broker.turn.fan_out_max = 1
    for name in TARGETS:
        ch.declare_queue(name, durable=True, arguments=first_arguments if name == "a" else None)
        ch.bind(name, exchange, "")


def begin_dead_lettering(node, ch, first_arguments=None):
    """Reject two messages, and run the turn that offers the first one to the first target."""
    declare_targets(node, ch, "amq.fanout", first_arguments)
    ch.declare_queue("q", durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
    for body in (b"1", b"2"):
        ch.publish(body, key="q", properties=PERSISTENT)
        ch.get("q")
    node.paused = True
    ch.send(Basic.Nack(0, True, False))
    node.hand_over()
    node.node.end_turn(node.now)
    assert counts(node) == [0 if first_arguments else 1, 0, 0, 0]


def counts(node):
    return [node.queue(name).ready_count() for name in TARGETS]


def finish(node):
    node.paused = False
    node.run()


def bodies(node, names=TARGETS):
    ch = node.channel()
    return [ch.get_bodies(name) for name in names]


def test_each_turn_serves_some_targets_and_later_dead_letters_wait(node, ch):
    begin_dead_lettering(node, ch)
    for served in (2, 3, 4):
        assert count_in(node.queue("q"), DEAD_LETTERING) == 2
        node.node.end_turn(node.now)
        assert counts(node) == [1] * served + [0] * (4 - served)
    finish(node)
    assert bodies(node) == [[b"1", b"2"]] * 4
    assert count_in(node.queue("q"), DEAD_LETTERING) == 0


@pytest.mark.parametrize("is_clean", [False, True])
def test_a_restart_between_two_targets_loses_nothing(node, ch, is_clean):
    begin_dead_lettering(node, ch)
    if is_clean:
        node.node.stop(node.now)
        finish(node)
    node.restart(clean=False)
    finish(node)
    kept, *received = bodies(node, ["q", *TARGETS])
    assert [{*kept, *each} for each in received] == [{b"1", b"2"}] * 4
    if is_clean:
        assert [each[:1] for each in received] == [[b"1"]] * 4


@pytest.mark.parametrize("deleted", ["q", "c", "d"])
def test_a_deletion_between_two_targets_does_not_affect_the_others(node, ch, deleted):
    begin_dead_lettering(node, ch)
    actions.delete_queue(node.broker, "/", deleted)
    finish(node)
    others = [name for name in TARGETS if name != deleted]
    assert bodies(node, others) == [[b"1", b"2"]] * len(others)


def test_a_purge_of_the_source_drops_only_the_blocked_copy(node, ch):
    begin_dead_lettering(node, ch, FULL)
    actions.purge_queue(node.broker, "/", "q")
    finish(node)
    assert bodies(node) == [[], *[[b"1", b"2"]] * 3]
    assert count_in(node.queue("q"), DEAD_LETTERING) == 1
    actions.delete_queue(node.broker, "/", "a")
    node.run()
    assert count_in(node.queue("q"), DEAD_LETTERING) == 0


def test_a_delayed_message_expires_in_every_target(node, ch):
    arguments = {"x-delayed-type": "fanout"}
    declare = Exchange.Declare(0, "later", "x-delayed-message", arguments=arguments)
    ch.call(declare, Exchange.DeclareOk)
    declare_targets(node, ch, "later")
    properties = Basic.Properties(headers={"x-delay": 1000}, expiration="5000")
    ch.publish(exchange="later", properties=properties)
    node.advance(2)
    assert counts(node) == [1] * 4
    node.advance(10)
    assert counts(node) == [0] * 4


def expire_into_many_queues(node, ch):
    """Expire a message in a queue that is among the many targets of its dead-letter exchange."""
    names = [f"q{number}" for number in range(2 * FEW_TARGETS_MAX)]
    for name in names:
        ch.declare_queue(name)
        ch.bind(name, "amq.fanout", "")
    arguments = {"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"}
    ch.declare_queue("source", arguments=arguments)
    ch.bind("source", "amq.fanout", "")
    ch.publish(b"m", key="source")
    return bodies(node, ["source", *names])


def test_only_the_cyclic_one_of_many_targets_gets_no_copy(node, ch):
    kept, *received = expire_into_many_queues(node, ch)
    assert (kept, received) == ([], [[b"m"]] * 2 * FEW_TARGETS_MAX)
    assert sum("would form a cycle" in line for line in node.log_lines) == 1


@needs_interpreted
def test_the_death_history_is_not_searched_for_each_of_many_targets(node, ch):
    search = patch.object(
        DeathHistory, "is_cycle", autospec=True, side_effect=DeathHistory.is_cycle
    )
    with search as searches:
        expire_into_many_queues(node, ch)
    assert searches.call_count == 1
