"""An import works in bounded steps, and is confirmed only once it is durable."""

from amqbroker.transfer.imports import STEP_COUNT, Import, Parts
from amqbroker.transfer.packed_messages import pack_prefix
from amqbroker.wire.properties import encode_header
from tests.support.node import core

PERSISTENT = pack_prefix(b"\0\1q", encode_header(1, {"delivery_mode": 2}), 1) + b"m"


def import_of(node, packed):
    parts = Parts(body_bytes_max=1)
    parts.add(packed, more=False)
    return Import(core(node.node), node.queue("q"), parts)


def test_a_batch_takes_several_steps_and_waits_for_the_disk(node, ch):
    ch.declare_queue("q", durable=True)
    batch = import_of(node, PERSISTENT * (STEP_COUNT + 1))
    batch.step()
    assert (batch.count, batch.is_published(), batch.is_confirmed()) == (STEP_COUNT, False, False)
    node.run()
    batch.step()
    assert (batch.is_published(), batch.is_confirmed()) == (True, False)
    node.run()
    assert (batch.is_confirmed(), batch.error) == (True, "")
    node.restart(clean=False)
    assert node.queue("q").ready_count() == STEP_COUNT + 1


def test_a_deleted_queue_ends_the_batch(node, ch):
    ch.declare_queue("q")
    batch = import_of(node, PERSISTENT)
    ch.delete_queue("q")
    batch.step()
    assert (batch.count, batch.error, batch.is_invalid) == (0, "queue 'q' was deleted", False)
