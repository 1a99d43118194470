"""A real broker reads large messages from disk whole, and reuses their memory."""

import sys
from pathlib import Path
from random import Random

import pytest

from amqbroker.store.format.split_block import SPLIT_BYTES_MIN
from tests.support.messages import PERSISTENT
from tests.support.polling import wait_until
from tests.support.process import broker_process

BODIES = [b"first", Random(1).randbytes(SPLIT_BYTES_MIN + 1), b"last"]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["classic", "stream"])
def test_a_paged_out_huge_message_is_delivered_whole(tmp_path, kind):
    with broker_process(tmp_path, memory={"queue_bytes_max": 1 << 20}) as broker:
        channel = broker.channel()
        channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
        channel.confirm()
        for body in BODIES:
            channel.publish(body, key="q", properties=PERSISTENT)
        channel.expect_confirms(len(BODIES))
        wait_until(
            lambda: sum(x.stat().st_size for x in tmp_path.glob("queues/*")) > len(BODIES[1]),
            "the message is paged out",
        )
        broker.restart(kill=False)
        assert "last" in broker.control("peek", "q", "--count", "3")
        channel = broker.channel()
        channel.qos(3)
        channel.consume("q", arguments={"x-stream-offset": "first"} if kind == "stream" else {})
        assert [channel.expect_delivery().body for _ in BODIES] == BODIES
        assert not broker.find_log("damaged|ends early")


def peak_bytes(broker):
    return 1024 * int(Path(f"/proc/{broker.pid}/status").read_text().split("VmHWM:")[1].split()[0])


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and glibc")
@pytest.mark.parametrize("encryption", [{}, {"keys": "ab" * 32}], ids=["plain", "encrypted"])
def test_a_backlog_of_large_messages_is_read_in_the_memory_of_a_few(tmp_path, encryption):
    body, count = bytes(8 << 20), 20
    settings = {"memory": {"queue_bytes_max": 1 << 20}, "encryption": encryption}
    with broker_process(tmp_path, **settings) as broker:
        channel = broker.channel()
        channel.declare_queue("q", durable=True)
        channel.confirm()
        for _ in range(count):
            channel.publish(body, key="q", properties=PERSISTENT)
        channel.expect_confirms(count)
        broker.restart(kill=False)
        channel = broker.channel()
        Path(f"/proc/{broker.pid}/clear_refs").write_text("5")
        before = peak_bytes(broker)
        channel.qos(1)
        channel.consume("q")
        for _ in range(count):
            channel.ack(channel.expect_delivery().tag)
        print("COPIES", (peak_bytes(broker) - before) / len(body))
        assert peak_bytes(broker) - before < 6 * len(body)
