"""The output of all receivers together is bounded. These nodes have no spool."""

import pytest
from pamqp.commands import Basic

from amqbroker.core.resources.output_budget import FREE_BYTES
from tests.support.node import MemoryNode, items

LARGE = bytes(300_000)
LIMIT = 2 * len(LARGE)


def stall(node, ch):
    """Act as the I/O layer does when a socket has not accepted a large delivery."""
    client = node.core_client(ch.peer)
    client.set_unsent(len(LARGE))
    return client


@pytest.fixture
def full():
    """A node on which two stalled clients have used up the budget."""
    node = MemoryNode()
    node.broker.output_budgets.set_limit(LIMIT, FREE_BYTES)
    node.publisher = node.channel()
    node.channels = [node.channel(), node.channel()]
    node.stalled = [stall(node, each) for each in node.channels]
    return node


def ask(node, kind, body):
    """Publish a message, and return the channel of a new client that has asked for it."""
    ch, is_stream = node.channel(), kind == "stream"
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "stream"} if is_stream else {})
    ch.qos(1)
    if kind != "get":
        ch.consume("q")
    node.publisher.publish(body, key="q")
    node.run()
    if kind == "get":
        ch.send(Basic.Get(queue="q"))
    return ch


@pytest.mark.parametrize("kind", ["consume", "get", "stream"])
@pytest.mark.parametrize("relief", ["reads", "disconnects"])
def test_a_large_message_waits_until_there_is_room(full, kind, relief):
    ch = ask(full, kind, LARGE)
    assert items(ch) == []
    if relief == "reads":
        full.stalled[0].set_unsent(0)
    else:
        full.channels[0].peer.drop()
    full.run()
    assert [each.body for each in items(ch)] == [LARGE]


@pytest.mark.parametrize("kind", ["consume", "get", "stream"])
def test_a_small_message_does_not_wait(full, kind):
    assert [each.body for each in items(ask(full, kind, b"small"))] == [b"small"]


@pytest.mark.parametrize(("stalled_count", "delivered"), [(1, 1), (2, 0)])
def test_a_medium_message_waits_only_at_twice_the_limit(full, stalled_count, delivered):
    for _ in range(stalled_count):
        stall(full, full.channel())
    assert len(items(ask(full, "consume", bytes(2 * FREE_BYTES)))) == delivered


@pytest.mark.parametrize("method", [Basic.Consume(queue="q", nowait=True), Basic.Get(queue="q")])
def test_a_client_gets_no_message_until_its_spooled_output_is_sent(node, ch, method):
    ch.declare_queue("q")
    ch.fill("q", b"m")
    client = node.core_client(ch.peer)
    client.set_backed_up(True)
    ch.send(method)
    node.advance(1.0)
    assert items(ch) == []
    client.set_backed_up(False)
    node.run()
    assert [each.body for each in items(ch)] == [b"m"]


@pytest.mark.parametrize("kind", ["consume", "get", "stream"])
def test_slow_downloads_leave_room_for_others_during_a_disk_alarm(full, kind):
    ch = ask(full, kind, LARGE)
    budget = full.broker.output_budgets.clients
    for _ in range(10):
        full.node.limit_disk(1000)
        full.node.disk_measured(0, full.now)
        client = full.core_client(full.channel().peer)
        if client.output_share.admits(len(LARGE) * 3 // 2, lambda: None):
            client.set_unsent(len(LARGE) * 3 // 2)
    assert 2 * LIMIT < budget.used_bytes < 3 * LIMIT
    assert budget.allowance() > FREE_BYTES
    assert [each.body for each in items(ch)] == [LARGE]
    full.node.disk_measured(1 << 30, full.now)
    # Small jobs must pass until the downloads have returned the memory.
    assert budget.is_exhausted
    assert budget.allowance() > FREE_BYTES
