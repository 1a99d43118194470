"""Opening, settling and expiry of leases."""

import pytest
from pamqp.commands import Queue

from amqbroker.core.cluster_api import Redirect
from amqbroker.errors import AmqpError
from amqbroker.sessions.remote.leader_changes import release_queue
from amqbroker.sessions.transactions.buffer import ACK, REJECT, REQUEUE
from amqbroker.transfer.leases import LEASE_BYTES_MAX, Lease, Leases
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.paging import PagingNode


class Lender:
    """Opens leases on the queue `q`, and counts their wake-up callbacks in `heard`."""

    def __init__(self, node: MemoryNode) -> None:
        self.node = node
        self.leases = Leases(node.broker)
        self.heard = 0

    def open(self, name: str = "a", count: int = 10) -> Lease:
        """Open a lease, which takes ready messages or waits for some."""
        queue = self.node.queue("q")
        lease = self.leases.open(name, self.node.vhost(), queue, count, self._hear)
        self.node.run()
        return lease

    def settle(self, name: str, number: int, outcome: int) -> bool:
        """Settle leased messages, and return whether they were known."""
        is_known = self.leases.settle(self.node.queue("q"), name, number, outcome)
        self.node.run()
        return is_known

    def _hear(self) -> None:
        self.heard += 1


@pytest.fixture
def lender(node: MemoryNode) -> Lender:
    return Lender(node)


def bodies(lease: Lease) -> list[bytes]:
    return [lent.message.body for lent in lease.received_messages]


def test_a_lease_takes_ready_messages_at_once_and_settles_each_only_once(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3")
    lease = lender.open(count=2)
    assert bodies(lease) == [b"1", b"2"]
    lease.start_expiry(60)
    assert ch.get_bodies("q") == [b"3"]
    assert lender.settle("a", 1, ACK)
    assert not lender.settle("a", 1, ACK)
    assert lender.settle("a", 2, REQUEUE)
    assert not lender.settle("a", 0, ACK)
    again = lender.open("b")
    assert again.start_expiry(60)[0].redelivered
    assert node.queue("q").traffic.redelivered == 1
    assert lender.settle("b", 0, REQUEUE)
    assert lender.open("b", 1).start_expiry(60)
    assert lender.open("c").start_expiry(60) == []
    assert lender.settle("b", 0, REQUEUE)
    assert not any(lender.leases.exists(name) for name in "abc")
    message = ch.must_get("q")
    assert (message.body, message.redelivered) == (b"2", True)
    ch.ack(2)
    ch.sync("q")
    assert (node.queue("q").unacked_count, lender.leases.leased_count) == (0, 0)
    assert node.broker.timers.next_deadline() is None


def test_an_ended_lease_receives_no_messages(ch: Channel, lender: Lender) -> None:
    ch.declare_queue("q")
    lender.open().end(REQUEUE)
    assert (lender.heard, lender.leases.waiting_count) == (1, 0)
    ch.publish(b"1", key="q")
    assert ch.get_bodies("q") == [b"1"]


def test_a_waiting_lease_is_woken_once_with_all_messages_of_a_turn(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    lease = lender.open()
    assert (lender.heard, lender.leases.waiting_count) == (0, 1)
    node.paused = True
    ch.publish(b"1", key="q")
    ch.publish(b"2", key="q")
    node.paused = False
    node.run()
    assert (lender.heard, bodies(lease)) == (1, [b"1", b"2"])
    lease.start_expiry(60)
    ch.publish(b"3", key="q")
    assert [entry.message.body for entry in lease.entries.values()] == [b"1", b"2"]
    assert lender.leases.waiting_count == 0


def test_a_lease_requeued_before_its_response_returns_no_messages(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2")
    lease = lender.open()
    assert lender.settle("a", 0, REQUEUE)
    assert lease.start_expiry(10) == []
    assert node.queue("q").ready_count() == 2


def test_an_ended_lease_does_not_affect_a_new_one_with_the_same_name(
    ch: Channel, lender: Lender
) -> None:
    ch.declare_queue("q")
    first = lender.open()
    lender.settle("a", 0, REQUEUE)
    lender.open()
    assert first.start_expiry(10) == []
    ch.publish(b"1", key="q")
    assert lender.settle("a", 1, ACK)
    assert lender.settle("a", 0, REQUEUE)


def test_a_lease_takes_no_more_than_its_count(ch: Channel, lender: Lender) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2")
    lease = lender.open(count=3)
    with ch.peer.one_write():
        ch.publish(b"3", key="q")
        ch.publish(b"4", key="q")
        ch.send(Queue.Declare(queue="q", passive=True))
    assert ch.expect(Queue.DeclareOk).message_count == 1
    assert bodies(lease) == [b"1", b"2", b"3"]
    lease.end(ACK)


def test_an_empty_lease_awaits_a_page_in_only_as_the_active_consumer() -> None:
    node = PagingNode()
    ch, lender = node.channel(), Lender(node)
    ch.declare_queue("q", durable=True, arguments={"x-single-active-consumer": True})
    ch.fill("q", b"1", b"2", b"3")
    ch.qos(1)
    ch.consume("q", "c")
    ch.expect_delivery(b"1")
    node.disk_is_slow = True
    lease = lender.open()
    assert not lease.is_awaiting_disk()
    ch.cancel("c")
    assert lease.is_awaiting_disk()
    node.disk_is_slow = False
    node.run()
    assert (bodies(lease), lease.is_awaiting_disk()) == ([b"2", b"3"], False)


def test_a_lease_waits_for_the_write_of_a_horizon(node, ch, lender):
    node.is_unfinished = True
    ch.declare_queue("q", durable=True)
    with ch.peer.one_write():
        for _ in range(600):
            ch.publish(b"m", key="q", properties=PERSISTENT)
    node.disk_is_slow = True
    assert len(lender.open("first", 600).start_expiry(60.0)) < 600
    lease = lender.open()
    assert lease.is_awaiting_disk()
    node.disk_is_slow = False
    node.run()
    assert (len(bodies(lease)), lease.is_awaiting_disk()) == (10, False)


def test_consumers_and_waiting_leases_share_messages_round_robin(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    node.is_unfinished = True
    ch.declare_queue("q")
    first, second = lender.open("a"), lender.open("b")
    ch.consume("q")
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q")
    assert sorted([*bodies(first), *bodies(second), ch.expect_delivery().body]) == [
        b"1",
        b"2",
        b"3",
    ]
    assert len(first.received_messages) == len(second.received_messages) == 1


def test_an_expired_lease_requeues_its_unsettled_messages_in_order(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3")
    lender.open().start_expiry(10)
    lender.settle("a", 2, ACK)
    node.advance(9)
    assert ch.get_bodies("q") == []
    node.advance(2)
    assert not lender.settle("a", 1, ACK)
    assert ch.get_bodies("q") == [b"1", b"3"]


def test_lease_expiry_counts_as_a_failed_delivery_but_a_requeue_does_not(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    """With the retry type `failed`, only the expired message is delayed."""
    waits = {"x-delayed-retry-type": "failed", "x-delayed-retry-min": 60_000}
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum", **waits})
    ch.fill("q", b"1", b"2")
    lender.open().start_expiry(10)
    lender.settle("a", 1, REQUEUE)
    assert ch.get_bodies("q") == [b"1"]
    node.advance(11)
    assert ch.get_bodies("q") == []
    node.advance(60)
    assert ch.get_bodies("q") == [b"2"]


def test_rejected_lease_messages_are_dead_lettered(ch: Channel, lender: Lender) -> None:
    ch.declare_queue("dead")
    ch.declare_queue(
        "q", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    )
    ch.fill("q", b"1", b"2")
    lender.open().start_expiry(10)
    assert lender.settle("a", 0, REJECT)
    assert ch.get_bodies("dead") == [b"1", b"2"]


def test_settling_a_lease_counts_towards_the_turns_work(ch: Channel, lender: Lender) -> None:
    ch.declare_queue("q")
    ch.fill("q", *[b"m"] * 50)
    lender.open(count=50).start_expiry(10)
    context = lender.leases.broker.context
    before = context.budget.used
    lender.leases.settle(lender.node.queue("q"), "a", 0, ACK)
    assert context.budget.used >= before + 50


def test_a_lease_alone_does_not_trigger_auto_delete(ch: Channel, lender: Lender) -> None:
    """The queue is deleted only once it has had a real consumer."""
    ch.declare_queue("q", auto_delete=True)
    lender.open().start_expiry(10)
    ch.consume("q", "c")
    lease = lender.open()
    ch.cancel("c")
    assert ch.queue_exists("q")
    lease.start_expiry(10)
    assert not ch.queue_exists("q")


def test_deleting_the_queue_wakes_a_waiting_lease(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1")
    lender.open("a", 1).start_expiry(10)
    waiting = lender.open("b")
    ch.delete_queue("q")
    assert (lender.heard, waiting.is_waiting) == (2, False)
    assert waiting.start_expiry(10) == []
    node.advance(11)
    assert (lender.leases.leased_count, lender.leases.held_entries()) == (0, [])


def test_a_lease_is_limited_in_bytes(ch: Channel, lender: Lender, node: MemoryNode) -> None:
    node.is_unfinished = True
    ch.declare_queue("q")
    large = bytes(LEASE_BYTES_MAX // 2)
    ch.fill("q", large, large, large)
    assert len(lender.open().received_messages) == 2


def test_a_lease_on_a_remote_queue_is_redirected_to_the_leader() -> None:
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("q")
    vhost = broker(cluster, "c").vhosts["/"]
    with pytest.raises(Redirect):
        Leases(broker(cluster, "c")).open("a", vhost, vhost.queues["q"], 1, lambda: None)


def test_an_exclusive_queue_or_consumer_prevents_a_lease(ch: Channel, lender: Lender) -> None:
    ch.declare_queue("q", exclusive=True)
    with pytest.raises(AmqpError, match="locked"):
        lender.open()
    ch.delete_queue("q")
    ch.declare_queue("q")
    ch.consume("q", exclusive=True)
    with pytest.raises(AmqpError, match="exclusive use"):
        lender.open()
    assert lender.leases.waiting_count == 0


def test_lease_deliveries_are_counted_and_traced(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    ch.declare_queue("copies")
    ch.bind("copies", "amq.rabbitmq.trace", "deliver.#")
    node.vhost().trace(True)
    node.advance(1)
    ch.fill("q", b"1")
    node.advance(3)
    lender.open().start_expiry(10)
    assert node.broker.context.queueing_latency.seconds == 3
    assert ch.get_bodies("copies") == [b"1"]
    lender.settle("a", 1, ACK)
    for traffic in (node.queue("q").traffic, node.vhost().traffic):
        assert (traffic.gets - traffic.gets_no_ack, traffic.acknowledged) == (1, 1)


def test_leased_messages_are_registered_with_the_brokers_holders(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    """Compaction finds the messages through `Broker.holders()` to copy them out of old files."""
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"1")
    lender.open().start_expiry(10)
    assert lender.leases in node.broker.holders()
    assert [entry.message.body for entry in lender.leases.held_entries()] == [b"1"]


def test_a_leader_change_ends_the_queues_leases(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2")
    node.is_unfinished = True
    lender.open("a", 1).start_expiry(10)
    lease = lender.open("b")
    heard = lender.heard
    node.queue("q").resign()
    held = release_queue(node.broker, node.queue("q"))
    node.queue("q").end_serving()
    assert [(entry.message.body, entry.outstanding) for entry in held] == [
        (b"1", False),
        (b"2", False),
    ]
    assert lender.heard == heard + 1
    assert lease.start_expiry(10) == []
    assert not lender.settle("a", 1, ACK)
    assert (lender.leases.leased_count, lender.leases.waiting_count) == (0, 0)
    assert not lender.leases.exists("a")
    assert node.broker.timers.next_deadline() is None


def test_leased_messages_are_evicted_under_memory_pressure(
    ch: Channel, lender: Lender, node: MemoryNode
) -> None:
    ch.declare_queue("q")
    ch.fill("q", *[bytes(1000)] * 5)
    lender.open().start_expiry(10)
    memory = node.broker.memory
    assert memory.bytes > 5000
    memory.bytes_max, memory.segment_messages_min = 0, 2
    ch.sync("q")
    node.advance(1)
    assert memory.bytes == 0
    node.advance(10)
    assert ch.get_bodies("q") == [bytes(1000)] * 5


def test_a_lease_continues_after_a_clean_restart(node: MemoryNode, lender: Lender) -> None:
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    ch.fill("q", b"1", b"2", b"3")
    lender.open(count=2).start_expiry(60)
    node.restart(clean=True)
    lender, ch = Lender(node), node.channel()
    assert ch.get_bodies("q") == [b"3"]
    assert lender.settle("a", 1, ACK)
    node.advance(60)
    assert ch.get_bodies("q") == [b"2"]
