"""Journal batches wait for acknowledgements only while these arrive faster than the disk writes.

The detection of input bursts, whose journal batches may be written on the event loop.

That is allowed only when a burst has ended and comes from the only active client.
"""

import anyio
import pytest

from amqbroker.server.loop.batch_timing import (
    BURST_BYTES_MAX,
    BURST_BYTES_MIN,
    ENTRIES_MAX,
    SCORE_MIN,
    SOLE_BURSTS_MIN,
    WAIT_MAX_S,
    WAITS_MAX,
    AckWait,
    Bursts,
)
from amqbroker.server.loop.runner import Runner
from tests.server.empty_files import read_nothing
from tests.support.node import MemoryNode
from tests.support.polling import WAIT_S
from tests.support.store.journal import make_message

WRITE_S = 0.0003


class Traffic:
    """A durable queue whose batches are scheduled as the runner does, in simulated time."""

    def __init__(self, write_s=WRITE_S):
        memory_node = MemoryNode()
        memory_node.channel().declare_queue("q", durable=True)
        memory_node.is_unfinished = True
        self.node = memory_node.node
        self.queue = memory_node.queue("q")
        self.journal = self.node.broker.journal
        self.wait = AckWait(self.node.broker)
        self.write_s = write_s
        self.now = 0.0
        self.writes = self.vain_waits = 0

    def deliver(self):
        self.position = self.queue.line.append(make_message(b"m"), 0)
        entry = self.queue.line.ready.take()
        entry.outstanding = True
        return entry

    def send(self, count, ack_s):
        for _ in range(count):
            self._send_one(ack_s)

    def _send_one(self, ack_s):
        self.now += 1
        entry = self.deliver()
        if self.wait.postpones(self.now):
            is_in_time = self.now + ack_s <= self.wait.deadline
            self.now = min(self.now + ack_s, self.wait.deadline)
            if is_in_time:
                entry.line.release(entry)
            assert not self.wait.postpones(self.now)
            if is_in_time:
                assert self.journal.take_batch() is None
                return
            self.vain_waits += 1
        batch = self.journal.take_batch()
        assert self.journal.synced_position < self.position
        self.writes += 1
        if ack_s < self.write_s:
            entry.line.release(entry)
            self.wait.observe(self.now + ack_s, True)
        self.journal.synced(batch.position)
        self.wait.observe(self.now + self.write_s, False)
        if ack_s >= self.write_s:
            entry.line.release(entry)


def with_fast_consumer():
    traffic = Traffic()
    traffic.send(20, WRITE_S / 3)
    return traffic


def test_a_fast_consumer_saves_nearly_all_writes():
    traffic = Traffic()
    traffic.send(SCORE_MIN + WAITS_MAX, WRITE_S / 3)
    assert (traffic.writes, traffic.vain_waits) == (SCORE_MIN, 0)
    traffic.send(WAITS_MAX + 1, WRITE_S / 3)
    assert traffic.writes == SCORE_MIN + 1


@pytest.mark.parametrize(("write_s", "ack_s"), [(WRITE_S, 2 * WRITE_S), (0.02, 2 * WAIT_MAX_S)])
def test_no_batch_waits_for_a_slow_consumer(write_s, ack_s):
    traffic = Traffic(write_s)
    traffic.send(50, ack_s)
    assert (traffic.writes, traffic.vain_waits) == (50, 0)


def test_waiting_stops_when_the_consumer_slows_down():
    traffic = with_fast_consumer()
    traffic.send(50, 0.005)
    assert traffic.vain_waits == 3


@pytest.mark.parametrize("work", ["undelivered", "definition", "many"])
def test_other_work_ends_the_wait(work):
    traffic = with_fast_consumer()
    traffic.deliver()
    assert traffic.wait.postpones(traffic.now)
    if work == "undelivered":
        traffic.queue.line.append(make_message(b"m"), 0)
    elif work == "definition":
        traffic.journal.define(b"k", b"v")
    else:
        for _ in range(ENTRIES_MAX):
            traffic.deliver()
    assert not traffic.wait.postpones(traffic.now)


def test_the_runner_writes_a_message_whose_acknowledgement_never_comes():
    traffic = Traffic()
    written = []

    async def turn(runner):
        runner.end_turn()
        await runner.wait_turn()

    async def test():
        runner = Runner(
            traffic.node,
            lambda _, done: written.append(done),
            read_nothing,
            lambda *_: None,
            lambda: traffic.now,
        )
        for _ in range(20):
            entry = traffic.deliver()
            before = len(written)
            await turn(runner)
            traffic.now += WRITE_S if len(written) > before else WRITE_S / 3
            entry.line.release(entry)
            if len(written) > before:
                written[-1](None)
            await turn(runner)
            assert traffic.journal.synced_position >= traffic.position
        assert len(written) == SCORE_MIN
        traffic.deliver()
        await turn(runner)
        traffic.now += WRITE_S
        with anyio.fail_after(WAIT_S):
            while len(written) == SCORE_MIN:
                await runner.wait_turn()
        assert traffic.journal.synced_position < traffic.position
        runner.halt()

    anyio.run(test)


def send_burst(bursts, size=BURST_BYTES_MIN):
    """Send a burst from connection 1, and start a batch in the next turn."""
    bursts.record_traffic(1, size)
    bursts.end_turn()
    return bursts.start_batch()


def with_sole_client():
    bursts = Bursts()
    assert not any(send_burst(bursts) for _ in range(SOLE_BURSTS_MIN - 1))
    assert send_burst(bursts)
    return bursts


@pytest.mark.parametrize("input_bytes", [0, 8])
def test_traffic_from_another_client_resets_the_burst_count(input_bytes):
    bursts = with_sole_client()
    bursts.record_traffic(2, input_bytes)
    assert not any(send_burst(bursts) for _ in range(SOLE_BURSTS_MIN - 1))
    assert send_burst(bursts)


@pytest.mark.parametrize("size", [BURST_BYTES_MIN - 1, BURST_BYTES_MAX])
def test_input_below_or_above_the_size_limits_is_not_a_burst(size):
    assert not send_burst(with_sole_client(), size)


def test_a_burst_ends_with_the_first_turn_that_has_little_input():
    bursts = with_sole_client()
    bursts.record_traffic(1, BURST_BYTES_MIN)
    assert bursts.is_arriving()
    assert not bursts.start_batch()
    bursts.end_turn()
    assert not bursts.is_arriving()
