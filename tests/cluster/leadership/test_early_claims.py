"""The claims of many clients are sent to a reconnected leader over several turns."""

import pytest
from pamqp.commands import Basic, Channel

from amqbroker.sessions.registry import registry_of
from tests.support.client import ack_frame, method
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT

pytestmark = pytest.mark.long


WORKERS = 12
STEPS = 2


class SmallBudgetCluster(MemoryCluster):
    def steps_per_turn(self, node):
        return STEPS


@pytest.fixture
def cluster():
    return SmallBudgetCluster()


@pytest.fixture
def workers(cluster):
    """Channels on node `c` that each hold one message of a queue that `b` leads."""
    publisher = declared(cluster, "b")
    workers = [channel(cluster, "c") for _ in range(WORKERS)]
    for worker in workers:
        worker.qos(1)
        worker.consume("q")
    for _ in workers:
        publisher.publish(key="q", properties=PERSISTENT)
    cluster.advance(1.0)
    assert [worker.expect_delivery().tag for worker in workers] == [1] * WORKERS
    return workers


def claimed(cluster):
    """Return the clients of `c` that have a session on `b`."""
    return [
        each
        for each in registry_of(broker(cluster, "c")).local_clients()
        if "b" in each.remote_sessions
    ]


def begin_reconnecting(cluster):
    """Reset the connection from `c` to `b`, and run until the first claims have been sent."""
    broker(cluster, "c").cluster.cluster.connection_closed("b", cluster.now)
    for _ in range(100):
        if claimed(cluster):
            break
        cluster.turn()
    assert 0 < len(claimed(cluster)) < WORKERS
    assert not broker(cluster, "c").cluster.is_up("b")


def check_nothing_is_redelivered(cluster, workers, leader="b"):
    cluster.advance(8.0)
    for worker in workers:
        assert not worker.peer.waiting()
        worker.ack(1)
    cluster.advance(0.5)
    found = queue(cluster, leader)
    assert (found.ready_count(), found.unacked_count) == (0, 0)
    assert len(found.consumers.all) == len(workers)
    at_rest.check_nothing_is_under_way(cluster)


def test_a_turn_sends_the_claims_of_only_a_few_clients(cluster, workers):
    begin_reconnecting(cluster)
    while (before := len(claimed(cluster))) < WORKERS:
        assert cluster.turn()
        assert len(claimed(cluster)) - before <= 2 * STEPS
    check_nothing_is_redelivered(cluster, workers)


def test_a_delivery_that_was_lost_in_transit_keeps_its_place(cluster):
    publisher, worker = channel(cluster, "b"), channel(cluster, "c")
    publisher.declare_queue("q")
    worker.qos(2)
    worker.consume("q")
    publisher.declare_queue("other")
    for _ in range(WORKERS):
        channel(cluster, "c").consume("other")
    cluster.late = {("b", "c")}
    for body in (b"1", b"2", b"3"):
        publisher.publish(body, key="q")
    cluster.late, cluster.cuts = set(), {frozenset("bc")}
    cluster.advance(0.2)
    cluster.cuts = set()
    cluster.advance(1.0)
    assert [worker.expect_delivery().body for _ in range(2)] == [b"1", b"2"]


def test_a_close_does_not_overtake_an_ack_that_follows_the_claim(cluster, workers):
    begin_reconnecting(cluster)
    close = method(1, Channel.Close(200, "", 0, 0))
    claimed(cluster)[0].receive(ack_frame(1, False) + close)
    cluster.advance(1.0)
    workers[0].expect(Channel.CloseOk)
    assert queue(cluster, "b").traffic.acknowledged == 1
    check_nothing_is_redelivered(cluster, workers[1:])


def test_clients_continue_if_the_connection_breaks_during_the_claims(cluster, workers):
    begin_reconnecting(cluster)
    claimed(cluster)[0].receive(method(1, Basic.Qos(prefetch_count=1)))
    cluster.turn()
    cluster.nodes["b"].stop()
    cluster.run()
    workers[0].expect(Basic.QosOk)
    cluster.advance(8.0)
    cluster.nodes["b"].start()
    check_nothing_is_redelivered(cluster, workers, queue(cluster, "c").leader)
