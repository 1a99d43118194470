"""A message that a shovel or federation link sends twice enters the destination once.

The tests play the part of the link.
"""

import pytest
from pamqp.commands import Basic

from amqbroker.management.policies import clear_policy, set_policy
from amqbroker.queues.deduplication.cache import deduplication_of
from amqbroker.queues.link_ids import ENTRY_PREFIX, ID_BYTES
from tests.queues.deduplication.link_ids import declare, send, take
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import kill_leader
from tests.support.messages import PERSISTENT
from tests.support.queues.dead_letters import TO_DEAD
from tests.support.queues.moves import begin, carry_out
from tests.support.queues.paging import PagingNode


def ids(messages):
    return [bytes(message.properties.headers["x-link-id"]) for message in messages]


def test_a_repeated_message_is_confirmed_and_dropped(ch, node):
    declare(ch, "source", "q")
    ch.fill("source", b"same", b"same")
    ch.confirm()
    for _ in range(2):
        send(ch, "q", *take(node.channel(), "source", 2))
    ch.expect_confirms(4)
    assert ch.get_bodies("q") == [b"same", b"same"]
    assert deduplication_of(node.queue("source")).count() == 0


def test_source_and_destination_keep_their_link_ids_through_a_crash(ch, node):
    declare(ch, "source", "q")
    ch.fill("source", b"1", properties=PERSISTENT)
    send(ch, "q", *take(node.channel(), "source"))
    node.restart(clean=False)
    ch = node.channel()
    ch.fill("source", b"2", properties=PERSISTENT)
    send(ch, "q", *take(node.channel(), "source", 2))
    assert ch.get_bodies("q") == [b"1", b"2"]


@pytest.mark.parametrize("restarts", [False, True])
def test_link_ids_survive_a_policy_that_turns_deduplication_on(ch, node, restarts):
    declare(ch, "source", "q")
    ch.fill("source", b"1", properties=PERSISTENT)
    send(ch, "q", *take(node.channel(), "source"))
    set_policy(node.broker, "/", "p", "^q$", {"message-deduplication": True})
    node.run()
    send(ch, "q", *take(node.channel(), "source"))
    if restarts:
        # At startup, the queue's id log is opened before the policy is applied.
        node.restart(clean=False)
        ch = node.channel()
    assert ch.get_bodies("q") == [b"1"]


def test_a_message_can_pass_through_a_queue_twice(ch, node):
    declare(ch, "a", "b")
    ch.fill("a", b"1")
    for source, destination in ("ab", "ba", "ab", "ba"):
        send(ch, destination, *take(node.channel(), source, ack=True))
    assert ch.get_bodies("a") == [b"1"]


def test_copies_in_two_queues_have_different_link_ids(ch, node):
    declare(ch, "source", "a", "b")
    ch.fill("source", b"1")
    messages = take(node.channel(), "source")
    send(ch, "a", *messages)
    send(ch, "b", *messages)
    assert ids(take(node.channel(), "a")) != ids(take(node.channel(), "b"))


def test_dead_letters_and_moved_messages_get_new_link_ids(ch, node):
    declare(ch, "source", "dead")
    declare(ch, "q", **TO_DEAD)
    ch.fill("source", b"1")
    messages = take(node.channel(), "source")
    send(ch, "q", *messages)
    send(ch, "dead", *messages)
    ch.reject(ch.must_get("q").tag, requeue=False)
    ch.wait_ready("dead", 2)
    move = begin(node, "dead", "q")
    carry_out(node, move)
    move.end()
    moved = take(node.channel(), "q", 2)
    assert len(set(ids(moved))) == 2
    assert moved[1].properties.headers["x-death"][0]["queue"] == "q"


def test_a_dead_letter_crosses_a_link_once(ch, node):
    declare(ch, "dead", "other")
    declare(ch, "q", **TO_DEAD, **{"x-message-ttl": 0})
    ch.publish(b"1", key="q")
    send(ch, "other", *take(node.channel(), "dead") * 2)
    assert ch.get_bodies("other") == [b"1"]


def test_a_publishers_deduplication_id_takes_precedence_over_the_link_id(ch, node):
    declare(ch, "source")
    declare(ch, "q", **{"x-message-deduplication": True})
    for body in (b"1", b"2"):
        ch.publish(body, key="source", headers={"x-deduplication-header": "same"})
    ch.publish(b"3", key="source")
    send(ch, "q", *take(node.channel(), "source", 3) * 2)
    assert ch.get_bodies("q") == [b"1", b"3"]


def test_link_ids_outlast_a_long_outage(ch, node):
    declare(ch, "source", "q")
    ch.fill("source", b"1")
    send(ch, "q", *take(node.channel(), "source"))
    node.advance(6 * 86_400)
    send(ch, "q", *take(node.channel(), "source"))
    assert ch.get_bodies("q") == [b"1"]


@pytest.mark.parametrize(
    "headers",
    [
        {"x-link-id": "the publisher's own"},
        {"data": bytearray(ENTRY_PREFIX + b"\1" * (1 + ID_BYTES))},
    ],
)
def test_other_headers_are_not_mistaken_for_an_id(ch, node, headers):
    declare(ch, "q")
    for _ in range(2):
        ch.publish(key="q", headers=headers)
        assert ch.must_get("q", no_ack=True).properties.headers == headers


def test_a_policy_adds_ids_and_they_stay_hidden_after_it_is_cleared(ch, node):
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"before", properties=PERSISTENT)
    set_policy(node.broker, "/", "p", "q", {"link-ids": True})
    node.run()
    ch.fill("q", b"after", properties=PERSISTENT)
    before, after = take(node.channel(), "q", 2)
    assert (before.properties.headers, list(after.properties.headers)) == (None, ["x-link-id"])
    clear_policy(node.broker, "/", "p")
    node.run()
    node.restart(clean=True)
    ch = node.channel()
    assert [ch.must_get("q").properties.headers for _ in range(2)] == [None, None]


def test_link_ids_of_source_and_destination_survive_a_failover():
    cluster = MemoryCluster()
    ch = channel(cluster, "b")
    declare(ch, "q", **{"x-queue-type": "quorum"})
    cluster.advance(1.0)
    ch.publish(b"1", key="q", properties=Basic.Properties(delivery_mode=2))
    cluster.advance(1.0)
    # The queue is its own destination, so one failover affects both ends.
    [first] = take(channel(cluster, "c"), "q")
    send(ch, "q", first)
    cluster.advance(1.0)
    kill_leader(cluster)
    node = cluster.up()[0].name
    again, _ = take(channel(cluster, node), "q", 2)
    assert ids([again]) == ids([first])
    ch = channel(cluster, node)
    send(ch, "q", again)
    cluster.advance(1.0)
    assert queue(cluster, queue(cluster, node).leader).ready_count() == 2
    assert "x-link-id" not in ch.must_get("q").properties.headers


def test_a_dead_letter_that_is_read_from_disk_after_a_restart_gets_a_new_link_id():
    node = PagingNode()
    ch = node.channel()
    declare(ch, "source", "dead")
    ch.declare_queue("q", durable=True, arguments=TO_DEAD | {"x-schedule-header": "eta"})
    ch.fill("source", *[b"m"] * 10, properties=PERSISTENT)
    messages = take(node.channel(), "source", 10)
    send(ch, "dead", *messages)
    for message in messages:
        message.properties.expiration = "30000"
        message.properties.headers["eta"] = "2100-01-01T00:00:00+00:00"
    # The restart reads only the head of the queue, which has no link ids.
    ch.fill("q", *[b"plain"] * 10, properties=PERSISTENT)
    send(ch, "q", *messages)
    node.advance(1.0)
    node.restart(clean=True)
    node.advance(31.0)
    assert len(node.channel().get_bodies("dead")) == 20
