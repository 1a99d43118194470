"""Moving messages out of a queue that is in use.

A move takes the selected messages, whether ready, blocked or delayed, and leaves the others
unchanged.
"""

import random

import pytest
from pamqp.commands import Basic

from amqbroker.management.session import Session
from amqbroker.queues.state_names import BLOCKED, DELAYED, READY, STATES
from amqbroker.queues.states import bytes_in, count_in
from amqbroker.queues.waiting.groups import MessageGroups
from amqbroker.queues.waiting.skipped import SkippedMessages
from tests.queues.waiting.groups import GROUPS, bodies, declare, publish
from tests.support.cases import long_after
from tests.support.end_checks import check_accounts
from tests.support.node import MemoryNode, core
from tests.support.queues.moves import begin, carry_out, finish
from tests.support.queues.paging import LateDiskNode, PagingNode

DELAYS = {"delayed_retry_type": "all", "delayed_retry_min": 10_000}


def counts(node):
    return [count_in(node.queue("q"), state) for state in (READY, BLOCKED, DELAYED)]


def fail_first_of_each_group(node, **arguments):
    """Leave a1 and b1 delayed, a2 and b2 blocked, and c1 ready."""
    ch = node.channel()
    declare(ch, **DELAYS)
    ch.declare_queue("other", durable=True, arguments=arguments)
    publish(ch, b"a1", b"b1", b"a2", b"b2")
    for _ in range(2):
        ch.nack(ch.must_get("q").tag)
    assert ch.get("q") is None
    publish(ch, b"c1")
    node.advance(1.0)
    assert counts(node) == [1, 2, 2]
    return ch


@pytest.mark.parametrize("make_node", [MemoryNode, PagingNode])
def test_a_move_takes_ready_blocked_and_delayed_messages_in_order(make_node):
    node = make_node()
    ch = fail_first_of_each_group(node)
    move = begin(node, "q", "other")
    assert move.remaining_count == 5
    finish(node, move)
    assert (move.moved_count, move.remaining_count, counts(node)) == (5, 0, [0, 0, 0])
    assert ch.get_bodies("other") == [b"a1", b"b1", b"a2", b"b2", b"c1"]


@pytest.mark.parametrize("make_node", [MemoryNode, PagingNode])
def test_a_move_leaves_the_state_and_delay_of_unselected_messages_unchanged(make_node):
    node = make_node()
    ch = fail_first_of_each_group(node)
    finish(node, begin(node, "q", "other", headers={"customer": "b"}))
    assert (ch.get_bodies("other"), counts(node)) == ([b"b1", b"b2"], [1, 1, 1])
    node.advance(8.9)
    assert counts(node) == [1, 1, 1]
    node.advance(0.2)
    assert ch.get_bodies("q") == [b"a1", b"a2", b"c1"]


def test_a_move_retries_a_refused_message_and_keeps_its_delay(node):
    ch = fail_first_of_each_group(node, **{"x-max-length": 1, "x-overflow": "reject-publish"})
    move = begin(node, "q", "other")
    assert carry_out(node, move) == 4
    assert (move.remaining_count, counts(node)[2]) == (4, 1)
    assert ch.get_bodies("other") == [b"a1"]
    assert carry_out(node, move) == 3
    assert ch.get_bodies("other") == [b"b1"]
    move.end()


def test_a_delayed_message_refused_by_the_target_keeps_its_due_time(node):
    fail_first_of_each_group(node, **{"x-max-length": 0, "x-overflow": "reject-publish"})
    move = begin(node, "q", "other")
    carry_out(node, move)
    move.end()
    node.advance(8.9)
    assert counts(node)[2] == 2
    node.advance(0.2)
    assert counts(node)[2] == 0


def test_a_move_skips_messages_published_after_it_began(node, ch):
    ch.declare_queue("q", arguments={"x-max-priority": 2})
    ch.declare_queue("other")
    for body, priority in ((b"low", 0), (b"middle", 1)):
        ch.publish(body, key="q", properties=Basic.Properties(priority=priority))
    move = begin(node, "q", "other")
    for priority in range(3):
        ch.publish(b"%d" % priority, key="q", properties=Basic.Properties(priority=priority))
    finish(node, move)
    assert ch.get_bodies("other") == [b"middle", b"low"]
    assert ch.get_bodies("q") == [b"2", b"1", b"0"]


def test_a_move_of_a_few_blocked_messages_does_bounded_work(node, ch):
    declare(ch)
    ch.declare_queue("other")
    publish(ch, b"a0", b"b0", *[b"a1"] * 20, b"b1", *[b"a2"] * 500)
    ch.consume("q")
    context = node.broker.context
    move = begin(node, "q", "other", headers={"customer": "b"})
    before = context.budget.used
    assert move.send_batch(1, 1000) == 21
    assert context.budget.used - before < 30
    assert counts(node) == [0, 520, 0]
    node.run()
    move.end()


def test_a_move_leaves_and_reports_unreadable_messages():
    node = PagingNode()
    fail_first_of_each_group(node)
    for name, data in list(node._disk.segments.items()):
        node._disk.segments[name] = type(data)(len(data))
    move = begin(node, "q", "other", headers={"customer": "b"})
    while move.scan.unreadable_count < 2:
        move.send_batch(1, 1)
        node.run()
    assert "2 unreadable messages were not moved" in move.warning()
    assert counts(node)[2] == 2
    move.end()


@long_after(2, "seed", range(12))
def test_a_move_alongside_consumers_loses_and_reorders_nothing(seed):
    chance = random.Random(seed)
    node = (MemoryNode, PagingNode, LateDiskNode)[seed % 3]()
    ch, worker = node.channel(), node.channel()
    has_groups = seed % 4 != 0
    if has_groups:
        declare(ch, delayed_retry_type="all", delayed_retry_min=30)
    else:
        ch.declare_queue("q", durable=True)
    ch.declare_queue("other", durable=True)
    sent = [b"%c%03d" % (chance.choice(b"abc"), number) for number in range(100)]
    publish(ch, *sent)
    worker.qos(2 if has_groups else 1)
    worker.consume("q")
    move = begin(node, "q", "other", headers={"customer": "b"})
    out, done = {}, []
    for _ in range(5000):
        out |= bodies(worker)
        if len(done) + move.moved_count == len(sent):
            break
        if chance.random() < 0.5:
            move.send_batch(chance.randint(1, 2), chance.randint(1, 20))
            node.advance(0.001)
            assert not move.settle()
        elif out:
            body = chance.choice(list(out))
            if chance.random() < 0.3:
                worker.nack(out.pop(body))
            else:
                worker.ack(out.pop(body))
                done.append(body)
        node.advance(0.005)
    move.end()
    moved = ch.get_bodies("other")
    assert sorted(done + moved) == sorted(sent)
    assert moved == sorted(moved)
    for key in b"abc" if has_groups else [None]:
        numbers = [body[1:] for body in done if key in (body[0], None)]
        assert numbers == sorted(numbers)


class RandomWorkload:
    """A queue with groups, retries and expiry, under random consumes, moves and admin gets."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.node = node = (MemoryNode, PagingNode, LateDiskNode)[seed % 3]()
        self.ch, self.worker = node.channel(), node.channel()
        dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        retries = {"x-delayed-retry-type": "failed", "x-delayed-retry-min": 30}
        self.ch.declare_queue("q", durable=True, arguments={**GROUPS, **dead, **retries})
        self.ch.declare_queue("dead", durable=True)
        small = {"x-max-length": 3, "x-overflow": "reject-publish"}
        self.ch.declare_queue("other", durable=True, arguments={**small, **dead})
        if seed % 2:
            node.broker.context.blocked_quota.count_max = 4
        self.worker.consume("q")
        self.sent, self.done, self.moved, self.out = [], [], [], {}
        self.move = None

    def publish(self):
        body = b"%c%03d" % (self.chance.choice(b"abc"), len(self.sent))
        self.sent.append(body)
        properties = Basic.Properties(
            headers={"customer": chr(body[0])},
            delivery_mode=self.chance.choice((1, 2)),
            expiration=self.chance.choice((None, None, "100", "700")),
        )
        self.ch.publish(body, key="q", properties=properties)

    def work(self):
        self.out |= bodies(self.worker)
        if self.out:
            body = self.chance.choice(list(self.out))
            answer = self.chance.choice(("ack", "ack", "nack", "reject"))
            getattr(self.worker, answer)(self.out.pop(body))
            self.done += [body] * (answer == "ack")

    def move_some(self):
        where = self.chance.choice(({}, {"headers": {"customer": "b"}}))
        self.move = self.move or begin(self.node, "q", "other", **where)
        self.move.send_batch(self.chance.randint(1, 3), self.chance.randint(1, 9))
        self.node.advance(0.001)
        self.move.settle()
        if self.move.is_done or self.chance.random() < 0.2:
            self.end_move()

    def end_move(self):
        if self.move is not None:
            self.move.end()
        self.move = None
        self.moved += self.ch.get_bodies("other")

    def look(self):
        session = Session(core(self.node.node), self.node.vhost())
        for _ in range(self.chance.randint(1, 3)):
            session.get("q")
            self.node.run()
        session.close(ack=False)


@long_after(1, "seed", range(6))
def test_random_operations_keep_every_message_once_and_each_group_in_order(seed):
    workload = RandomWorkload(seed)
    node, queue = workload.node, workload.node.queue("q")
    for _ in range(200):
        workload.chance.choices(
            (workload.publish, workload.work, workload.move_some, workload.look), (5, 4, 3, 1)
        )[0]()
        node.advance(0.01)
    workload.end_move()
    for _ in range(2000):
        if queue.waiting_count() + queue.unacked_count > 0:
            workload.work()
            node.advance(0.01)
    node.advance(1.0)
    assert sorted(workload.done + workload.moved + workload.ch.get_bodies("dead")) == sorted(
        workload.sent
    )
    for key in b"abc":
        done = [body for body in workload.done if body[0] == key]
        assert done == sorted(done)
    node.advance(1.0)
    check_accounts(node.broker)
    assert [bytes_in(queue, state) for state in STATES] == [0] * len(STATES)
    assert (queue.find(MessageGroups)._groups_by_key, queue.context.blocked_quota.count) == ({}, 0)


def test_a_finished_move_clears_its_list_of_skipped_messages():
    node = MemoryNode()
    ch = node.channel()
    for name in ("q", "other"):
        ch.declare_queue(name, durable=True)
    publish(ch, b"a1", b"b1")
    finish(node, begin(node, "q", "other", headers={"customer": "b"}))
    queue = node.queue("q")
    assert (queue.find(SkippedMessages), queue.line.ready.count) == (None, 1)


def test_skipped_messages_rejoin_the_ready_list_when_the_move_ends(node, ch):
    ch.declare_queue("q")
    ch.declare_queue("other")
    publish(ch, b"a1", b"b1", b"a2")
    finish(node, begin(node, "q", "other", headers={"customer": "b"}))
    # The ready list can be paged out without keeping an entry for each message.
    assert node.queue("q").line.ready.count == 2
