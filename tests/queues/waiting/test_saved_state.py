"""Retry delays and used tokens are exchanged with release 0.5 in that release's record."""

from amqbroker.queues.stored_state import delete_state
from amqbroker.queues.waiting import saved_state
from amqbroker.store.journal.local_records import write_local_record
from tests.queues.waiting.groups import bodies, publish
from tests.queues.waiting.retries import RETRIES, consumer, fail_all
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.cluster.versions import run_version
from tests.support.interpreted import needs_interpreted


def upgrade(node):
    """Restart from a directory that has the old record, and no state records."""
    node.advance(1.0)
    stopped = node.queue("q")
    record = saved_state.encode_carry_over(stopped)
    write_local_record(node.broker.journal, f"carry-over.{stopped.id}", record)
    delete_state(stopped)
    node.restart(clean=True)


def test_an_upgrade_makes_the_delays_and_tokens_durable(node, ch):
    ch.declare_queue("q", durable=True, arguments=RETRIES | {"x-delivery-rate": "1/d"})
    fail_all(ch, node.channel(), b"a0")
    publish(ch, b"a1")
    upgrade(node)
    node.advance(1.0)
    node.restart(clean=False)
    assert (node.queue("q").retrying_count(), bodies(consumer(node))) == (1, {})


@needs_interpreted
def test_the_delays_beyond_the_limit_end_early(node, ch, monkeypatch):
    monkeypatch.setattr(saved_state, "DELAYS_MAX", 2)
    ch.declare_queue("q", durable=True, arguments=RETRIES)
    fail_all(ch, node.channel(), b"a0", b"a1", b"a2")
    upgrade(node)
    assert any("keeps only 2 of its 3 retry delays" in line for line in node.log_lines)
    assert list(bodies(consumer(node))) == [b"a2"]


def test_a_handover_to_an_older_node_keeps_the_delay():
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **RETRIES)
    run_version(cluster, "c", "0.5.0")
    fail_all(ch, channel(cluster, "a"), b"a0")
    cluster.advance(1.0)
    delete_state(queue(cluster, "c"))
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.advance(5.0)
    assert queue(cluster, "c").retrying_count() == 1
