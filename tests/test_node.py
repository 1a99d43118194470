"""The node as a deterministic state machine, and its contract with the I/O layer."""

import gc
from random import Random

import pytest
from msgspec import structs
from pamqp import base, body, commands, frame, header

from amqbroker.auth.passwords import rabbit_hash, verify
from amqbroker.config import Config, Store
from amqbroker.node import Node, PeerInfo
from amqbroker.queues.delivery import OUTPACED_BACKLOG_MIN
from amqbroker.queues.queue import Queue
from amqbroker.sessions.registry import registry_of
from amqbroker.store.journal.journal import Journal
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode, items
from tests.support.peer import PROTOCOL_HEADER, Channel
from tests.support.transports import NodeTransport

FIXED_HASH = rabbit_hash(b"fixed", b"salt")
PEER = PeerInfo("127.0.0.1", 40001, "127.0.0.1", 5672)


@pytest.fixture
def node() -> MemoryNode:
    """A new in-memory node."""
    return MemoryNode()


@pytest.fixture
def ch(node: MemoryNode) -> Channel:
    """An open channel on a new connection."""
    return node.channel()


def _node(seed: int = 1) -> Node:
    return Node(Config(), Journal(), None, Random(seed), 0.0)


def _script() -> list[bytes]:
    """Return one client's input: a handshake, declarations, a consumer and publishes."""

    def on(channel: int, *methods: base.Frame) -> bytes:
        return b"".join(frame.marshal(method, channel) for method in methods)

    properties = commands.Basic.Properties(delivery_mode=2)
    content = on(1, commands.Basic.Publish(routing_key="q"))
    content += frame.marshal(header.ContentHeader(0, 3, properties), 1)
    content += frame.marshal(body.ContentBody(b"abc"), 1)
    return [
        PROTOCOL_HEADER,
        on(
            0,
            commands.Connection.StartOk({}, "PLAIN", "\0guest\0guest", "en_US"),
            commands.Connection.TuneOk(2047, 131072, 0),
        ),
        on(0, commands.Connection.Open()),
        on(1, commands.Channel.Open(), commands.Queue.Declare(), commands.Confirm.Select()),
        on(1, commands.Queue.Declare(queue="q", durable=True)),
        on(1, commands.Basic.Consume(queue="q", no_ack=True)),
        content * 3,
        on(1, commands.Queue.Declare(queue="missing", passive=True)),
    ]


def _play(node: Node, steps: list[bytes]) -> tuple[bytes, bytes, list[str]]:
    """Feed the node one read per turn, and return its output, journal and log."""
    output = b""
    journal = b""
    lines = []
    node.client_connected(1, PEER, 0.0)
    for now, data in enumerate(steps, 1):
        node.client_received(1, data, float(now))
        node.end_turn(float(now))
        for check in node.take_password_checks(2):
            right = verify(check.stored_hash, check.password)
            node.password_checked(check, right, float(now))
        while (batch := node.take_batch(float(now))) is not None:
            journal += b"".join(batch.chunks)
            node.journal_synced(batch.position)
        while node.has_work():
            node.end_turn(float(now))
        for connection_id in node.outputs():
            output += b"".join(node.take_output(connection_id))
        lines += [line.text for line in node.take_log_lines()]
    return output, journal, lines


def test_the_same_inputs_give_the_same_outputs() -> None:
    first, second = _play(_node(), _script()), _play(_node(), _script())
    assert first == second
    assert len(first[0]) > 500
    assert first[0] != _play(_node(2), _script())[0], "the seed makes up the names"


@pytest.mark.parametrize("size", [1, 7, 4096])
def test_the_output_is_independent_of_read_boundaries(size: int) -> None:
    # Omit the final channel error, which requeues whatever is still undelivered.
    script = _script()[:-1]
    whole = b"".join(script[2:])
    cut = [whole[at : at + size] for at in range(0, len(whole), size)]
    output = _play(_node(), script[:2] + cut)[0]
    assert _without_confirms(output) == _without_confirms(_play(_node(), script)[0])


def _without_confirms(output: bytes) -> list[str]:
    """Return the sent methods except confirms, whose grouping depends on the batches."""
    found = []
    while output:
        used, channel, value = frame.unmarshal(output)
        output = output[used:]
        if isinstance(value, base.Frame) and not isinstance(value, commands.Basic.Ack):
            found.append(f"{channel} {value.name} {list(value)}")
    return found


def test_a_connection_name_has_the_remote_and_local_address() -> None:
    assert str(PEER) == "127.0.0.1:40001 -> 127.0.0.1:5672"


def test_queries_about_an_unknown_connection_are_safe() -> None:
    node = _node()
    assert node.take_output(5) == []
    assert node.must_close(5)
    assert not node.must_pause(5)
    assert not node.must_yield(5)
    assert not node.awaits_large_frame(5)


def test_pending_output_is_reported_only_once() -> None:
    node = _node()
    node.client_connected(1, PEER, 0.0)
    node.client_received(1, PROTOCOL_HEADER, 0.0)
    assert node.outputs() == [1]
    assert node.outputs() == []
    assert node.take_output(1) != []
    assert node.take_output(1) == []


def test_the_next_deadline_is_the_earliest_timer_or_journal_flush(
    node: MemoryNode, ch: Channel
) -> None:
    assert node.node.next_deadline() is None
    ch.declare_queue("q", durable=True, arguments={"x-expires": 10_000})
    ch.fill("q", b"m", properties=PERSISTENT)
    assert node.node.next_deadline() == pytest.approx(node.now + 10.0)
    ch.ack(ch.must_get("q").tag)
    deadline = node.node.next_deadline()
    assert deadline is not None
    assert node.now < deadline <= node.now + 0.1
    node.advance(0.2)
    assert node.node.next_deadline() == pytest.approx(node.now + 9.8)


def test_a_confirm_is_sent_as_soon_as_its_own_batch_is_synced(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    ch.confirm()
    node.disk_is_slow = True
    ch.publish(b"0", key="q", properties=PERSISTENT)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    batch = node._batch
    assert batch is not None
    node.paused = True
    node._disk.write(batch)
    node._batch = None
    node.node.journal_synced(batch.position)
    node.settle()
    node.take_output(ch.peer)
    (ack,) = items(ch)
    assert isinstance(ack, commands.Basic.Ack)
    assert (ack.delivery_tag, ack.multiple) == (1, False)


def test_a_disk_failure_nacks_all_pending_publishes(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", durable=True)
    ch.confirm()
    node.disk_is_slow = True
    for number in range(3):
        ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
    node.break_disk()
    (nack,) = items(ch)
    assert isinstance(nack, commands.Basic.Nack)
    assert (nack.delivery_tag, nack.multiple) == (3, True)
    assert any("no space left on device" in line for line in node.log_lines)
    assert node.node.take_batch(node.now) is None


def test_a_graceful_shutdown_persists_the_redelivered_flag(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"m", properties=PERSISTENT)
    ch.must_get("q")
    node.node.shut_down("shutdown", node.now)
    node.run()
    assert ch.peer.expect(commands.Connection.Close).reply_code == 320
    assert registry_of(node.broker).clients != {}
    ch.peer.send(0, commands.Connection.CloseOk())
    ch.peer.expect_dropped()
    assert registry_of(node.broker).clients == {}
    node.node.stop(node.now)
    node.run()
    node.restart(clean=False)
    assert node.channel().must_get("q").redelivered


def test_an_internal_error_closes_the_connection_with_541(node: MemoryNode, ch: Channel) -> None:
    client = node.core_client(ch.peer)
    node.node.client_failed(client.id, node.now)
    node.run()
    ch.peer.expect_connection_close(
        541, "INTERNAL_ERROR - an internal error occurred, see the broker's log"
    )


@pytest.mark.parametrize("state", ["running", "closing"])
def test_a_half_closed_connection_stays_open_only_while_closing(
    node: MemoryNode, ch: Channel, state: str
) -> None:
    client = node.core_client(ch.peer)
    if state == "closing":
        ch.send(commands.Channel.Open())
    assert node.node.client_input_ended(client.id, node.now) == (state == "closing")


def test_acks_are_journaled_after_the_configured_settle_delay() -> None:
    class Late(MemoryNode):
        @staticmethod
        def _config() -> Config:
            return structs.replace(MemoryNode._config(), store=Store(settle_delay_ms=900))

    node = Late()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"m", properties=PERSISTENT)
    ch.must_get("q", no_ack=True)
    journal = node.broker.journal
    deadline = journal.deadline()
    assert deadline == pytest.approx(node.now + 0.9)
    written = journal.position
    node.advance(0.8)
    assert journal.position == written
    node.advance(0.2)
    assert journal.position > written


@pytest.mark.nightly
def test_a_released_node_and_its_queues_are_garbage_collected() -> None:
    node = MemoryNode()
    channel = node.channel()
    channel.declare_queue("waits here")
    channel.fill("waits here", b"x")
    channel.declare_queue("is out")
    channel.fill("is out", b"x")
    channel.must_get("is out")
    for name in ("is being written", "waits for the disk"):
        channel.declare_queue(name, durable=True)
    node.disk_is_slow = True
    for name in ("is being written", "waits for the disk"):
        channel.publish(b"x", key=name, properties=PERSISTENT)
        node.run()
    node.node.release()
    del node, channel
    gc.collect()
    names = [found.name for found in gc.get_objects() if isinstance(found, Queue)]
    for name in ("waits here", "is out", "is being written", "waits for the disk"):
        assert name not in names


def test_a_publisher_yields_to_consumers_that_it_outruns(node: MemoryNode) -> None:
    consumer = node.channel()
    consumer.declare_queue("q")
    consumer.qos(10)
    consumer.consume("q", "c")
    publisher = node.channel()
    outrun(node, publisher)
    assert must_yield(node, publisher)
    assert not must_yield(node, consumer), "it does not publish"
    node.now += 0.01
    publisher.publish(key="q")
    node.run()
    assert not must_yield(node, publisher), "nobody acks: it would wait for nothing"
    consumer.ack(1)
    node.run()
    assert must_yield(node, publisher), "the consumer is at work"


def test_a_publisher_does_not_yield_to_a_consumer_on_its_own_connection(node: MemoryNode) -> None:
    """The client may not read while it writes, so pausing its input could deadlock."""
    worker, publisher = node.channel(), node.channel()
    worker.declare_queue("q")
    worker.fill("q", *[bytes(200_000)] * 5)
    publisher.publish(key="nobody")
    node.paused = True
    worker.send(commands.Basic.Consume(queue="q"))
    node.settle()
    assert must_yield(node, publisher)
    assert not must_yield(node, worker)


def outrun(node: MemoryNode, publisher: Channel) -> None:
    """Publish so many messages in one turn that the publisher counts as outpacing the consumers."""
    node.paused = True
    for _ in range(OUTPACED_BACKLOG_MIN + 20):
        publisher.publish(key="q")
    node.paused = False
    node.run()


def must_yield(node: MemoryNode, channel: Channel) -> bool:
    """Return whether the channel's connection must yield to consumers."""
    assert isinstance(channel.peer.transport, NodeTransport)
    return node.node.must_yield(channel.peer.transport._id)
