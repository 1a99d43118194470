"""Towards a leader of 0.9, which requeues at the removal, Celery's workers are cancelled."""

import pytest
from pamqp.commands import Basic

from amqbroker.cluster.clients.older_peers import DEADLINE_RELEASE
from amqbroker.releases import OLDEST_PEER_RELEASE
from tests.support.cluster.absences import pause, seen, wake
from tests.support.cluster.access import channel
from tests.support.cluster.versions import PREVIOUS_VERSION, run_version

TASK = {"task": "t", "lang": "py"}


def hold_task(cluster, headers, arguments=None, control_queue=""):
    """Return a worker on c that holds a task of a queue that b leads."""
    worker, publisher = channel(cluster, "c"), channel(cluster, "b")
    publisher.declare_queue("q", durable=True, arguments=arguments)
    if control_queue:
        worker.declare_queue(control_queue, auto_delete=True)
        worker.consume(control_queue, no_ack=True)
    worker.consume("q")
    publisher.publish(b"task", key="q", properties=Basic.Properties(headers=headers))
    worker.expect_delivery()
    return worker


def test_the_module_is_still_needed():
    assert OLDEST_PEER_RELEASE < DEADLINE_RELEASE, "delete cluster/clients/older_peers.py"


@pytest.mark.parametrize("fault", ["pause", "isolation"])
@pytest.mark.parametrize("is_older", [True, False])
def test_only_a_worker_of_an_older_leader_is_cancelled(cluster, is_older, fault):
    if is_older:
        run_version(cluster, "b", PREVIOUS_VERSION)
    worker = hold_task(cluster, TASK)
    if fault == "pause":
        pause(cluster, "c")
        wake(cluster)
    else:
        cluster.cuts = {frozenset("ac"), frozenset("bc")}
        cluster.advance(5.0)
    assert seen(worker) == [Basic.Cancel] * is_older


def test_another_message_is_not_claimed_from_an_older_leader(cluster):
    """That leader would take it for a lost task, and cancel the consumer."""
    run_version(cluster, "b", PREVIOUS_VERSION)
    worker = hold_task(cluster, {"task": "not Celery's"})
    pause(cluster, "c")
    wake(cluster)
    assert seen(worker) == [b"task"]


@pytest.mark.parametrize("control_queue", ["w.celery.pidbox", "w.control"])
def test_a_replicated_queues_worker_is_recognized_by_its_control_queue(cluster, control_queue):
    run_version(cluster, "b", PREVIOUS_VERSION)
    worker = hold_task(cluster, TASK, {"x-queue-type": "quorum"}, control_queue)
    cluster.cuts = {frozenset("ac"), frozenset("bc")}
    cluster.advance(5.0)
    assert seen(worker) == [Basic.Cancel] * control_queue.endswith("pidbox")


def test_an_older_nodes_worker_is_cancelled_if_its_task_was_requeued(cluster):
    run_version(cluster, "c", PREVIOUS_VERSION)
    worker = hold_task(cluster, TASK)
    cluster.cuts = {frozenset("bc")}
    cluster.advance(5.0)
    cluster.nodes["b"].node.broker.cluster.declare_dead("c")
    cluster.advance(0.3)
    cluster.cuts = set()
    cluster.advance(2.0)
    assert seen(worker) == [Basic.Cancel]
