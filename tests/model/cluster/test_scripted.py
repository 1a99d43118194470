"""A cluster behaves like one broker in situations that random runs rarely reach."""

from collections import Counter
from random import Random

from pamqp.commands import Basic, Queue, Tx

from tests.model.cluster.network import Network
from tests.queues.waiting import groups
from tests.support.messages import PERSISTENT
from tests.support.queues import peeking
from tests.support.queues.dead_letters import TO_DEAD
from tests.support.queues.paging import press


def start(*, pages=False):
    """Return a cluster, and a channel on each of its nodes."""
    network = Network(Random(0), copies=1, pages=pages)
    return network, *(node.channel() for node in network.up())


def publish_and_count(ch, count):
    with ch.peer.one_write():
        for _ in range(count):
            ch.publish(key="q", properties=PERSISTENT)
        ch.send(Queue.Declare(queue="q", passive=True))
    return ch.expect(Queue.DeclareOk).message_count


def share_prefetch(ch, **options):
    """Consume from a local queue and from `q`, under one prefetch limit."""
    ch.declare_queue("local")
    ch.qos(1, global_=True)
    ch.consume("local")
    ch.consume("q", **options)


def test_a_count_waits_until_the_excess_over_a_length_limit_is_read_and_dropped():
    _, a, _, _ = start(pages=True)
    arguments = {"x-max-length": 10, "x-dead-letter-exchange": "amq.fanout"}
    a.declare_queue("q", durable=True, arguments=arguments)
    assert [publish_and_count(a, 10) for _ in range(3)] == [10] * 3


def test_a_count_omits_a_message_for_which_prefetch_credit_has_yet_to_be_requested():
    _, a, _, c = start()
    a.declare_queue("q", arguments=groups.GROUPS)
    share_prefetch(c)
    for name in ("q", "local"):
        c.publish(key=name)
        c.ack(c.expect_delivery().tag)
    assert publish_and_count(a, 1) == 0


def test_a_no_ack_consumer_gives_a_commit_only_the_capacity_of_its_channel_prefetch():
    _, a, _, c = start()
    a.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    share_prefetch(c, no_ack=True)
    a.call(Tx.Select(), Tx.SelectOk)
    for _ in range(5):
        a.publish(key="q")
    a.send(Tx.Commit())
    a.expect_channel_close(406)


def test_a_no_ack_consumer_earns_its_node_no_extra_prefetch_slot():
    _, a, b, c = start()
    c.qos(1, global_=True)
    for ch, name in ((a, "a"), (b, "b"), (a, "no-ack")):
        ch.declare_queue(name)
        ch.fill(name, *[b"m"] * 20)
        c.send(Basic.Consume(queue=name, consumer_tag=name, no_ack=name == "no-ack", nowait=True))
    served = Counter()
    while served.total() < 20:
        message = c.expect_delivery()
        if message.method.consumer_tag != "no-ack":
            served[message.method.consumer_tag] += 1
            a.publish(key="no-ack")
            c.ack(message.tag)
    assert abs(served["a"] - 10) <= 1, served


def test_a_dead_letter_for_a_queue_that_is_being_deleted_waits_for_no_timer():
    network, _, b, c = start()
    b.declare_queue("dead", durable=True)
    c.declare_queue("q", durable=True, arguments=TO_DEAD)
    c.publish(key="q", properties=PERSISTENT)
    tag = c.must_get("q").tag
    # The sender learns of the deletion from the controller only after the leader's answer.
    network._speeds = dict.fromkeys(network._speeds, 1) | {("a", "c"): 1e-9}
    network.paused = True
    b.send(Queue.Delete(queue="dead"))
    network.run_until(lambda: "dead" not in network.nodes["b"].vhost().queues)
    c.reject(tag, requeue=False)
    network.paused = False
    b.expect(Queue.DeleteOk)
    assert network.queue("q").line.log.stored_count() == 0


def test_a_message_of_a_group_keeps_its_delivery_count_on_disk():
    network, a, _, _ = start(pages=True)
    groups.declare(a, group_limit=10)
    groups.publish(a, *[b"a" * 1000] * 10)
    for _ in range(10):
        a.must_get("q")
    press(network.nodes["a"])
    a.nack(0, multiple=True)
    tags = [a.must_get("q").tag for _ in range(10)]
    assert [network.core_channel(a).unacked.take(tag).deliveries for tag in tags] == [1] * 10


def test_a_requeued_transient_message_brings_back_no_purged_message_of_its_segment():
    network, a, _, _ = start(pages=True)
    a.declare_queue("q")
    with a.peer.one_write():
        for number in range(30):
            a.publish(b"%d" % number * 1000, key="q")
    held = a.must_get("q")
    press(network.nodes["a"])
    a.purge("q")
    a.nack(held.tag)
    assert peeking.bodies(peeking.look(network.nodes["a"])) == [held.body]
