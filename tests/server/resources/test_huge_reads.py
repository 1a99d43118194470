"""Every reader of a real broker gets a huge message whole, although its block is split."""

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
