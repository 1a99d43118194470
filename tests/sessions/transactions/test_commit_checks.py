"""A failed commit has no effect, whether its queues are local or on another node."""

import pytest
from pamqp.commands import Basic, Tx

from tests.semantics.conftest import Bench
from tests.support.cluster.memory import MemoryCluster
from tests.support.commit_errors import REFUSED, TIMED_OUT
from tests.support.transports import NodeBroker

REJECTS = {"x-overflow": "reject-publish"}
DEDUPLICATES = {"x-message-deduplication": True, "x-deduplication-header": "key"}


@pytest.fixture(params=[NodeBroker, MemoryCluster])
def bench(request):
    return Bench(request.param())


def worker(bench, **arguments):
    """Return a transactional channel, and declare the queues "free" and "out"."""
    ch = bench.channel()
    ch.declare_queue("free", durable=True)
    ch.declare_queue("out", durable=True, arguments=arguments)
    ch.call(Tx.Select(), Tx.SelectOk)
    return ch


def with_input(bench, *, gets=False):
    """Return a worker that holds the only message of "in", with tag 1 and a 1 s timeout."""
    filler = bench.channel()
    filler.declare_queue("in", durable=True, arguments={"x-consumer-timeout": 1000})
    filler.fill("in", b"input")
    ch = worker(bench)
    if gets:
        ch.must_get("in")
    else:
        ch.consume("in", "c")
        ch.expect_delivery()
    return ch


def publish(ch, *keys):
    for key in keys:
        ch.publish(b"output", key="out", properties=Basic.Properties(headers={"key": key}))


def counts(bench, *names):
    ch = bench.channel()
    return [ch.declare_queue(name, passive=True).message_count for name in names]


@pytest.mark.parametrize("gets", [False, True])
@pytest.mark.parametrize(
    "answer",
    [Basic.Ack(1), Basic.Ack(1, True), Basic.Ack(0, True), Basic.Reject(1, False)],
    ids=["ack", "multiple", "all", "reject"],
)
def test_a_commit_fails_if_a_delivery_that_it_acks_has_timed_out(bench, answer, gets):
    ch = with_input(bench, gets=gets)
    bench.advance(2)
    if not gets:
        ch.expect(Basic.Cancel)
    publish(ch, "a")
    ch.send(answer)
    ch.send(Tx.Commit())
    ch.expect_channel_close(406, TIMED_OUT)
    assert counts(bench, "in", "out") == [1, 0]


@pytest.mark.parametrize("answer", [Basic.Ack(2, True), Basic.Nack(0, True, False)])
def test_a_timed_out_delivery_that_was_already_settled_does_not_fail_a_commit(bench, answer):
    ch = bench.channel()
    ch.declare_queue("in", durable=True, arguments={"x-consumer-timeout": 1000})
    ch.fill("in", b"1", b"2")
    ch.must_get("in")
    bench.advance(2)
    ch.must_get("in")
    ch.send(answer)
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.ack(ch.must_get("in").tag, multiple=True)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert counts(bench, "in") == [0]


def test_a_commit_before_the_consumer_timeout_succeeds(bench):
    ch = with_input(bench)
    publish(ch, "a")
    ch.ack(1)
    ch.call(Tx.Commit(), Tx.CommitOk)
    bench.advance(2)
    assert counts(bench, "in", "out") == [0, 1]


def test_a_commit_fails_if_its_multiple_ack_covers_a_timed_out_delivery(bench):
    ch = with_input(bench, gets=True)
    bench.advance(2)
    ch.ack(ch.must_get("in").tag, multiple=True)
    ch.send(Tx.Commit())
    ch.expect_channel_close(406, TIMED_OUT)
    assert counts(bench, "in") == [1]


def test_a_rolled_back_late_ack_does_not_fail_the_next_commit(bench):
    ch = with_input(bench, gets=True)
    bench.advance(2)
    ch.ack(1)
    ch.call(Tx.Rollback(), Tx.RollbackOk)
    ch.nack(1)
    ch.ack(ch.must_get("in").tag)
    publish(ch, "a")
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert counts(bench, "in", "out") == [0, 1]


@pytest.mark.parametrize("limit", [{"x-max-length": 2}, {"x-max-length-bytes": 12}])
@pytest.mark.parametrize("count", [2, 3])
def test_a_commit_to_a_length_limited_queue_is_all_or_nothing(bench, limit, count):
    ch = worker(bench, **limit, **REJECTS)
    ch.publish(key="free")
    publish(ch, *"abc"[:count])
    ch.send(Tx.Commit())
    if count == 2:
        ch.expect(Tx.CommitOk)
    else:
        ch.expect_channel_close(406, REFUSED)
    assert counts(bench, "free", "out") == ([1, 2] if count == 2 else [0, 0])


def test_a_commit_too_large_to_be_atomic_is_still_checked_against_limits(bench):
    ch = worker(bench, **{"x-max-length": 0}, **REJECTS)
    ch.publish(key="free")
    publish(ch, "a")
    held = bench.node.node.registry.clients[ch.peer.transport._id].channels[1].transaction.publishes
    held[:1] *= 65_536
    ch.send(Tx.Commit())
    ch.expect_channel_close(406, REFUSED)
    assert counts(bench, "free") == [0]


def test_duplicates_in_a_commit_do_not_count_towards_the_length_limit(bench):
    ch = worker(bench, **{"x-max-length": 2}, **REJECTS, **DEDUPLICATES)
    publish(ch, "a")
    ch.call(Tx.Commit(), Tx.CommitOk)
    publish(ch, "a", "b", "b")
    ch.call(Tx.Commit(), Tx.CommitOk)
    publish(ch, "a", "b")
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert counts(bench, "out") == [2]


def test_messages_without_a_deduplication_id_count_towards_the_length_limit(bench):
    ch = worker(bench, **{"x-max-length": 1}, **REJECTS, **DEDUPLICATES)
    ch.publish(key="out")
    ch.publish(key="out")
    ch.send(Tx.Commit())
    ch.expect_channel_close(406, REFUSED)
    assert counts(bench, "out") == [0]


@pytest.mark.parametrize(("keys", "fits"), [("aaa", False), ("abc", True), ("aba", True)])
def test_blocked_messages_count_towards_the_limit_despite_an_idle_consumer(bench, keys, fits):
    ch = worker(bench, **{"x-max-length": 1, "x-group-header": "key"}, **REJECTS)
    bench.channel().consume("out", "c")
    publish(ch, *keys)
    ch.send(Tx.Commit())
    if fits:
        ch.expect(Tx.CommitOk)
    else:
        ch.expect_channel_close(406, REFUSED)
    assert counts(bench, "out") == [int(keys == "aba")]
