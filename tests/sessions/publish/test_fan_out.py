"""A message for thousands of queues is enqueued over several turns."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.exchanges.base import QUEUE, Binding, Destination
from amqbroker.management import actions
from amqbroker.management.errors import ManagementError
from amqbroker.management.session import Session
from amqbroker.queues.context import FAN_OUT_MAX
from tests.support.messages import PERSISTENT
from tests.support.node import items

COUNT = 2 * FAN_OUT_MAX + 1
LAST = f"q{COUNT - 1}"


def bind_queues(node, first_arguments=None):
    vhost = node.vhost()
    for number in range(COUNT):
        name, arguments = f"q{number}", {} if number else first_arguments or {}
        node.broker.create_queue(vhost, name, name in ("q0", LAST), False, 0, arguments)
        vhost.bind(vhost.exchange("amq.fanout"), Binding(Destination(QUEUE, name), "", {}))
    node.run()


def begin_publish(node, ch, properties=PERSISTENT):
    node.paused = True
    ch.publish(b"first", exchange="amq.fanout", properties=properties)
    node.hand_over()
    assert message_count(node) == FAN_OUT_MAX


def finish(node):
    node.paused = False
    node.run()


def message_count(node):
    return sum(queue.ready_count() for queue in node.vhost().queues.values())


def test_later_commands_and_the_confirm_wait_for_the_last_queue(node, ch):
    bind_queues(node)
    ch.confirm()
    node.disk_is_slow = node.paused = True
    ch.publish(b"first", exchange="amq.fanout", properties=PERSISTENT)
    ch.publish(b"second", key=LAST, properties=PERSISTENT)
    node.hand_over()
    node.node.end_turn(node.now)
    assert message_count(node) == 2 * FAN_OUT_MAX
    finish(node)
    assert (message_count(node), items(ch)) == (COUNT + 1, [])
    node.disk_is_slow = False
    ch.expect_confirms(2)
    node.restart(clean=False)
    ch = node.channel()
    assert (ch.get_bodies("q0"), ch.get_bodies(LAST)) == ([b"first"], [b"first", b"second"])


def test_a_refusal_by_the_first_queue_is_a_nack(node, ch):
    bind_queues(node, {"x-max-length": 0, "x-overflow": "reject-publish"})
    ch.confirm()
    ch.publish(exchange="amq.fanout", properties=PERSISTENT)
    assert ch.expect(Basic.Nack).delivery_tag == 1
    assert message_count(node) == COUNT - 1


@pytest.mark.parametrize("event", ["disconnect", "forced close", "alarm"])
def test_a_message_reaches_all_queues_once_it_has_reached_one(node, ch, event):
    bind_queues(node)
    ch.confirm()
    begin_publish(node, ch)
    if event == "disconnect":
        ch.peer.drop()
    elif event == "forced close":
        actions.close_connections(node.broker, "test")
    else:
        node.measured(memory_is_low=True)
    finish(node)
    assert message_count(node) == COUNT
    if event == "alarm":
        ch.expect_confirms(1)


def test_a_queue_may_be_deleted_before_its_turn(node, ch):
    bind_queues(node)
    begin_publish(node, ch)
    actions.delete_queue(node.broker, "/", LAST)
    finish(node)
    assert message_count(node) == COUNT - 1


def test_the_message_expires_in_a_queue_that_was_served_before_its_turn(node, ch):
    bind_queues(node)
    begin_publish(node, ch, Basic.Properties(expiration="1000"))
    node.queue(LAST).serve()
    finish(node)
    node.advance(2)
    assert message_count(node) == 0


@pytest.mark.parametrize("deletes_last", [False, True])
def test_a_commit_enqueues_a_message_over_several_turns(node, ch, deletes_last):
    bind_queues(node)
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.publish(b"first", exchange="amq.fanout", properties=PERSISTENT, mandatory=True)
    ch.publish(b"second", key="q0", properties=PERSISTENT)
    node.broker.budget.size = FAN_OUT_MAX
    node.paused = True
    ch.send(Tx.Commit())
    node.hand_over()
    assert message_count(node) == FAN_OUT_MAX
    if deletes_last:
        node.broker.delete_queue(node.vhost(), node.queue(LAST))
    finish(node)
    ch.expect(Tx.CommitOk)
    assert message_count(node) == COUNT + 1 - deletes_last
    node.restart(clean=False)
    assert node.channel().get_bodies("q0") == [b"first", b"second"]


@pytest.mark.parametrize("is_full", [False, True])
def test_an_administrative_publish_takes_several_turns(node, is_full):
    bind_queues(node, {"x-max-length": 0 if is_full else 1, "x-overflow": "reject-publish"})
    session = Session(node.broker, node.vhost())
    assert session.publish(actions.make_message("amq.fanout", "", {}, b"m"))
    assert (session.is_publishing(), message_count(node)) == (True, FAN_OUT_MAX - is_full)
    node.run()
    assert message_count(node) == COUNT - is_full
    if is_full:
        with pytest.raises(ManagementError, match="full"):
            session.finish_publish()
    assert (session.is_publishing(), session.accepted_count()) == (False, 1 - is_full)
    session.close(ack=True)
