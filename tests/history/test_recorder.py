"""The recorder reads the levels of queues for the charts."""

from amqbroker.history.recorder import ChartRecorder
from amqbroker.history.rows import key_of
from amqbroker.management.access.vhosts import add_vhost, delete_vhost
from amqbroker.sessions.monitoring.sampling import SamplingPass
from tests.support.node import MemoryNode


def test_the_waiting_time_includes_blocked_messages():
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", arguments={"x-group-header": "customer"})
    ch.consume("q")
    for _ in range(2):
        ch.publish(key="q", headers={"customer": "ann"})
    ch.expect_delivery()
    sampling = SamplingPass(node.broker)
    while sampling.step():
        pass
    node.advance(10)
    recorder = ChartRecorder(node.broker, 0, 1000)
    recorder._read_queue(node.queue("q"), 1000)
    assert recorder.queues._levels[key_of("/", "q")] == (1, 1, 990)


def test_a_deleted_virtual_host_is_forgotten_even_if_it_never_had_a_message():
    node = MemoryNode()
    recorder = ChartRecorder(node.broker, 0, 1000)
    list(recorder.read(1000))
    keys = list(recorder._counts)
    add_vhost(node.broker, "unused")
    list(recorder.read(1060))
    delete_vhost(node.broker, "unused")
    list(recorder.read(1120))
    assert list(recorder._counts) == keys
