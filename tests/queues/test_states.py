"""The states of messages, and the effect of each operation on each state. `EFFECTS` is the table in
docs/internals/QUEUES.md."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.management.session import Session
from amqbroker.queues import states
from amqbroker.queues.state_names import (
    BLOCKED,
    DEAD_LETTERING,
    DELAYED,
    READY,
    SCHEDULED,
    STATES,
    UNACKNOWLEDGED,
)
from amqbroker.queues.waiting import retries
from amqbroker.queues.waiting.groups import blocked_groups
from amqbroker.queues.waiting.retries import retries_of
from amqbroker.queues.waiting.schedule import Schedule
from amqbroker.sessions.monitoring.sampling import SamplingPass
from tests.queues.waiting.groups import declare, publish
from tests.queues.waiting.retries import policy
from tests.support.cases import long_after
from tests.support.node import MemoryNode, core
from tests.support.queues.moves import begin, finish
from tests.support.queues.paging import PagingNode
from tests.support.queues.peeking import look

BODY = b"the message"
TTL_S, DELAY_S = 100, 1000
# In a table of effects: the message keeps its state, or has left the queue.
SAME, GONE = "same", "gone"


class Scene:
    """A queue with one message in the given state.

    For the blocked state, the queue also has an unacked message of the same group. `others` is the
    number of such extra messages.
    """

    def __init__(self, node, state, **arguments):
        self.node, self.state = node, state
        self.ch = ch = node.channel()
        self.others = int(state == BLOCKED)
        ch.declare_queue("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
        ch.declare_queue("other", durable=True)
        if state == DEAD_LETTERING:
            arguments |= {"dead_letter_exchange": "", "dead_letter_routing_key": "full"}
        if state == SCHEDULED:
            arguments |= {"schedule_header": "at"}
        declare(ch, **arguments)
        policy(node, delayed_retry_type="all", delayed_retry_min=DELAY_S * 1000)
        self.queue = node.queue("q")
        if state == BLOCKED:
            self.publish(b"")
            ch.must_get("q")
        self.publish(BODY)
        if state == BLOCKED:
            assert ch.get("q") is None
        elif state not in (READY, SCHEDULED):
            tag = ch.must_get("q").tag
            if state != UNACKNOWLEDGED:
                ch.nack(tag, requeue=state == DELAYED)
        node.advance(0.1)
        assert self.state_now() == state

    def publish(self, body):
        headers = {"customer": "a", "at": "2100-01-01T00:00Z"}
        properties = Basic.Properties(headers=headers, delivery_mode=2)
        self.ch.publish(body, key="q", properties=properties)

    def state_now(self):
        """Return the message's state, and assert that the counts and byte totals agree."""
        queue = self.queue
        counts = {state: states.count_in(queue, state) for state in STATES}
        counts[UNACKNOWLEDGED] -= self.others
        sizes = {state: states.bytes_in(queue, state) for state in STATES}
        assert sizes == {state: count * len(BODY) for state, count in counts.items()}
        assert sum(counts.values()) <= 1
        return next((state for state in STATES if counts[state]), GONE)

    # The operations. Some return the number of messages that they affected.

    def purge(self):
        return self.ch.purge("q")

    def move(self):
        move = begin(self.node, "q", "other")
        finish(self.node, move)
        assert self.ch.get_bodies("other") == [BODY] * move.moved_count
        return move.moved_count

    def move_others(self):
        finish(self.node, begin(self.node, "q", "other", routing_key="none"))

    def get(self):
        session = Session(core(self.node.node), self.node.vhost())
        session.get("q")
        self.node.run()
        count = len(session.fetched_entries())
        session.close(ack=True)
        return count

    def retry_now(self):
        return retries.retry_now(self.queue)

    def no_backoff(self):
        policy(self.node, delayed_retry_type="disabled")
        self.node.advance(0.01)

    def expiry(self):
        self.node.advance(TTL_S + 1)


# The state of the message afterwards, for each of STATES.
EFFECTS = {
    "purge": (GONE, GONE, GONE, SAME, GONE, GONE),
    "move": (GONE, GONE, GONE, SAME, SAME, GONE),
    "move_others": (SAME, SAME, SAME, SAME, SAME, SAME),
    "get": (GONE, GONE, SAME, SAME, SAME, SAME),
    "retry_now": (SAME, SAME, READY, SAME, SAME, SAME),
    "no_backoff": (SAME, SAME, READY, SAME, SAME, SAME),
    "expiry": (GONE, GONE, GONE, SAME, SAME, SAME),
}


def on_disk():
    """Return a node that keeps no message in memory."""
    node = PagingNode()
    node.broker.memory.segment_messages_min = 1
    return node


each_state = pytest.mark.parametrize("state", STATES)
each_node = pytest.mark.parametrize("make_node", [MemoryNode, on_disk])


@each_node
@each_state
@long_after(3, "operation", EFFECTS)
def test_each_operation_has_the_documented_effect_on_each_state(operation, state, make_node):
    scene = Scene(make_node(), state, message_ttl=TTL_S * 1000)
    effect = EFFECTS[operation][STATES.index(state)]
    reported = getattr(scene, operation)()
    scene.node.run()
    assert scene.state_now() == (state if effect == SAME else effect)
    assert reported in (None, int(effect != SAME))


@each_state
def test_waiting_messages_count_in_delete_ok_and_make_an_if_empty_delete_fail(state):
    scene = Scene(MemoryNode(), state)
    is_waiting = state in (READY, BLOCKED, DELAYED, SCHEDULED)
    is_empty = state == UNACKNOWLEDGED
    if not is_empty:
        other = scene.node.channel()
        other.send(Queue.Delete(queue="q", if_empty=True))
        other.expect_channel_close(406)
    scene.ch.send(Queue.Delete(queue="q", if_empty=is_empty))
    assert scene.ch.expect(Queue.DeleteOk).message_count == is_waiting


@each_state
def test_a_length_limit_counts_ready_and_blocked_messages(state):
    scene = Scene(MemoryNode(), state, max_length=1)
    scene.ch.confirm()
    scene.publish(b"next")
    scene.ch.expect(Basic.Nack if state in (READY, BLOCKED) else Basic.Ack)


@each_node
@each_state
def test_peek_shows_a_message_only_under_its_current_state(state, make_node):
    scene = Scene(make_node(), state)
    for asked in (*STATES, None):
        peek = look(scene.node, 10, scene.queue.name, asked and {"state": asked})
        is_shown = asked == state or (asked is None and state in (READY, BLOCKED))
        assert [seen.message.body for seen in peek.messages()].count(BODY) == is_shown, asked
    assert scene.state_now() == state


@each_state
def test_the_age_of_the_oldest_message_is_known_in_each_state(state):
    scene = Scene(MemoryNode(), state)
    for _ in range(3):
        sampling = SamplingPass(core(scene.node.node))
        while sampling.step():
            pass
        scene.node.advance(20)
    core(scene.node.node).now = scene.node.now
    ages = {each: round(states.oldest_age_s(scene.queue, each)) for each in STATES}
    old = [state, UNACKNOWLEDGED] if scene.others else [state]
    assert ages == {each: 60 * (each in old) for each in STATES}


@each_node
@each_state
def test_a_restart_keeps_a_message_and_marks_it_if_it_was_delivered(state, make_node):
    node = make_node()
    Scene(node, state)
    node.restart(clean=True)
    if state == SCHEDULED:
        assert node.queue("q").find(Schedule).release(node.queue("q").line, 0)
    if (retries := retries_of(node.queue("q"))) is not None:
        retries.make_all_due()
        node.advance(0.1)
    ch = node.channel()
    if state == BLOCKED:
        ch.ack(ch.must_get("q").tag)
    message = ch.must_get("q")
    assert (message.body, message.method.redelivered) == (
        BODY,
        state not in (READY, BLOCKED, SCHEDULED),
    )


def test_blocked_groups_are_listed_with_their_keys(node, ch):
    declare(ch)
    publish(ch, b"a1", b"a2", b"b1", b"b2", b"b3", b"c1")
    ch.consume("q")
    assert blocked_groups(node.queue("q"), 5) == [("b", 2), ("a", 1)]
    assert blocked_groups(node.queue("q"), 1) == [("b", 2)]
