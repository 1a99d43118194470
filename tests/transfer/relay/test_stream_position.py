"""A link from a stream resumes at the first message that the destination has not confirmed."""

from datetime import UTC, datetime

import pytest

from amqbroker.transfer.relay.stream_position import StreamPosition
from amqbroker.transfer.relay.window import Window
from amqbroker.wire.commands import Delivery
from amqbroker.wire.outbox import Outbox
from amqbroker.wire.properties import encode_header
from tests.support.links.sites import numbers

STREAM = {"x-queue-type": "stream"}
FIRST = {"x-stream-offset": "first"}


@pytest.mark.parametrize(
    ("confirmed", "resumes_at"), [([], 10), ([2], 10), ([1, 3], 20), ([1, 2, 3], 31)]
)
@pytest.mark.parametrize("acknowledges", [False, True])
def test_the_stream_resumes_at_the_first_unconfirmed_offset(confirmed, resumes_at, acknowledges):
    position = StreamPosition("next")
    window = Window(position)
    for tag in (1, 2, 3):
        header = encode_header(0, {"headers": {"x-stream-offset": 10 * tag}})
        window.receive([Delivery(tag, False, b"\0\0", header, b"")], 0)
    window._in_flight_max = 3
    window.send(Outbox([]), 4088, True)
    for sequence in confirmed:
        window.settle(sequence, False, True)
    if acknowledges:
        window.release()
    window.on_destination_lost()
    window.clear()
    assert position.offset == resumes_at


def test_resubscribing_at_next_uses_the_time_of_the_first_subscription():
    position = StreamPosition("next")
    assert position.subscribe(1500) == {"x-stream-offset": "next"}
    assert position.subscribe(9000) == {"x-stream-offset": datetime.fromtimestamp(1, UTC)}


def test_a_saved_offset_applies_only_when_the_shovel_starts(sites):
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.send(sites.far, numbers(4))
    keys = {"src_consumer_args": FIRST}
    sites.pull(src_resume_offset=1, **keys)
    sites.pull(src_resume_offset=3, **keys)
    sites.cut()
    sites.advance(1.1)
    assert (sites.here.get_bodies("out"), sites.status.offset) == (numbers(4)[1:], 4)
    sites.pull(src_resume_offset=3, src_prefetch_count=5, **keys)
    sites.advance(1.1)
    assert sites.here.get_bodies("out") == [b"3"]


def test_a_named_shovel_reads_a_replaced_stream_from_its_start(sites):
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.pull(src_consumer_args={**FIRST, "x-stream-consumer-name": "copy"})
    sites.send(sites.far, numbers(3))
    sites.cut()
    sites.far.delete_queue("in")
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.send(sites.far, [b"new"])
    sites.advance(1.1)
    assert sites.here.get_bodies("out") == [*numbers(3), b"new"]


@pytest.mark.parametrize("is_predeclared", [False, True])
def test_a_shovel_reads_a_deleted_and_recreated_stream_from_its_start(sites, is_predeclared):
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.pull(src_consumer_args={"x-stream-offset": 1}, src_predeclared=is_predeclared)
    sites.send(sites.far, numbers(3))
    sites.far.delete_queue("in")
    sites.run()
    sites.advance(1.1)
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.send(sites.far, [b"new"])
    sites.advance(1.1)
    assert sites.here.get_bodies("out") == [b"1", b"2", b"new"]


def test_a_shovel_that_waits_for_its_stream_starts_at_the_configured_offset(sites):
    sites.pull(src_consumer_args={"x-stream-offset": 1}, src_predeclared=True)
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.send(sites.far, numbers(3))
    sites.advance(1.1)
    assert sites.here.get_bodies("out") == [b"1", b"2"]


def test_a_shovel_without_a_prefetch_limit_reads_a_stream(sites):
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.pull(src_consumer_args=FIRST, src_prefetch_count=0)
    sites.send(sites.far, numbers(3))
    assert sites.here.get_bodies("out") == numbers(3)


def test_a_shovel_is_not_reported_running_while_its_offset_is_past_the_end(sites):
    sites.far.declare_queue("in", durable=True, arguments=STREAM)
    sites.send(sites.far, numbers(3))
    sites.pull(src_consumer_args=FIRST, src_resume_offset=100)
    for _ in range(120):
        sites.wires[0].delays_replies = not sites.wires[0].delays_replies
        was_running = sites.status.state == "running"
        sites.advance(0.1)
        assert not (was_running and sites.status.state == "running" and sites.status.offset == 100)
    assert sites.here.get_bodies("out") == numbers(3)
