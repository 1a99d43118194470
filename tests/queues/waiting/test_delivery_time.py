"""A quorum queue holds a message until its `x-opt-delivery-time`, as in RabbitMQ 4.4."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.stored_state import delete_state, state_names
from amqbroker.queues.waiting.schedule import Schedule
from tests.queues.waiting.groups import bodies
from tests.queues.waiting.retries import consumer
from tests.support.admin.memory_command import Command
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.queues.paging import PagingNode
from tests.support.queues.schedules import SCHEDULE, after, counts

HEADER = "x-opt-delivery-time"
QUORUM = {"x-queue-type": "quorum"}


def in_ms(node, seconds):
    return round(after(node, seconds).timestamp() * 1000)


def send(ch, body, time, key="q", **headers):
    properties = Basic.Properties(delivery_mode=2, headers={HEADER: time, **headers})
    ch.publish(body, key=key, properties=properties)


def schedule(node, ch, *delays_s):
    for delay_s in delays_s:
        send(ch, b"%d" % delay_s, in_ms(node, delay_s))


def declare(node, arguments=None):
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments=QUORUM | (arguments or {}))
    return ch


@pytest.mark.parametrize("encode", [in_ms, after])
def test_a_waiting_consumer_gets_a_message_at_its_time_and_others_at_once(node, encode):
    ch, worker = declare(node), consumer(node)
    time = encode(node, 10)
    send(ch, b"later", time)
    ch.publish(b"now", key="q")
    node.advance(9.999)
    assert list(bodies(worker)) == [b"now"]
    node.advance(0.004)
    delivery = worker.expect_delivery()
    assert (delivery.body, delivery.redelivered) == (b"later", False)
    assert delivery.properties.headers[HEADER] == time


@pytest.mark.parametrize("kind", ["classic", "stream"])
def test_other_queue_types_ignore_the_header(node, kind):
    schedule(node, declare(node, {"x-queue-type": kind}), 60)
    assert counts(node.queue("q")) == (1, 0)


def test_a_past_time_or_a_value_that_is_no_integer_means_now(node):
    ch = declare(node)
    unreadable = [str(in_ms(node, 60)), float(in_ms(node, 60)), True, [1], ""]
    for time in [None, 0, 7, -(1 << 63), in_ms(node, 0), *unreadable]:
        send(ch, b"", time)
        assert ch.get_bodies("q") == [b""]
    assert node.queue("q").find(Schedule).unreadable_count == len(unreadable)
    assert sum(f"header '{HEADER}'" in line for line in node.log_lines) == 1


def test_the_largest_time_is_held_across_a_restart(node):
    send(declare(node, {"x-message-ttl": 1000}), b"", (1 << 63) - 1)
    node.restart(clean=False)
    node.advance(86_400 * 2)
    assert counts(node.queue("q")) == (0, 1)


@pytest.mark.parametrize(("eta_s", "time_s"), [(10, 20), (20, 10), (-5, 20), (20, -5)])
def test_the_later_of_two_headers_decides(node, eta_s, time_s):
    send(declare(node, SCHEDULE), b"", in_ms(node, time_s), eta=after(node, eta_s))
    for seconds, expected in ((19, (0, 1)), (2, (1, 0))):
        node.advance(seconds)
        assert counts(node.queue("q")) == expected


@pytest.mark.parametrize("arguments", [{}, {"x-message-ttl": 5000}])
def test_the_queue_returns_to_the_fast_path_once_it_is_empty(node, arguments):
    ch, _ = declare(node, arguments), consumer(node)
    schedule(node, ch, -1)
    assert node.queue("q").find(Schedule) is None
    schedule(node, ch, 60)
    node.advance(61)
    assert node.queue("q").find(Schedule) is None
    assert node.queue("q").needs_message_checks == bool(arguments)
    assert node.queue("q").unacked_count == 2


@pytest.mark.parametrize("loses_times", [False, True])
@pytest.mark.parametrize("is_paged", [False, True])
@pytest.mark.parametrize("clean", [False, True])
def test_no_message_is_early_after_a_restart(node, is_paged, clean, loses_times):
    node = PagingNode() if is_paged else node
    schedule(node, declare(node), 0, 30, 0, 20, 10)
    if loses_times:
        delete_state(node.queue("q"))
    node.restart(clean=clean)
    ch = node.channel()
    for expected in ([b"0", b"0"], [b"10"], [b"20"], [b"30"]):
        assert ch.get_bodies("q") == expected
        node.advance(10.5)
    assert state_names(node.queue("q"), "due.") == []


@pytest.mark.parametrize("is_paged", [False, True])
def test_a_change_of_the_type_holds_earlier_messages(node, is_paged):
    node = PagingNode() if is_paged else node
    ch = declare(node, {"x-queue-type": "classic"})
    schedule(node, ch, 60, 0, 61)
    change_queue(node.broker, "/", "q", QUORUM)
    assert ch.get_bodies("q") == [b"0"]
    assert counts(node.queue("q")) == (0, 2)


def test_a_dead_letter_and_a_delayed_message_are_held_in_their_target(node):
    ch = declare(node)
    routes = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q", "x-message-ttl": 0}
    ch.declare_queue("source", durable=True, arguments=routes)
    send(ch, b"dead", in_ms(node, 60), key="source")
    ch.declare_exchange("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    ch.bind("q", "later")
    headers = {HEADER: in_ms(node, 60), "x-delay": 1000}
    ch.publish(b"delayed", exchange="later", properties=Basic.Properties(headers=headers))
    node.advance(5)
    assert counts(node.queue("q")) == (0, 2)


@pytest.mark.parametrize("via", ["b", "c"])
def test_delayed_messages_fill_a_queue_that_refuses_publishes(via):
    cluster = MemoryCluster()
    declared(cluster, "b", **QUORUM, **{"x-max-length": 4, "x-overflow": "reject-publish"})
    ch = channel(cluster, via)
    ch.call(Tx.Select(), Tx.SelectOk)
    schedule(cluster, ch, 60, 60, 60, 0)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert counts(queue(cluster, "b")) == (1, 3)
    schedule(cluster, channel(cluster, via), 60, 0)
    cluster.advance(1)
    assert counts(queue(cluster, "b")) == (1, 3)


@pytest.mark.long
@pytest.mark.parametrize("fails_over", [False, True])
def test_a_released_message_does_not_wait_again_after_a_requeue(fails_over):
    cluster = MemoryCluster()
    schedule(cluster, declared(cluster, "b", **QUORUM), 9000)
    assert Command(cluster, "b", "deliver_now", name="q", where={}).end()["messages"] == 1
    cluster.advance(0.1)
    if fails_over:
        cluster.nodes["b"].stop()
        cluster.advance(10.0)
    ch = channel(cluster, "c")
    taken = ch.must_get("q")
    cluster.advance(0.1)
    schedule(cluster, ch, 60)
    ch.nack(taken.tag)
    cluster.advance(0.1)
    assert ch.get_bodies("q") == [b"9000"]
    cluster.advance(61.0)
    assert ch.get_bodies("q") == [b"60"]
    cluster.advance(0.1)
    assert queue(cluster, queue(cluster, "c").leader).find(Schedule) is None


@pytest.mark.long
def test_a_message_that_waited_for_a_new_leader_keeps_its_time_and_its_ttl():
    cluster = MemoryCluster()
    declared(cluster, "b", **QUORUM, **{"x-message-ttl": 1000})
    ch = channel(cluster, "c")
    cluster.nodes["b"].stop()
    schedule(cluster, ch, 60)
    cluster.advance(59.0)
    assert ch.get_bodies("q") == []
    cluster.advance(1.5)
    assert ch.get_bodies("q") == [b"60"]
