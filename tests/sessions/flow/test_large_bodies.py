"""The limit on the partly received bodies of all connections."""

import sys
from random import Random
from types import SimpleNamespace

import anyio
import pytest
from pamqp import body, commands, header
from pamqp.frame import marshal

from amqbroker.core.resources.memory_usage import MemoryUsage
from amqbroker.message import HUGE_BODY_BYTES
from amqbroker.server.resources import monitor
from amqbroker.server.resources.monitor import with_swap_bytes
from amqbroker.sessions.flow.large_bodies import (
    IDLE_MEASUREMENTS_MAX,
    LARGE_BYTES,
    READ_WAIT_S_MAX,
    STALLED_CHECKS,
    Upload,
)
from amqbroker.sessions.registry import registry_of
from amqbroker.wire.parser import Parser
from tests.support.client import publish
from tests.support.links.sites import LOCAL, Sites
from tests.support.queues.paging import PagingNode

PIECE, PIECES = 65_536, 32
SIZE = PIECE * PIECES
# The pool has room for half a message, and the reservations for one.
WATERMARK = 8 * SIZE


@pytest.fixture(autouse=True)
def _little_memory(node, ch):
    node.broker.alarms.memory_watermark = WATERMARK
    ch.declare_queue("q")


class Sender:
    """Publishes one large message, as fast as the node reads it."""

    def __init__(self, node, pieces=0, ch=None):
        self.node, self.ch, self.left = node, ch or node.channel(), PIECES
        self.ch.send(commands.Basic.Publish(routing_key="q"))
        self.ch.send(header.ContentHeader(0, SIZE))
        self.send(pieces)

    def is_paused(self):
        return self.node.is_held_back(self.ch.peer.transport)

    def send(self, pieces=PIECES):
        """Send up to this many pieces, and return whether the message is complete."""
        for _ in range(min(pieces, self.left)):
            if not self.is_paused():
                self.ch.send(body.ContentBody(bytes(PIECE)))
                self.left -= 1
        return self.left == 0


def crowd(node):
    """Return two senders with reservations, and one that waits."""
    senders = [Sender(node, 20) for _ in range(3)]
    assert [each.is_paused() for each in senders] == [False, False, True]
    return senders


@pytest.mark.parametrize("seed", range(3))
def test_senders_finish_within_the_limit_although_one_stalls_and_some_disconnect(node, seed):
    random, stalled = Random(seed), Sender(node, 20)
    senders, completed = [Sender(node) for _ in range(12)], 0
    limit = SIZE // 2 + 2 * SIZE + len(senders) * (LARGE_BYTES + PIECE)
    while senders:
        sender = random.choice([each for each in senders if not each.is_paused()])
        if random.random() < 0.02:
            senders.pop(random.randrange(len(senders))).ch.peer.drop()
        elif sender.send(random.randint(1, 4)):
            senders.remove(sender)
            completed += 1
        assert (
            sum(
                each.parser.unfinished_bytes() for each in registry_of(node.broker).clients.values()
            )
            <= limit
        )
    node.advance(60.0)
    assert stalled.send()
    assert node.queue("q").ready_bytes() == (completed + 1) * SIZE


def test_completed_messages_leave_the_limits_as_they_were(node):
    for _ in range(2):
        assert all(each.send() for each in crowd(node))


def test_a_small_message_does_not_wait(node, ch):
    crowd(node)
    ch.publish(bytes(LARGE_BYTES), key="q")
    assert node.queue("q").ready_count() == 1


def test_a_medium_message_does_not_wait_behind_larger_ones(node, ch):
    node.broker.alarms.memory_watermark = 32 * SIZE
    senders = [Sender(node, PIECES - 1) for _ in range(8)]
    assert senders[-1].is_paused()
    ch.send(commands.Basic.Publish(routing_key="q"))
    ch.send(header.ContentHeader(0, 8 * PIECE))
    for _ in range(8):
        assert not node.is_held_back(ch.peer.transport)
        ch.send(body.ContentBody(bytes(PIECE)))
    assert node.queue("q").ready_count() == 1


def test_a_stalled_sender_is_closed_if_others_wait_but_a_slow_one_is_not(node):
    slow, stalled, waiting = crowd(node)
    for _ in range(STALLED_CHECKS):
        assert waiting.is_paused()
        slow.send(1)
        node.advance(1.0)
    stalled.send()
    assert stalled.ch.peer.expect(commands.Connection.Close).reply_code == 506
    assert waiting.send()
    assert slow.send()
    assert node.queue("q").ready_count() == 2


def test_an_alarm_blocks_senders_in_the_middle_of_their_messages(node):
    senders = crowd(node)
    node.broker.alarms.disk_is_low = True
    node.broker.alarms_changed()
    assert not any(each.send() for each in senders)
    node.advance(60.0)
    for each in senders:
        each.ch.peer.expect(commands.Connection.Blocked)
    node.measured()
    assert all(each.send() for each in senders)
    assert node.queue("q").ready_count() == 3


def test_a_waiting_message_is_published_if_its_socket_closes_with_the_rest(node):
    waiting = crowd(node)[2]
    for _ in range(waiting.left):
        waiting.ch.send(body.ContentBody(bytes(PIECE)))
    transport = node._connections.pop(waiting.ch.peer.transport._id)
    node.node.client_lost(transport._id, "", node.now, [transport.unread])
    node.advance(0.2)
    assert node.queue("q").ready_bytes() == SIZE


@pytest.mark.parametrize("count", [4, 9])
def test_interleaved_bodies_may_exceed_a_reservation_but_not_the_watermark(node, count):
    peer = node.connect()
    node.core_client(peer).message_size_max = SIZE
    channels = [peer.open_channel() for _ in range(count)]
    senders = [Sender(node, PIECES - 1, each) for each in channels]
    assert all(each.send() for each in senders)
    if count * SIZE > WATERMARK:
        assert peer.expect(commands.Connection.Close).reply_code == 506
    assert node.queue("q").ready_count() == (0 if count * SIZE > WATERMARK else count)


def test_a_parser_does_not_keep_its_last_message():
    parser, unshared = Parser(0, SIZE), object()
    (message,) = parser.receive(publish("", "q", b"m", persistent=False))
    assert sys.getrefcount(message) == sys.getrefcount(unshared)


def measure(node, other_bytes=WATERMARK - SIZE // 2):
    """Report the memory of the incomplete bodies plus `other_bytes`, and return any alarm."""
    usage = MemoryUsage(other_bytes + node.node.large_bodies.received_bytes)
    node.node.memory_measured(usage.total(), node.now, usage)
    node.run()
    return node.node.broker.alarm_reason


def test_a_memory_alarm_lets_admitted_messages_finish_but_no_others(node):
    first, second, waiting = crowd(node)
    sibling = first.ch.peer.open_channel()
    assert measure(node, 2 * WATERMARK)
    sibling.publish(b"interleaved", key="q")
    assert [each.send() for each in (first, second, waiting)] == [True, True, False]
    first.ch.publish(b"next", key="q")
    assert not Sender(node, ch=second.ch).send()
    assert measure(node, 2 * WATERMARK)
    assert not waiting.send()
    assert node.queue("q").ready_count() == 3
    node.measured()


@pytest.mark.parametrize("seed", range(3))
def test_an_alarm_that_incomplete_bodies_cause_ends_by_itself(node, seed):
    random = Random(seed)
    senders = [Sender(node, random.randint(5, 20)) for _ in range(8)]
    assert measure(node)
    for _ in range(100):
        for each in senders:
            each.send(random.randint(1, 16))
        measure(node)
    assert node.queue("q").ready_count() == len(senders)
    assert not measure(node)


def test_an_admitted_message_waits_for_a_disk_alarm_and_then_continues(node):
    sender = Sender(node, 20)
    for is_low in (True, False):
        node.broker.alarms.disk_is_low = is_low
        assert measure(node)
        assert sender.send() != is_low
    assert node.queue("q").ready_count() == 1


@pytest.mark.parametrize("is_cause", [True, False])
def test_a_silent_sender_is_closed_only_if_bodies_cause_the_alarm_and_a_slow_one_never(
    node, is_cause
):
    slow, silent = Sender(node, 20), Sender(node, 20)
    for _ in range(STALLED_CHECKS + 2):
        assert measure(node) if is_cause else measure(node, 2 * WATERMARK)
        slow.ch.send(body.ContentBody(b"."))
        node.advance(1.0)
    assert not node.core_client(slow.ch.peer).is_closing()
    assert node.core_client(silent.ch.peer).is_closing() == is_cause


def test_a_sender_that_obeys_connection_blocked_is_neither_closed_nor_waited_for(node):
    assert measure(node, 2 * WATERMARK)
    obedient, other = Sender(node, 20), Sender(node, 20)
    for _ in range(STALLED_CHECKS + 2):
        # Without these peaks, the alarm would end by itself.
        assert measure(node, 2 * WATERMARK)
        assert measure(node, WATERMARK - WATERMARK // 20)
        other.send()
        node.advance(1.0)
    assert node.queue("q").ready_count() == 1
    assert obedient.send()
    assert node.queue("q").ready_count() == 2


def test_a_shovel_into_its_own_broker_passes_only_an_alarm_that_it_causes():
    sites = Sites()
    here = sites.sites["here"]
    here.node.broker.alarms.memory_watermark = WATERMARK
    sites.here.declare_queue("in", durable=True)
    sites.send(sites.here, [bytes(SIZE)])
    assert measure(here, 2 * WATERMARK)
    sites.push(dest_uri=LOCAL)
    for used, count in ((2 * WATERMARK, 0), (WATERMARK + SIZE, 1)):
        assert measure(here, used)
        sites.advance(0.1)
        assert len(sites.here.get_bodies("out")) == count


def test_bodies_that_the_machine_cannot_hold_together_take_turns(node):
    node.node.large_bodies.capacity_bytes = SIZE
    first, second = Sender(node, 20), Sender(node, 20)
    assert [each.send() for each in (second, first, second)] == [False, True, True]


def test_a_body_that_can_never_fit_is_refused_without_being_kept(node):
    node.node.large_bodies.capacity_bytes = SIZE - 1
    sender = Sender(node, 20)
    assert node.core_client(sender.ch.peer).parser.partial_bytes == 0
    assert sender.send()
    sender.ch.expect_channel_close(406)


def test_a_body_that_could_not_be_read_back_beside_the_queues_is_refused(node):
    node.node.large_bodies.limit_to(2 * SIZE + 50_000, False)
    node.node.memory_measured(0, node.now)
    sender = Sender(node, PIECES)
    assert sender.ch.get_bodies("q") == [bytes(SIZE)]
    # The limit falls in the middle of the next message.
    sender = Sender(node, 20, sender.ch)
    for number in range(100):
        node.channel().declare_queue(f"q{number}")
    node.node.memory_measured(0, node.now)
    assert sender.send()
    sender.ch.expect_channel_close(406)


@pytest.mark.parametrize(
    ("files", "swap_mib"),
    [
        ({}, 100),
        ({"pod/memory.swap.max": "max", "memory/memory.swappiness": 60}, 100),
        ({"pod/memory.swap.max": 0}, 0),
        ({"memory.swap.max": 10 << 20, "pod/memory.swap.max": 1 << 30}, 10),
        ({"memory/memory.memsw.limit_in_bytes": 256 << 20}, 0),
        ({"memory/memory.memsw.limit_in_bytes": 300 << 20}, 44),
        ({"memory/memory.swappiness": 0}, 0),
    ],
)
def test_swap_space_counts_as_far_as_the_cgroup_may_use_it(tmp_path, files, swap_mib):
    host = {"meminfo": "SwapCached: 0 kB\nSwapTotal: 102400 kB", "cgroup": "4:memory:/\n0::/pod"}
    for name, content in {**host, **files}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    total_bytes = with_swap_bytes(256 << 20, tmp_path / "meminfo", tmp_path / "cgroup", tmp_path)
    assert total_bytes == (256 + swap_mib) << 20


def test_an_upload_waits_for_another_if_the_memory_in_use_leaves_room_for_only_one(node):
    node.broker.alarms.memory_total_bytes = 10 * SIZE
    assert not measure(node, 5 * SIZE)
    first, second = Sender(node, 20), Sender(node, 20)
    for _ in range(2 * IDLE_MEASUREMENTS_MAX):
        measure(node, 5 * SIZE)
        assert second.is_paused()
    assert first.send()
    assert second.is_paused()
    measure(node, 5 * SIZE)
    assert second.send()


def delays_read(node, resident=6 * SIZE, waited_s=1.0):
    """Ask for a read that fits into the machine unless 6 * SIZE are resident."""
    node.broker.alarms.memory_total_bytes = 8 * SIZE
    return node.node.large_bodies.delays_read(node.broker, SIZE, resident, waited_s)


def test_a_read_that_does_not_fit_waits_for_an_upload_and_precedes_the_next(node):
    first = Sender(node, 20)
    assert not delays_read(node, 4 * SIZE)
    assert all(delays_read(node) for _ in range(5))
    second = Sender(node, 20)
    assert first.send()
    assert second.is_paused()
    assert not delays_read(node)
    measure(node, SIZE)
    assert second.send()


def test_a_read_does_not_wait_for_memory_that_nothing_can_free(node):
    assert [delays_read(node, waited_s=0.0), delays_read(node)] == [True, False]


@pytest.mark.parametrize("has_disk_alarm", [False, True])
def test_a_read_stops_waiting_for_a_stalled_upload_and_does_not_close_it(node, has_disk_alarm):
    sender = Sender(node, 20)
    node.node.limit_disk(1000 * has_disk_alarm)
    node.node.disk_measured(0, node.now)
    for second in range(1, 70):
        is_waiting = second < READ_WAIT_S_MAX and not has_disk_alarm
        assert delays_read(node, waited_s=second) == is_waiting
        node.advance(1)
    node.node.disk_measured(10**9, node.now)
    assert sender.send()


@pytest.mark.parametrize(("size", "pauses"), [(SIZE, True), (SIZE // 4, False)])
def test_uploads_pause_during_a_huge_read(node, monkeypatch, size, pauses):
    async def read_at(_name, _offset, length):
        assert sender.is_paused() == pauses
        return bytes(length)

    monkeypatch.setattr(monitor, "resident_bytes", lambda: SIZE)
    sender, directory = Sender(node, 20), SimpleNamespace(read_at=read_at)
    node.broker.alarms.memory_total_bytes = 8 * SIZE
    assert len(anyio.run(monitor.read_within_memory, node.node, directory, "", 0, size)) == size
    assert sender.send()


def test_queues_page_out_for_an_upload_which_then_stops_waiting():
    node = PagingNode()
    node.node.limit_memory(WATERMARK, 2 * SIZE)
    node.broker.alarms.memory_total_bytes = 8 * SIZE
    ch = node.channel()
    ch.declare_queue("q")
    ch.fill("q", *[bytes(PIECE)] * PIECES)
    assert node.broker.memory.bytes > SIZE
    measure(node, 6 * SIZE)
    sender = Sender(node, 20)
    for _ in range(IDLE_MEASUREMENTS_MAX):
        assert sender.is_paused()
        measure(node, 6 * SIZE)
    assert node.broker.memory.bytes < SIZE // 2
    assert sender.send()
    measure(node, 6 * SIZE)
    assert not node.broker.memory.is_scarce


@pytest.mark.parametrize("ends", [True, False])
def test_a_huge_body_is_assembled_in_place(ends):
    size, piece = HUGE_BODY_BYTES + 5, Random(0).randbytes(100_003)
    whole, parser = (piece * 400)[:size], Parser(0, size)
    frames = [commands.Basic.Publish(), header.ContentHeader(0, size)]
    frames += [body.ContentBody(whole[at : at + 130_000]) for at in range(0, size, 130_000)]
    data = b"".join(marshal(each, 1) for each in frames)
    *reads, last = (data[at : at + 200_000] for at in range(0, len(data), 200_000))
    assert not any(map(parser.receive, reads))
    assert not parser._assembly.parts
    if not ends:
        parser.discard_bodies()
    assert [each.body == (whole if ends else b"") for each in parser.receive(last)] == [True]
    assert parser.partial_bytes == 0


def test_queues_page_out_below_their_limit_during_a_memory_alarm():
    node = PagingNode()
    node.node.limit_memory(WATERMARK, 2 * SIZE)
    ch = node.channel()
    ch.declare_queue("q")
    ch.fill("q", *[bytes(PIECE)] * PIECES)
    assert measure(node, 2 * WATERMARK)
    assert node.broker.memory.bytes < SIZE // 2
    assert not measure(node, SIZE)
    assert not node.broker.memory.is_scarce


def test_an_import_takes_the_next_reservation(node):
    first, _, waiting = crowd(node)
    bodies, upload = node.node.large_bodies, Upload(SIZE)
    assert not bodies.reserve_for_import(node.broker, upload)
    assert first.send()
    assert bodies.reserve_for_import(node.broker, upload)
    assert not waiting.send()
    bodies.end_import(upload)
    node.settle()
    assert waiting.send()
