"""Groups with a rate limit take turns at the rate limit of their queue."""

import pytest

from amqbroker.management.queue_settings import change_queue
from tests.queues.groups import bodies, declare, publish, taken
from tests.support.queues.paging import PagingNode


def backlog(ch, keys, count):
    publish(ch, *[b"%c%d" % (key, number) for key in keys for number in range(count)])


def keys_of(ch):
    return bytes(body[0] for body in bodies(ch))


@pytest.mark.parametrize("is_paged", [False, True])
@pytest.mark.parametrize(("rate", "burst"), [("5/s", 1), ("5/s", 9), ("100/s", 3)])
def test_later_groups_get_an_equal_share(node, is_paged, rate, burst):
    node = PagingNode() if is_paged else node
    ch = node.channel()
    declare(ch, delivery_rate="10/s", group_delivery_rate=rate, group_delivery_burst=burst)
    backlog(ch, b"abcd", 9)
    ch.consume("q", no_ack=True)
    node.advance(3.55)
    assert keys_of(ch) == b"abcd" * 9


def test_gets_take_turns_too(node, ch):
    declare(ch, delivery_rate="10/s", group_delivery_rate="10/s")
    backlog(ch, b"abc", 3)
    found = []
    for _ in range(9):
        found.append(ch.get("q", no_ack=True).body[0])
        node.advance(0.2)
    assert bytes(found) == b"abc" * 3


def test_new_groups_do_not_prolong_a_round(node, ch):
    declare(ch, delivery_rate="10/s", group_delivery_rate="10/s")
    backlog(ch, b"ab", 3)
    ch.consume("q", no_ack=True)
    assert keys_of(ch) == b"a"
    backlog(ch, b"cde", 1)
    node.advance(0.85)
    assert keys_of(ch) == b"babcdeab"


@pytest.mark.parametrize("blocked_max", [0, 2, 100])
def test_rounds_leave_no_token_unused(node, ch, blocked_max):
    node.broker.turn.waiting_per_queue_max = blocked_max
    bursts = {"delivery_burst": 9, "group_delivery_burst": 9}
    declare(ch, delivery_rate="1/h", group_delivery_rate="1/h", **bursts)
    backlog(ch, b"ab", 5)
    ch.consume("q", no_ack=True)
    assert len(taken(ch)) == 9


def test_removing_the_limit_of_the_queue_ends_the_round(node, ch):
    declare(ch, delivery_rate="1/h", group_delivery_rate="1/h", group_delivery_burst=3)
    backlog(ch, b"ab", 3)
    ch.consume("q", no_ack=True)
    assert keys_of(ch) == b"a"
    change_queue(node.broker, "/", "q", {"x-delivery-rate": None})
    node.run()
    assert keys_of(ch) == b"aabbb"


@pytest.mark.parametrize("is_paged", [False, True])
def test_all_ungrouped_messages_share_one_turn(node, is_paged):
    node = PagingNode() if is_paged else node
    ch = node.channel()
    declare(ch, delivery_rate="10/s", group_delivery_rate="10/s")
    publish(ch, *[b"%d" % number for number in range(6)])
    backlog(ch, b"ab", 3)
    ch.consume("q", no_ack=True)
    node.advance(1.15)
    assert keys_of(ch) == b"0ab1ab2ab345"


def test_ungrouped_messages_need_neither_a_slot_nor_a_token_of_a_group(node, ch):
    declare(ch, delivery_rate="1/h", delivery_burst=3, group_delivery_rate="1/h")
    publish(ch, *[b"%d" % number for number in range(6)])
    ch.consume("q")
    assert keys_of(ch) == b"012"
    change_queue(node.broker, "/", "q", {"x-delivery-rate": None, "x-delivery-burst": None})
    node.run()
    assert keys_of(ch) == b"345"


def test_a_ttl_of_zero_drops_no_message_for_which_there_are_tokens(ch):
    bursts = {"delivery_burst": 9, "group_delivery_burst": 2}
    declare(ch, delivery_rate="1/h", group_delivery_rate="1/h", message_ttl=0, **bursts)
    ch.consume("q", no_ack=True)
    publish(ch, b"0", b"1", b"a0", b"a1", b"a2", b"b0")
    assert list(bodies(ch)) == [b"0", b"a0", b"b0", b"1", b"a1"]
    assert ch.declare_queue("q", passive=True).message_count == 0
