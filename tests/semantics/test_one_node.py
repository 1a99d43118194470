"""RabbitMQ's clustering features on a single node."""

import pytest
from pamqp.commands import Basic, Connection

from tests.support.peer import CAPABILITIES

from .conftest import Bench

PERSISTENT = Basic.Properties(delivery_mode=2)


def test_an_alarm_blocks_every_publisher(memory_bench: Bench) -> None:
    capabilities = {**CAPABILITIES, "connection.blocked": True}
    peers = [memory_bench.connect(capabilities=capabilities) for _ in range(3)]
    channels = [peer.open_channel() for peer in peers]
    memory_bench.node.break_disk()
    for ch in channels:
        ch.publish(b"m", key="q")
        assert ch.peer.expect(Connection.Blocked).reason == "low on disk"


@pytest.mark.parametrize("clean", [True, False], ids=["clean", "unclean"])
def test_a_durable_queue_is_never_down(memory_bench: Bench, clean: bool) -> None:
    """A standalone broker has no other node on which the queue could be unavailable."""
    memory_bench.channel().declare_queue("q", durable=True)
    memory_bench.broker.restart(clean=clean)
    ch = memory_bench.channel()
    assert ch.declare_queue("q", passive=True).message_count == 0
    ch.declare_queue("q", durable=True)


def test_cancel_on_ha_failover_is_accepted(bench: Bench) -> None:
    ch = bench.channel()
    queue = bench.name()
    ch.declare_queue(queue)
    ch.consume(queue, "c", arguments={"x-cancel-on-ha-failover": True})
    ch.publish(b"m", key=queue)
    ch.expect_delivery(b"m", "c")
