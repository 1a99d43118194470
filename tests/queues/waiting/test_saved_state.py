"""Retry delays outlast a clean restart and a handover, but not a crash."""

import pytest

from amqbroker.queues.waiting import saved_state
from tests.queues.waiting.groups import GROUPS, bodies, publish
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.interpreted import needs_interpreted
from tests.support.queues.paging import PagingNode

RETRIES = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}


def fail_all(ch, worker, *names):
    """Publish messages, and requeue those that the worker receives."""
    publish(ch, *names)
    worker.consume("q", "c")
    worker.cancel("c")
    worker.nack(0, multiple=True)


def consumer(node):
    worker = node.channel()
    worker.consume("q")
    return worker


@pytest.mark.parametrize("is_paged", [False, True])
def test_a_delayed_message_keeps_its_group_blocked_after_a_clean_restart(node, is_paged):
    node = PagingNode() if is_paged else node
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments=RETRIES | GROUPS)
    fail_all(ch, node.channel(), *[b"a%d" % number for number in range(300)])
    publish(ch, b"b0")
    node.advance(20.0)
    node.restart(clean=True)
    worker = consumer(node)
    node.advance(37.0)
    assert list(bodies(worker)) == [b"b0"]
    node.advance(2.0)
    assert list(bodies(worker)) == [b"a0"]


def test_a_crash_after_a_clean_restart_does_not_delay_messages_again(node, ch):
    ch.declare_queue("q", durable=True, arguments=RETRIES)
    fail_all(ch, node.channel(), b"a0")
    node.restart(clean=True)
    node.queue("q").retries.make_all_due()
    node.advance(1.0)
    node.restart(clean=False)
    assert list(bodies(consumer(node))) == [b"a0"]


@needs_interpreted
def test_the_delays_beyond_the_limit_end_early(node, ch, monkeypatch):
    monkeypatch.setattr(saved_state, "DELAYS_MAX", 2)
    ch.declare_queue("q", durable=True, arguments=RETRIES)
    fail_all(ch, node.channel(), b"a0", b"a1", b"a2")
    node.restart(clean=True)
    assert any("keeps only 2 of its 3 retry delays" in line for line in node.log_lines)
    worker = consumer(node)
    assert list(bodies(worker)) == [b"a2"]
    node.advance(61.0)
    assert list(bodies(worker)) == [b"a0", b"a1"]


def test_a_handover_keeps_the_remaining_delay():
    cluster = MemoryCluster()
    ch, worker = declared(cluster, "b", **RETRIES), channel(cluster, "c")
    fail_all(ch, channel(cluster, "a"), b"a0")
    worker.consume("q")
    cluster.advance(20.0)
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.advance(39.0)
    assert (queue(cluster, "c").leader, bodies(worker)) == ("c", {})
    cluster.advance(2.0)
    assert list(bodies(worker)) == [b"a0"]


def test_a_leader_that_restarts_and_leads_again_keeps_the_delay():
    cluster = MemoryCluster()
    ch = declared(cluster, "a", **RETRIES, **{"x-quorum-initial-group-size": 1})
    fail_all(ch, channel(cluster, "a"), b"a0")
    cluster.restart(clean=True)
    worker = channel(cluster, "b")
    worker.consume("q")
    assert bodies(worker) == {}
    cluster.advance(61.0)
    assert list(bodies(worker)) == [b"a0"]
