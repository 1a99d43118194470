"""The runner's handling of the journal, timers and password checks."""

import os
import socket
import threading
import time
from collections.abc import Iterator
from contextvars import copy_context
from pathlib import Path
from types import SimpleNamespace

import anyio
import pika
import pytest
import sniffio
from pamqp import commands
from pamqp.common import FieldTable
from pika.exceptions import ProbableAuthenticationError

from amqbroker.auth.passwords import verify
from amqbroker.console.client import ControlClient
from amqbroker.errors import DiskError
from amqbroker.runtime.scheduler import (
    Continuation,
    Signal,
)
from amqbroker.runtime.timers import TimerTarget
from amqbroker.server.auth import checks as authentication
from amqbroker.server.loop import runner, segment_reads
from amqbroker.server.loop.batch_timing import SOLE_BURSTS_MIN
from amqbroker.server.loop.pauses import SLOW_TURN_S
from amqbroker.server.loop.tasks import start
from amqbroker.server.sockets.connection import SLICE_BYTES
from amqbroker.sessions.handlers import HANDLERS
from amqbroker.testing import Broker
from amqbroker.wire import methods
from amqbroker.wire.frames import HEARTBEAT_FRAME
from tests.server.empty_files import read_nothing
from tests.support.client import method, publish
from tests.support.interpreted import needs_interpreted
from tests.support.node import MemoryNode
from tests.support.peer import Peer
from tests.support.polling import WAIT_S
from tests.support.queues.paging import fill
from tests.support.sockets import SocketTransport

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def test_persistent_publishes_are_confirmed_and_retrievable_in_order(amqp_broker: Broker) -> None:
    with pika.BlockingConnection(pika.URLParameters(amqp_broker.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        channel.confirm_delivery()
        for number in range(20):
            channel.basic_publish("", "q", str(number).encode(), PERSISTENT)
        bodies = [channel.basic_get("q", auto_ack=True)[2] for _ in range(20)]
        assert bodies == [str(number).encode() for number in range(20)]


@pytest.mark.long
@pytest.mark.amqp_broker(limits={"handshake_timeout_s": 1})
def test_an_idle_connection_is_closed_after_the_handshake_timeout(amqp_broker: Broker) -> None:
    with socket.create_connection((amqp_broker.host, amqp_broker.port), timeout=WAIT_S) as client:
        assert client.recv(1) == b""


def test_only_the_correct_password_is_accepted(amqp_broker: Broker) -> None:
    parameters = pika.URLParameters(amqp_broker.url)
    parameters.credentials = pika.PlainCredentials("guest", "wrong")
    with pytest.raises(ProbableAuthenticationError):
        pika.BlockingConnection(parameters)
    pika.BlockingConnection(pika.URLParameters(amqp_broker.url)).close()


@needs_interpreted
def test_a_failing_timer_is_logged_and_stops_no_later_one(caplog) -> None:
    node = MemoryNode()

    async def test() -> None:
        fired = anyio.Event()

        class Target(TimerTarget):
            def on_timer(self, kind: int, now: float) -> None:
                assert kind > 0, "a bug"
                fired.set()

        made = runner.Runner(node.node, lambda *_: None, read_nothing, lambda *_: None)
        for kind in range(2):
            node.broker.timers.set(made.now + 0.01 * (1 + kind), Target(), kind)
        made.end_turn()
        await fired.wait()
        made.abort()

    anyio.run(test)
    assert "an internal error occurred in a timer" in caplog.text


def test_a_batch_that_completes_after_the_runner_aborts_is_ignored() -> None:
    node = MemoryNode()
    written: list[runner.WriteCallback] = []

    async def test() -> None:
        made = runner.Runner(
            node.node, lambda _, done: written.append(done), read_nothing, lambda *_: None
        )
        node.broker.journal.define(b"k", b"v")
        made.end_turn()
        await made.wait_turn()
        made.abort()
        node.node.release()
        written[0](None)

    anyio.run(test)


@pytest.mark.parametrize(
    ("has_backlog", "bursts", "turns"), [(False, 2, 1), (True, 2, 3), (True, 9, 4)]
)
def test_a_burst_into_a_growing_backlog_briefly_postpones_the_batch(
    has_backlog: bool, bursts: int, turns: int
) -> None:
    """The journal batch starts once the input pauses, or reaches the size of one socket read."""
    node = MemoryNode()
    node.is_unfinished = True
    client = node.core_client(node.connect())
    heartbeats = b"\x08\0\0\0\0\0\0\xce" * (SLICE_BYTES // 8)
    written: list[runner.WriteCallback] = []

    async def count_turns() -> int:
        made = runner.Runner(
            node.node, lambda _, done: written.append(done), read_nothing, lambda *_: None
        )
        node.broker.journal.define(b"k", b"v")
        node.broker.memory.is_backlog_growing = has_backlog
        count = 0

        def next_turn() -> None:
            nonlocal count
            count += 1
            if written:
                made.halt()
            elif count < bursts:
                made.on_data_received(client.id, heartbeats)

        made.after_turn_callback = next_turn
        made.on_data_received(client.id, heartbeats)
        while not written:
            await made.wait_turn()
        return count

    assert anyio.run(count_turns) == turns


@pytest.mark.long
@pytest.mark.parametrize(("has_backlog", "clients"), [(True, 1), (True, 2), (False, 1)])
def test_journal_writes_block_the_event_loop_only_if_a_sole_client_publishes_to_a_backlog(
    has_backlog, clients
):
    node = MemoryNode()
    node.is_unfinished = True
    ids = [node.core_client(node.connect()).id for _ in range(clients)]
    heartbeats = b"\x08\0\0\0\0\0\0\xce" * (SLICE_BYTES // 8)
    written = []

    async def write_bursts():
        made = runner.Runner(
            node.node, lambda *task: written.append(task), read_nothing, lambda *_: None
        )
        for number in range(SOLE_BURSTS_MIN):
            node.broker.journal.define(b"k", b"%d" % number)
            node.broker.memory.is_backlog_growing = has_backlog
            made.on_data_received(ids[number % clients], heartbeats)
            while len(written) == number:
                await made.wait_turn()
            written[-1][1](None)
        made.halt()

    anyio.run(write_bursts)
    assert sum(batch.may_block for batch, _ in written) == (has_backlog and clients == 1)


@pytest.mark.long
@pytest.mark.parametrize("others", ["nobody", "client", "channel", "consumer"])
def test_a_commit_blocks_the_event_loop_only_if_nobody_else_would_wait(others):
    node = MemoryNode()
    node.is_unfinished = True
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.declare_queue("idle")
    ch.call(commands.Tx.Select(), commands.Tx.SelectOk)
    if others == "channel":
        ch.peer.open_channel()
    elif others == "consumer":
        ch.consume("idle")
    own, other = node.core_client(ch.peer).id, node.core_client(node.connect()).id
    frames = publish("", "q", b"", persistent=True) + method(ch.number, commands.Tx.Commit())
    written = []

    async def commit():
        made = runner.Runner(
            node.node, lambda *task: written.append(task), read_nothing, lambda *_: None
        )
        for number in range(SOLE_BURSTS_MIN):
            if others == "client":
                made.on_data_received(other, HEARTBEAT_FRAME)
            made.on_data_received(own, frames)
            while len(written) == number:
                await made.wait_turn()
            written[-1][1](None)
            await made.wait_turn()
        made.halt()

    anyio.run(commit)
    assert sum(batch.may_block for batch, _ in written) == (others == "nobody")


class Peers:
    """Raw clients of a broker."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._transports: list[SocketTransport] = []

    def raw(self) -> Peer:
        """Return a connected peer that has sent nothing yet."""
        self._transports.append(SocketTransport(self._broker.host, self._broker.port))
        return Peer(self._transports[-1])

    def connect(self) -> Peer:
        """Return a peer that has completed the handshake."""
        peer = self.raw()
        peer.handshake()
        return peer

    def close(self) -> None:
        """Close all sockets."""
        for transport in self._transports:
            transport.close()


@pytest.fixture
def peers(amqp_broker: Broker) -> Iterator[Peers]:
    peers = Peers(amqp_broker)
    yield peers
    peers.close()


@needs_interpreted
def test_a_turn_scheduled_from_a_threads_context_can_start_tasks(
    peers: Peers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In its worker threads, anyio clears the context variable by which sniffio finds the loop."""
    received = runner.Runner.on_data_received

    def received_in_a_thread(self: runner.Runner, connection_id: int, data: bytes) -> None:
        context = copy_context()
        context.run(sniffio.current_async_library_cvar.set, None)
        context.run(received, self, connection_id, data)

    monkeypatch.setattr(runner.Runner, "on_data_received", received_in_a_thread)
    peer = peers.raw()
    peer.greet()
    peer.log_in("guest", "wrong")
    assert peer.expect(commands.Connection.Close).reply_code == 403


class BusyJob:
    """Keeps every turn busy. Once a client's basic.qos has run, it waits for `answered`."""

    def __init__(self, channel):
        self.job = Continuation(
            channel.client.broker.scheduler.commands, Signal(), lambda: True, self.resume
        )
        self._channel = channel
        self.answered, self.ended = threading.Event(), threading.Event()
        self.was_answered = False

    def resume(self):
        if self._channel.prefetch_default:
            self.was_answered = self.answered.wait(WAIT_S)
            self.ended.set()
            return
        end = time.monotonic() + 2 * SLOW_TURN_S
        while time.monotonic() < end:
            pass
        self.job.schedule()


@needs_interpreted
def test_a_reply_does_not_wait_for_the_deferred_work_of_a_busy_node(peers, monkeypatch):
    jobs = []

    def start_job(channel, _frame):
        jobs.append(BusyJob(channel))
        jobs[0].job.schedule()
        channel.send(methods.TxSelectOk())

    monkeypatch.setitem(HANDLERS, methods.TxSelect, start_job)
    ch = peers.connect().open_channel()
    ch.call(commands.Tx.Select(), commands.Tx.SelectOk)
    ch.qos(7)
    jobs[0].answered.set()
    assert jobs[0].ended.wait(WAIT_S)
    assert jobs[0].was_answered


@needs_interpreted
def test_a_slow_password_check_does_not_block_other_clients(
    peers: Peers, monkeypatch: pytest.MonkeyPatch
) -> None:
    go = threading.Event()

    def slow_verify(stored: str | None, password: bytes) -> bool:
        go.wait(WAIT_S)
        return verify(stored, password)

    other = peers.connect().open_channel()
    monkeypatch.setattr(authentication, "verify", slow_verify)
    logging_in = [peers.raw() for _ in range(5)]
    try:
        for number, peer in enumerate(logging_in):
            peer.greet()
            # Use wrong passwords, because a correct one is cached.
            peer.log_in("guest", f"wrong {number}")
        other.declare_queue("q")
        other.publish(b"quick", key="q")
        assert other.must_get("q").body == b"quick"
        assert not logging_in[0].waiting()
    finally:
        go.set()
    for peer in logging_in:
        assert peer.expect(commands.Connection.Close).reply_code == 403


def test_publishes_that_arrive_together_share_fsyncs_and_confirms(
    peers: Peers, monkeypatch: pytest.MonkeyPatch
) -> None:
    syncs: list[int] = []
    sync = os.fdatasync

    def counted(descriptor: int) -> None:
        syncs.append(descriptor)
        sync(descriptor)

    ch = peers.connect().open_channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    data: list[bytes] = []
    monkeypatch.setattr(ch.peer, "send_raw", data.append)
    for _ in range(200):
        ch.publish(b"m", key="q", properties=commands.Basic.Properties(delivery_mode=2))
    monkeypatch.undo()
    monkeypatch.setattr(os, "fdatasync", counted)
    ch.peer.send_raw(b"".join(data))
    acks = 0
    while True:
        ack = ch.expect(commands.Basic.Ack)
        acks += 1
        if ack.delivery_tag == 200:
            break
    assert acks < 20
    assert 0 < len(syncs) < 20


def test_a_disk_read_triggered_by_another_read_starts_immediately() -> None:
    """No other event is needed to wake the runner."""
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("dead")
    dies: FieldTable = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", arguments=dies)
    memory = node.broker.memory
    memory.bytes_max = 0
    memory.segment_messages_min = 1
    ch.publish(bytes(100_000), key="q")
    tag = ch.must_get("q").tag
    node.queue("q").wake()
    node.run()
    assert memory.evicted_unacked_count == 1
    node.paused = True
    ch.reject(tag, requeue=False)
    node.hand_over()

    async def run() -> None:
        disk = node._disk
        edge = runner.Runner(node.node, lambda _batch, _done: None, no_thread, disk.read_at)
        edge.end_turn()
        with anyio.fail_after(WAIT_S):
            while not node.queue("dead").ready_count():
                await edge.wait_turn()

    async def no_thread(_name: str, _offset: int, _length: int) -> bytes:
        raise AssertionError

    anyio.run(run)


def test_an_internal_error_closes_only_the_affected_connection(
    peers: Peers, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(channel: object, frame: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setitem(HANDLERS, methods.BasicQos, broken)
    other, ch = peers.connect().open_channel(), peers.connect().open_channel()
    ch.send(commands.Basic.Qos(prefetch_count=1))
    assert ch.peer.expect(commands.Connection.Close).reply_code == 541
    other.declare_queue("q")
    other.publish(b"m", key="q")
    assert other.must_get("q").body == b"m"
    assert "an internal error closed a connection" in caplog.text


def test_a_control_command_reports_a_failed_journal_write(
    amqp_broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_descriptor: int, _chunks: list[bytes]) -> int:
        raise DiskError("the disk is full")

    with pika.BlockingConnection(pika.URLParameters(amqp_broker.url)) as connection:
        connection.channel().queue_declare("q", durable=True)
    monkeypatch.setattr(os, "writev", refuse)
    with ControlClient(Path(amqp_broker.config.data_dir), WAIT_S) as client:
        answer = client.ask("delete_queue", {"vhost": "/", "name": "q"})
        again = client.ask("delete_queue", {"vhost": "/", "name": "q"})
    text = "the change was made, but will not survive a restart: the disk is full"
    assert answer["error"] == {"code": "failed", "text": text}
    assert again["error"] == {"code": "not-found", "text": "there is no queue 'q' in vhost '/'"}


def test_cached_segments_are_read_without_threads():
    per_turn = segment_reads.CACHED_READ_BYTES_PER_TURN // segment_reads.READ_COST_BYTES
    node = MemoryNode()
    ch = node.channel()
    names = [f"q{number}" for number in range(per_turn + 10)]
    node.broker.memory.bytes_max = 0
    for name in names:
        ch.declare_queue(name)
        ch.publish(bytes(1000), key=name)
    lines = [node.queue(name).line for name in names]
    assert all(line.ready.on_disk_count == 1 for line in lines)
    node.is_unfinished = True
    node.broker.memory.bytes_max = 1 << 30
    for line in lines:
        line.read_ahead(True, False)
    loaded = []

    async def no_thread(*_):
        raise AssertionError

    async def run():
        edge = runner.Runner(node.node, lambda *_: None, no_thread, node._disk.read_at)
        edge.end_turn()
        for _ in range(2):
            await edge.wait_turn()
            loaded.append(sum(line.is_head_loaded() for line in lines))
        edge.halt()

    anyio.run(run)
    assert loaded[0] >= per_turn
    assert loaded[1] == len(names)


def test_the_event_loop_sleeps_until_a_deadline_that_is_less_than_a_millisecond_away():
    """uvloop would run such a timer at once, and again in each iteration until the deadline."""
    node = MemoryNode()
    node.is_unfinished = True
    now = node.broker.now
    node.broker.timers.set(now + 0.0002, TimerTarget(), 0)
    delays = []

    async def run():
        edge = runner.Runner(node.node, lambda *_: None, read_nothing, lambda *_: None, lambda: now)
        edge.loop = SimpleNamespace(call_later=lambda delay_s, _: delays.append(delay_s))
        edge.end_turn()
        await edge.wait_turn()
        edge.halt()

    anyio.run(run)
    assert delays == [runner.TIMER_RESOLUTION_S]


def test_turns_continue_until_messages_that_are_on_disk_have_been_evicted():
    node = MemoryNode()
    memory = node.broker.memory
    memory.unacked_scan_max, memory.segment_messages_min = 10, 2
    fill(node.channel(), *[bytes(1000)] * 200)
    memory.spill(node.queue("q").line, 0)
    node.advance(0.1)
    node.channel().consume("q")
    node.advance(1.0)
    memory.bytes_max = 0

    async def evict():
        made = runner.Runner(node.node, None, read_nothing, lambda *_: None, lambda: node.now)
        made.end_turn()
        with anyio.fail_after(WAIT_S):
            while memory.evicted_unacked_count < 200:
                await made.wait_turn()
        made.halt()

    anyio.run(evict)
    assert memory.bytes == 0


def test_reads_that_complete_together_share_a_turn_that_is_already_scheduled():
    node, names = MemoryNode(), ["q", "r", "s", "t"]
    for name in names:
        fill(node.channel(), *[bytes(1000)] * 10, queue=name)
        node.broker.memory.spill(node.queue(name).line, 0)
    node.advance(0.1)
    node.paused = True
    for name in names:
        node.queue(name).line.read_ahead(True, True)

    async def count_turns():
        turns, reads, all_started = [], [], anyio.Event()

        async def read_at(*piece):
            reads.append(piece)
            if len(reads) == len(names):
                all_started.set()
            await all_started.wait()
            made.end_turn()
            return node._disk.read_at(*piece)

        made = runner.Runner(node.node, None, read_at, lambda *_: None, lambda: node.now)
        made.after_turn_callback = lambda: turns.append(len(reads))
        async with anyio.create_task_group() as tasks:
            start(tasks, made.run)
            while any(node.queue(name).line.ready.on_disk_count for name in names):
                await made.wait_turn()
            made.halt()
            tasks.cancel_scope.cancel()
        return turns.count(len(names))

    assert anyio.run(count_turns) <= 2
