"""Moving messages between queues neither loses nor modifies them."""

import pytest
from msgspec.structs import replace
from pamqp.commands import Basic

from amqbroker.config.model import DeadLetters
from amqbroker.management.findings.queue_problems import problems_of
from amqbroker.management.findings.queue_purposes import Purpose, purpose_of
from amqbroker.sessions.remote.leader_changes import release_queue
from amqbroker.transfer import moves
from amqbroker.transfer.moves import Move
from tests.support.interpreted import needs_interpreted
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.dead_letters import AT_LEAST_ONCE, BODIES, TO_DEAD, reject
from tests.support.queues.moves import begin, carry_out
from tests.support.queues.paging import PagingNode
from tests.support.sampling import sample


def dead_letter(ch: Channel, *bodies: bytes, queue: str = "q") -> None:
    """Publish messages to a queue, and reject them so that they are dead-lettered."""
    ch.fill(queue, *bodies, properties=PERSISTENT)
    for _ in bodies:
        ch.reject(ch.must_get(queue).tag, requeue=False)
    ch.sync()


def test_a_move_preserves_message_order(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q", durable=True)
    ch.declare_queue("other", durable=True)
    ch.fill("q", b"1", b"2", b"3", properties=PERSISTENT)
    move = begin(node, "q", "other")
    carry_out(node, move, 2)
    carry_out(node, move)
    move.end()
    assert (move.moved_count, node.broker.context.holders.external) == (3, [])
    assert ch.get_bodies("other") == [b"1", b"2", b"3"]
    assert ch.get_bodies("q") == []


def test_a_moved_message_is_counted_and_has_no_bcc_header(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q", durable=True)
    ch.declare_queue("other", durable=True)
    node.advance(1)
    ch.publish(b"1", key="q", headers={"BCC": ["nobody"], "h": 1})
    node.advance(3)
    move = begin(node, "q", "other")
    carry_out(node, move)
    move.end()
    assert ch.must_get("other", no_ack=True).properties.headers == {"h": 1}
    assert node.broker.context.queueing_latency.seconds == 3
    for traffic in (node.queue("q").traffic, node.vhost().traffic):
        assert (traffic.gets, traffic.acknowledged) == (1, 1)


def test_a_moved_message_expires_in_its_new_queue(ch: Channel, node: MemoryNode) -> None:
    for name in ("q", "other"):
        ch.declare_queue(name)
    for expiration in ("5000", None):
        ch.publish(key="q", properties=Basic.Properties(expiration=expiration))
    move = begin(node, "q", "other")
    carry_out(node, move)
    move.end()
    assert node.queue("other").ready_count() == 2
    node.advance(6)
    assert node.queue("other").ready_count() == 1


def test_paged_out_messages_can_be_moved() -> None:
    node = PagingNode()
    ch = node.channel()
    for name in ("q", "other"):
        ch.declare_queue(name, durable=True)
    ch.fill("q", b"1", b"2", b"3")
    move = begin(node, "q", "other")
    for _ in range(4):
        move.send_batch(100, 1000)
        node.run()
        assert not move.is_waiting
        move.settle()
    move.end()
    assert (move.is_done, move.moved_count, ch.get_bodies("other")) == (True, 3, [b"1", b"2", b"3"])


def test_a_move_back_skips_a_message_already_in_its_original_queue(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", arguments={**TO_DEAD, "x-dead-letter-routing-key": "q"})
    dead_letter(ch, b"1")
    move = begin(node, "q")
    carry_out(node, move)
    move.end()
    assert (move.moved_count, move.skipped_count, ch.get_bodies("q")) == (0, 1, [b"1"])


def test_skipped_messages_are_evicted_under_memory_pressure(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q")
    ch.fill("q", *[bytes(1000)] * 5)
    move = begin(node, "q", routing_key="none")
    before = node.broker.budget.used
    move.send_batch(100, 1000)
    assert node.broker.budget.used >= before + 5
    memory = node.broker.memory
    memory.bytes_max, memory.segment_messages_min = 0, 2
    ch.sync("q")
    node.advance(1)
    assert memory.bytes == 0
    move.end()
    assert ch.get_bodies("q") == [bytes(1000)] * 5


def test_a_move_back_delivers_a_dead_letter_only_to_its_original_queue(
    ch: Channel, node: MemoryNode
) -> None:
    for name in ("q", "twin", "dead"):
        ch.declare_queue(name, durable=True, arguments=TO_DEAD if name == "q" else None)
        if name != "dead":
            ch.bind(name, "amq.fanout")
    ch.publish(b"m", exchange="amq.fanout", key="k", properties=PERSISTENT)
    ch.reject(ch.must_get("q").tag, requeue=False)
    ch.wait_ready("dead", 1)
    move = begin(node, "dead")
    carry_out(node, move)
    move.end()
    assert ch.get_bodies("dead") == []
    assert ch.get_bodies("twin") == [b"m"]
    back = ch.must_get("q")
    assert (back.method.exchange, back.method.routing_key) == ("amq.fanout", "k")
    assert not back.method.redelivered
    assert back.properties.headers["x-death"][0]["count"] == 1
    # The x-death count continues.
    ch.reject(back.tag, requeue=False)
    assert ch.must_get("dead").properties.headers["x-death"][0]["count"] == 2


@pytest.mark.parametrize(("history", "moved"), [("believed", [b"m"]), ("ignored", [])])
def test_a_dead_letter_from_another_broker_returns_if_its_history_is_trusted(
    ch: Channel, node: MemoryNode, history: str, moved: list[bytes]
) -> None:
    broker = node.broker
    broker.config = replace(broker.config, dead_letters=DeadLetters(published_history=history))
    for name in ("q", "dead"):
        ch.declare_queue(name, durable=True)
    death = {"queue": "q", "reason": "expired", "count": 1, "exchange": "x", "routing-keys": ["k"]}
    ch.publish(b"m", key="dead", headers={"x-death": [{"queue": 7}, death]})
    move = begin(node, "dead", reason="expired")
    carry_out(node, move)
    move.end()
    assert ch.get_bodies("q") == moved


def test_a_move_back_skips_messages_without_an_original_queue(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", arguments=TO_DEAD)
    ch.declare_queue("dead", durable=True)
    dead_letter(ch, b"1")
    ch.fill("dead", b"2")
    ch.delete_queue("q")
    move = begin(node, "dead")
    carry_out(node, move)
    assert (move.moved_count, move.skipped_count) == (0, 2)
    move.end()
    assert ch.get_bodies("dead") == [b"1", b"2"]


def test_messages_that_do_not_match_the_filter_are_requeued_unchanged(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    ch.declare_queue("other")
    ch.fill("q", b"again")
    ch.nack(ch.must_get("q").tag)
    for key in ("1", "2", "3"):
        ch.publish(key.encode(), exchange="amq.fanout", key=key)
    ch.bind("q", "amq.fanout")
    for key in ("1", "2", "3"):
        ch.publish(key.encode(), exchange="amq.fanout", key=key)
    move = begin(node, "q", "other", routing_key="2")
    carry_out(node, move)
    move.end()
    assert ch.get_bodies("other") == [b"2"]
    found = [ch.must_get("q") for _ in range(3)]
    assert [(each.body, each.redelivered) for each in found] == [
        (b"again", True),
        (b"1", False),
        (b"3", False),
    ]
    assert found[0].properties.headers == {"x-delivery-count": 1, "x-acquired-count": 1}
    assert found[1].properties.headers is None


def test_messages_that_a_full_destination_rejects_are_requeued_in_order(
    ch: Channel, node: MemoryNode
) -> None:
    limits = {"x-max-length": 1, "x-overflow": "reject-publish"}
    ch.declare_queue("q", durable=True)
    ch.declare_queue("full", durable=True, arguments=limits)
    ch.fill("q", b"1", b"2", b"3", properties=PERSISTENT)
    move = begin(node, "q", "full")
    assert carry_out(node, move) == 2
    assert ch.get_bodies("full") == [b"1"]
    assert carry_out(node, move, 1) == 0
    move.end()
    assert (ch.get_bodies("full"), ch.get_bodies("q")) == ([b"2"], [b"3"])


def test_messages_stay_in_the_source_if_the_destination_is_deleted(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", durable=True)
    ch.declare_queue("other")
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    move = begin(node, "q", "other")
    ch.delete_queue("other")
    assert carry_out(node, move) == 2
    move.end()
    assert (move.moved_count, node.queue("q").ready_count()) == (0, 2)


def test_a_message_leaves_the_source_only_once_its_copy_is_durable(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", durable=True)
    ch.declare_queue("other", durable=True)
    ch.fill("q", b"1", properties=PERSISTENT)
    node.disk_is_slow = True
    move = begin(node, "q", "other")
    move.send_batch(100, 100)
    node.run()
    assert not move.is_batch_resolved()
    node.disk_is_slow = False
    node.run()
    assert move.is_batch_resolved()
    move.end()
    assert (move.moved_count, ch.get_bodies("other"), ch.get_bodies("q")) == (1, [b"1"], [])


def test_a_move_that_ends_early_requeues_unconfirmed_messages(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", durable=True)
    ch.declare_queue("other", durable=True)
    ch.fill("q", b"1", properties=PERSISTENT)
    node.disk_is_slow = True
    move = begin(node, "q", "other")
    move.send_batch(100, 100)
    move.end()
    node.disk_is_slow = False
    node.run()
    assert (ch.get_bodies("q"), ch.get_bodies("other")) == ([b"1"], [b"1"])


def waiting_for_the_disk() -> tuple[PagingNode, Move]:
    """Return a node and a move that is waiting for a page-in."""
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"1", b"2", properties=PERSISTENT)
    node.disk_is_slow = True
    move = begin(node, "q")
    assert (move.send_batch(100, 100), move.is_waiting) == (0, True)
    return node, move


def test_a_leader_change_aborts_a_move_that_waits_for_a_page_in() -> None:
    node, move = waiting_for_the_disk()
    release_queue(node.broker, node.queue("q"))
    assert (move.is_waiting, move.is_aborted()) == (False, True)


def test_a_move_that_ends_while_it_waits_for_the_disk_takes_nothing() -> None:
    node, move = waiting_for_the_disk()
    move.end()
    node.disk_is_slow = False
    node.run()
    assert node.channel().get_bodies("q") == [b"1", b"2"]


@needs_interpreted
def test_a_move_aborts_after_too_many_skips_or_when_its_source_is_deleted(
    ch: Channel, node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(moves, "SKIPPED_MAX", 2)
    ch.declare_queue("q")
    ch.declare_queue("other")
    ch.fill("q", b"1", b"2", b"3")
    move = begin(node, "q", "other", routing_key="none")
    carry_out(node, move)
    assert move.is_aborted()
    move.end()
    assert ch.get_bodies("q") == [b"1", b"2", b"3"]
    gone = begin(node, "q", "other", routing_key="none")
    ch.fill("q", b"1")
    gone.send_batch(1, 1)
    ch.delete_queue("q")
    assert (gone.is_aborted(), gone.send_batch(1, 1)) == (True, 0)
    gone.end()


@pytest.mark.parametrize("key", ["none", "q"])
def test_a_leader_change_releases_the_messages_that_a_move_holds(
    ch: Channel, node: MemoryNode, key: str
) -> None:
    ch.declare_queue("q")
    ch.declare_queue("other")
    ch.fill("q", b"1", b"2")
    move = begin(node, "q", "other", routing_key=key)
    move.send_batch(10, 1)
    queue = node.queue("q")
    (entry,) = release_queue(node.broker, queue)
    queue.end_serving()
    queue.begin_serving()
    assert (entry.message.body, entry.outstanding, queue.unacked_count) == (b"1", False, 0)
    assert (move.is_aborted(), move.held_entries()) == (True, [])
    move.end()
    queue.make_ready([entry])
    assert ch.get_bodies("q") == [b"1", b"2"]


def test_a_refused_message_is_not_dead_lettered_as_well(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("dead", durable=True)
    ch.declare_queue(
        "q", arguments={**TO_DEAD, "x-max-length": 1, "x-overflow": "reject-publish-dlx"}
    )
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q")
    ch.wait_ready("dead", 2)
    move = begin(node, "dead")
    for _ in range(2):
        assert carry_out(node, move) == 2
    move.end()
    assert (ch.get_bodies("q"), ch.get_bodies("dead")) == ([b"1"], [b"2", b"3"])


def test_a_small_message_does_not_overtake_a_refused_one(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("q")
    ch.declare_queue("small", arguments={"x-max-length-bytes": 3, "x-overflow": "reject-publish"})
    ch.fill("q", b"1", b"222", b"3")
    move = begin(node, "q", "small")
    assert carry_out(node, move) == 2
    move.end()
    assert (ch.get_bodies("small"), ch.get_bodies("q")) == ([b"1"], [b"222", b"3"])


@pytest.mark.parametrize(
    ("arguments", "moved"),
    [
        ({"x-max-length": 4}, [b"1", b"2", b"3"]),
        ({"x-max-length": 2}, [b"1"]),
        ({"x-max-length-bytes": 1, **TO_DEAD}, []),
        # Its messages are uncommitted until they are on disk.
        ({"x-max-length-bytes": 3, "x-message-deduplication": True}, [b"1", b"2"]),
    ],
)
def test_a_move_displaces_no_message(
    ch: Channel, node: MemoryNode, arguments: dict[str, object], moved: list[bytes]
) -> None:
    ch.declare_queue("q")
    ch.declare_queue("other", durable=True, arguments=arguments)
    ch.publish(b"0", key="other")
    ch.fill("q", b"1", b"2", b"3", properties=PERSISTENT)
    move = begin(node, "q", "other")
    carry_out(node, move)
    move.end()
    assert ch.get_bodies("other") == [b"0", *moved]
    assert moved + ch.get_bodies("q") == [b"1", b"2", b"3"]


@pytest.mark.parametrize(("arguments", "kept"), [({}, [b"m"]), (TO_DEAD, [])])
def test_a_target_with_a_ttl_of_0_needs_a_dead_letter_exchange(
    ch: Channel, node: MemoryNode, arguments: dict[str, object], kept: list[bytes]
) -> None:
    ch.declare_queue("q")
    ch.declare_queue("other", arguments={"x-message-ttl": 0, **arguments})
    ch.fill("q", b"m")
    move = begin(node, "q", "other")
    carry_out(node, move)
    move.end()
    assert ch.get_bodies("q") == kept
    assert ("time to live of 0" in move.warning()) == (not kept)


def test_a_moved_dead_letter_starts_a_new_history(ch: Channel, node: MemoryNode) -> None:
    ch.declare_queue("parked")
    for name, target in (("first", "second"), ("second", "parked")):
        route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
        ch.declare_queue(name, arguments={**route, "x-message-ttl": 100})
    ch.fill("first", b"m")
    for _ in range(2):
        node.advance(1)
        move = begin(node, "parked", "first")
        carry_out(node, move)
        move.end()
        assert move.moved_count == 1
    node.advance(1)
    assert ch.get_bodies("parked") == [b"m"]


def test_a_move_warns_about_pending_dead_letters_that_it_cannot_move(
    ch: Channel, node: MemoryNode
) -> None:
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    ch.declare_queue("other")
    reject(ch, BODIES)
    move = begin(node, "q", "other")
    carry_out(node, move)
    move.end()
    assert move.warning().startswith("3 dead letters were not moved")


def test_a_move_does_not_count_as_a_consumer_of_its_source(ch: Channel, node: MemoryNode) -> None:
    for name in ("q", "other"):
        ch.declare_queue(name)
    ch.fill("q", b"1")
    sample(node)
    move = begin(node, "q", "other")
    carry_out(node, move)
    move.end()
    ch.fill("q", b"2")
    sample(node)
    assert [each.kind for each in problems_of(node.broker, node.queue("q"))] == ["unconsumed"]


def test_dead_letters_that_were_moved_count_as_work(ch: Channel, node: MemoryNode) -> None:
    for name in ("first", "second"):
        ch.declare_queue(name)
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "first"}
    ch.declare_queue("q", arguments=route)
    ch.fill("q", b"1")
    ch.reject(ch.must_get("q").tag, requeue=False)
    assert purpose_of(node.queue("first"), False) == Purpose.DEAD_LETTERS
    carry_out(node, begin(node, "first", "second"))
    assert purpose_of(node.queue("second"), False) == Purpose.WORK
