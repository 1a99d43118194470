"""The `redelivered` flags of a backlog across a broker crash."""

import os
import signal

import pytest
from pamqp.commands import Basic

from tests.support.process import broker_process

COUNT, DELIVERED = 1500, 300


@pytest.mark.long
@pytest.mark.skipif(not os.access("/dev/shm", os.W_OK), reason="the seal needs /dev/shm")
def test_a_kill_marks_only_the_head_of_a_backlog(tmp_path):
    with broker_process(tmp_path) as process:
        ch = process.channel()
        ch.declare_queue("q", durable=True)
        ch.confirm()
        for _ in range(COUNT):
            ch.publish(b"job", key="q", properties=Basic.Properties(delivery_mode=2))
        ch.expect_confirms(COUNT)
        for _ in range(DELIVERED):
            ch.must_get("q")
        process.send_signal(signal.SIGKILL)
        process.wait()
    with broker_process(tmp_path) as process:
        ch = process.channel()
        ch.consume("q", no_ack=True)
        marks = [ch.expect_delivery().redelivered for _ in range(COUNT)]
    assert all(marks[:DELIVERED])
    assert not any(marks[DELIVERED + 512 :])
