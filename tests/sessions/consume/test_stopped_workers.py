"""A Celery worker's orderly stop costs its prefetched tasks no attempt."""

import pytest
from pamqp.commands import Basic

from amqbroker.sessions.consume.stopped_workers import FREE_RETURNS_MAX
from tests.support.cases import long_after
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster


@pytest.mark.parametrize("node", "ab")
@long_after(
    1,
    ("header", "cancels", "deliveries"),
    [("task", True, FREE_RETURNS_MAX + 1), ("task", False, 1), ("other", True, 1)],
)
def test_only_an_orderly_stop_is_free_and_only_a_few_times(node, header, cancels, deliveries):
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    arguments = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}
    ch.declare_queue("q", arguments=arguments | {"x-delivery-limit": 0})
    ch.publish(b"m", key="q", properties=Basic.Properties(headers={header: "t"}))
    for _ in range(deliveries):
        worker = channel(cluster, node)
        tag = worker.consume("q")
        worker.expect_delivery(b"m")
        if cancels:
            worker.cancel(tag)
        worker.peer.close()
    assert ch.purge("q") == 0
