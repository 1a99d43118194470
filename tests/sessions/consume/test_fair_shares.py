"""Many queues share a channel's prefetch limit equally, and an ack wakes only a few of them."""

from collections import Counter

import pytest
from pamqp.commands import Basic

from amqbroker.sessions.consume.fair_shares import SPARE_QUEUES

NAMES = [f"q{number}" for number in range(12)]


def consume_all(ch, limit, messages):
    ch.qos(limit, global_=True)
    for name in NAMES:
        ch.declare_queue(name)
        ch.fill(name, *[name.encode()] * messages)
    for name in NAMES:
        ch.send(Basic.Consume(0, name, name, nowait=True))
    return [ch.expect_delivery() for _ in range(limit)]


def test_queues_take_turns_and_an_ack_wakes_only_a_few(node, ch):
    (delivery,) = consume_all(ch, 1, 4)
    channel, served = node.core_channel(ch), []
    for _ in range(3 * len(NAMES)):
        before = channel.block_count
        ch.ack(delivery.tag)
        delivery = ch.expect_delivery()
        served.append(delivery.body.decode())
        assert channel.block_count - before <= 1 + SPARE_QUEUES
    assert served == [*NAMES[1:], NAMES[0]] * 3


def test_uneven_batches_of_acks_leave_the_shares_equal(ch):
    held, shares = consume_all(ch, 3, 16), Counter()
    for count in [3, 1, 1] * 24:
        with ch.peer.one_write():
            for _ in range(count):
                ch.ack(held.pop(0).tag)
        held += [ch.expect_delivery() for _ in range(count)]
        shares.update(each.body for each in held[-count:])
    assert len(shares) == len(NAMES)
    assert max(shares.values()) - min(shares.values()) <= 3


def test_queues_that_keep_running_empty_do_not_starve_a_backlog(ch):
    held, served = consume_all(ch, 4, 1), []
    ch.fill(NAMES[0], *[NAMES[0].encode()] * 20)
    for _ in range(10 * len(NAMES)):
        done = held.pop(0)
        # Each task publishes its successor, as in a Celery chain.
        ch.publish(done.body, key=done.body.decode())
        ch.ack(done.tag)
        held.append(ch.expect_delivery())
        served.append(held[-1].body.decode())
    assert served.count(NAMES[0]) >= 9


@pytest.mark.parametrize("obstacle", ["purge", "cancel", "pause"])
def test_a_free_slot_passes_the_queues_that_cannot_use_it(node, ch, obstacle):
    ch.ack(consume_all(ch, 1, 2)[0].tag)
    delivery = ch.expect_delivery()
    for name in NAMES[:-1]:
        if obstacle == "pause":
            node.queue(name).consumers.pause(True)
        else:
            getattr(ch, obstacle)(name)
    ch.ack(delivery.tag)
    ch.expect_delivery(NAMES[-1].encode())


def test_removing_the_limit_resumes_every_queue(ch):
    ch.ack(consume_all(ch, 1, 1)[0].tag)
    ch.expect_delivery()
    ch.qos(0, global_=True)
    assert [ch.expect_delivery().body.decode() for _ in NAMES[2:]] == NAMES[2:]
