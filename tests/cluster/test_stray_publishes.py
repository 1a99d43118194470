"""A mirror that drops an unconfirmed publish must not take its repetition for a duplicate."""

from amqbroker.cluster.links import protocol
from amqbroker.cluster.replication.catch_up import CatchUp
from amqbroker.cluster.replication.placement import Placements
from amqbroker.queues.copies import attach
from tests.cluster.nodes import MemoryCluster
from tests.cluster.test_sessions import PERSISTENT, broker, channel, queue
from tests.interpreted import needs_interpreted


@needs_interpreted
def test_a_mirror_that_missed_a_whole_term_forgets_the_number_of_a_publish_that_it_drops(
    monkeypatch,
):
    """The leaders are b, a, d and c. Node c has the publish from b, does not follow a, and drops it
    for d, which fails before it has sent its own copy."""
    cluster = MemoryCluster("abcd")
    arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": 4}
    channel(cluster, "b").declare_queue("q", durable=True, arguments=arguments)
    cluster.advance(1.0)
    ch = channel(cluster, "c")
    ch.confirm()
    cluster.late = {("b", "a"), ("b", "d")}
    ch.publish(b"m", key="q", properties=PERSISTENT)
    cluster.advance(0.2)

    def fail(node, successor):
        monkeypatch.setattr(Placements, "next_leader", lambda *_: successor)
        cluster.nodes[node].stop()
        cluster.until(lambda: queue(cluster, "c").leader == successor)
        cluster.advance(0.6)

    with monkeypatch.context() as patch:
        patch.setitem(broker(cluster, "c").others._handlers, protocol.FOLLOW, lambda *_: None)
        fail("b", "a")
    with monkeypatch.context() as patch:
        patch.setattr(CatchUp, "step", lambda self: 0)
        fail("a", "d")
        assert attach(queue(cluster, "c").line, None).indexes() == []
        fail("d", "c")
    for node in "abd":
        cluster.nodes[node].start()
    cluster.advance(8.0)
    answer = ch.peer.next_item(ch.number, 0)
    assert (answer.name, ch.get_bodies("q")) in (("Basic.Ack", [b"m"]), ("Basic.Nack", []))
