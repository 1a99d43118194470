"""With default priorities, `drop-head` drops the oldest message of any level."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from amqbroker.queues.arrival_order import PRUNE_INTERVAL
from tests.support.queues.paging import PagingNode
from tests.support.queues.priorities import QUORUM, publish, take_all


def limit(node, length):
    set_policy(node.broker, "/", "p", "", {"max-length": length})
    node.run()


@pytest.mark.parametrize("is_limited_later", [False, True])
@pytest.mark.parametrize(
    ("published", "kept"),
    [
        ("a1 b1 c1 d e f g", "e f g"),
        ("a b c d9 e9", "d9 e9 c"),
        ("a9 b9 c9 d e", "c9 d e"),
        ("a b9 c5 d e9 f5", "e9 f5 d"),
    ],
)
def test_the_newest_messages_stay(node, ch, published, kept, is_limited_later):
    limit(node, 100 if is_limited_later else 3)
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    publish(ch, published)
    limit(node, 3)
    assert take_all(ch) == kept


def test_a_requeued_message_keeps_its_age(ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM | {"x-max-length": 2})
    publish(ch, "a b9")
    tag = ch.get("q").tag
    publish(ch, "c")
    ch.nack(tag)
    assert take_all(ch) == "b9 c"


def test_messages_from_before_a_restart_go_first_by_their_arrival_times(node, ch):
    ch.declare_queue("q", durable=True, arguments=QUORUM | {"x-max-length": 3})
    for name in ("a9", "b", "c9"):
        publish(ch, name)
        node.advance(30.0)
    node.restart(clean=True)
    ch = node.channel()
    publish(ch, "d e")
    assert take_all(ch) == "c9 d e"


@pytest.mark.long
def test_the_order_holds_for_paged_out_messages():
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments=QUORUM)
    count = 6 * PRUNE_INTERVAL
    for number in range(count):
        properties = Basic.Properties(priority=9 if number % 3 else None)
        ch.publish(b"%1000d" % number, key="q", properties=properties)
    node.advance(4.0)
    assert all(line.ready.on_disk_count > 0 for line in node.queue("q").lines())
    limit(node, 100)
    node.advance(1.0)
    assert sorted(map(int, ch.get_bodies("q"))) == list(range(count - 100, count))
