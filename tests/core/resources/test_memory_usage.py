"""Memory accounting includes every live object and no deleted one."""

from pamqp.commands import Basic

from amqbroker.core.resources.memory_usage import (
    BINDING_BYTES,
    CHANNEL_BYTES,
    CONNECTION_BYTES,
    CONSUMER_BYTES,
    ROUTE_BYTES,
    UNACKED_BYTES,
    measure_usage,
)
from amqbroker.node import PeerInfo
from amqbroker.queues.statistics.figures import DURABLE_BYTES, QUEUE_BYTES
from tests.support.node import MemoryNode


def test_memory_usage_covers_every_kind_of_object(node: MemoryNode) -> None:
    before = measure_usage(node.broker, 7)
    assert before.base == 7
    ch = node.channel()
    ch.declare_queue("q")
    ch.declare_queue("d", durable=True)
    ch.bind("q", "amq.direct", "key")
    ch.fill("q", b"1", b"2", b"3")
    ch.consume("q", "c")
    ch.expect_delivery()
    found = measure_usage(node.broker, 7)
    assert found.connections == CONNECTION_BYTES
    assert found.channels == CHANNEL_BYTES
    assert found.consumers == CONSUMER_BYTES
    assert found.queues == 2 * QUEUE_BYTES + DURABLE_BYTES
    assert found.bindings >= before.bindings + BINDING_BYTES
    assert found.routes >= ROUTE_BYTES
    assert found.unacked == 3 * UNACKED_BYTES
    assert found.messages == node.broker.memory.bytes
    assert found.total() == sum(found.by_category().values())


def test_memory_usage_excludes_deleted_objects(node: MemoryNode) -> None:
    before = measure_usage(node.broker, 0).by_category()
    ch = node.channel()
    ch.declare_queue("q")
    ch.fill("q", b"1")
    ch.delete_queue("q")
    ch.peer.close()
    after = measure_usage(node.broker, 0).by_category()
    assert after | {"routes": 0} == before | {"routes": 0}


def test_freed_memory_that_stays_resident_is_reported_as_retained(node: MemoryNode) -> None:
    node.node.start_serving(0)
    node.node.memory_measured(50_000_000, 0.0)
    assert node.node.memory_usage().retained_by_allocator == 0
    node.broker.memory.bytes += 1_000_000
    node.node.memory_measured(51_000_000, 1.0)
    node.broker.memory.bytes -= 1_000_000
    account = node.node.memory_usage()
    assert account.retained_by_allocator == 1_000_000
    assert account.total() - account.used_bytes() == 1_000_000
    # The allocator returns most of it to the system, and new messages reuse the rest.
    node.node.memory_measured(account.used_bytes() + 300_000, 2.0)
    assert node.node.memory_usage().retained_by_allocator == 300_000
    node.broker.memory.bytes += 200_000
    assert node.node.memory_usage().retained_by_allocator == 100_000
    node.broker.memory.bytes -= 200_000


def test_memory_usage_includes_partially_received_frames(node: MemoryNode) -> None:
    ch = node.channel()
    ch.declare_queue("q")
    buffers = measure_usage(node.broker, 0).buffers
    data = bytes(1000)
    ch.send(Basic.Publish(routing_key="q"))
    ch.peer.send_raw(b"\x03\x00\x01\x00\x00\x10\x00" + data)
    assert measure_usage(node.broker, 0).buffers >= buffers + 1000


def test_memory_usage_includes_the_baseline_at_startup(node: MemoryNode) -> None:
    node.node.start_serving(1_000_000)
    assert node.node.memory_usage().total() == 1_000_000
    node.channel()
    assert node.node.memory_usage().total() > 1_000_000


def test_many_connections_are_measured_in_steps(node) -> None:
    peer = PeerInfo("127.0.0.1", 1, "127.0.0.1", 2)
    connection_ids = range(1000, 1011)
    for connection_id in connection_ids:
        node.node.client_connected(connection_id, peer, node.now)
    measurement = node.node.begin_usage_measurement()
    assert measurement.step(10)
    assert measurement.usage.connections == 10 * CONNECTION_BYTES
    assert not measurement.step(10)
    assert measurement.usage.by_category() == node.node.memory_usage().by_category()
    for connection_id in connection_ids:
        node.node.client_lost(connection_id, "", node.now)
