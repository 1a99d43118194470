"""A mirror's replica of a queue."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.message import ENTRY_OVERHEAD_BYTES, TERM_BITS
from amqbroker.queues.replication.replica import Replica
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import open_ledger
from amqbroker.sessions.remote.leader_changes import release_queue
from tests.support.factories import make_message
from tests.support.messages import PERSISTENT
from tests.support.node import core
from tests.support.queues.paging import PagingNode

TERM = 1 << TERM_BITS
QUORUM = {"x-queue-type": "quorum"}


class Mirror:
    """A node with a replica of `q`, and the expected bodies and delivery counts by index."""

    def __init__(self, *, writes_directly=False) -> None:
        self.writes_directly = writes_directly
        self.node = PagingNode()
        self.node.channel().declare_queue("q", durable=True, arguments=QUORUM)
        self.expected: dict[int, tuple[bytes, int]] = {}
        self.follow()

    def follow(self) -> None:
        """Turn the node's queue into a mirror."""
        queue = self.node.queue("q")
        self.memory = core(self.node.node).memory
        self.memory.replica_journal_bytes_max = 1000
        self.memory.eager_spill_bytes = 0 if self.writes_directly else 10_000
        self.line = queue.line
        self.line.stores_transient = True
        self.copy = Replica(self.line)
        assert self.line.log is not None
        self.line.log.observer = self.copy
        self.copy.start_replicating([])
        queue.end_serving()
        self.copy.step_down([])
        open_ledger(queue, 0)

    def put(self, index: int, *, deliveries: int = 0) -> None:
        """Replicate a message from the leader."""
        body = b"%d" % index
        self.copy.put(make_message(body), index, 0, deliveries)
        self.expected[index] = (body, deliveries)

    def drop(self, first: int, last: int) -> None:
        """Replicate the settlement of a range of indexes."""
        self.copy.drop(first, last)
        for index in range(first, last + 1):
            self.expected.pop(index, None)

    def count(self, place: int) -> None:
        """Replicate an increment of one message's delivery count."""
        if self.expected:
            index = sorted(self.expected)[place % len(self.expected)]
            body, deliveries = self.expected[index]
            self.expected[index] = (body, deliveries + 1)
            self.copy.set_delivery_count(index, deliveries + 1)

    def indexes(self) -> list[int]:
        """Return the indexes of the messages in the replica."""
        ranges = self.copy.indexes()
        return [index for first, last in ranges for index in range(first, last + 1)]

    def copied_bytes(self) -> int:
        """Return the memory cost of the messages that are in the journal but in no segment."""
        in_memory = self.copy.entries.values()
        return sum(entry.message.cost + ENTRY_OVERHEAD_BYTES for entry in in_memory)

    def restart(self) -> None:
        """Crash and restart the node, one second after the last change."""
        self.node.advance(1.0)
        self.node.restart(clean=False)
        self.follow()

    def lead(self, held: list[int], done: int = 0) -> list[int]:
        """Promote the replica while clients hold the messages with the indexes `held`.

        The clients acknowledge the first `done` of them, and requeue the others. Return the held
        indexes that the replica had.
        """
        self.line.queue.begin_serving()
        found = self.copy.promote(1, held)
        open_ledger(self.line.queue, held_count(self.line.queue) + len(found))
        for index, entry in found.items():
            assert entry.index == index
        for index in sorted(found)[:done]:
            self.line.settle(found[index], reasons.ACKNOWLEDGED)
            del self.expected[index]
        self.line.put_back([entry for index, entry in found.items() if index in self.expected])
        return sorted(found)

    def messages(self) -> list[tuple[bytes, int]]:
        """Drain the queue, and return each body with its delivery count.

        Assert that all messages are marked redelivered, except those whose body starts with "new".
        """
        ch = self.node.channel()
        got = []
        while (message := ch.get("q", no_ack=True)) is not None:
            assert message.method.redelivered != message.body.startswith(b"new")
            headers = message.properties.headers or {}
            got.append((message.body, headers.get("x-delivery-count", 0)))
        return got


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["put", "put", "put", "drop", "count", "count", "write", "restart"]),
        st.integers(0, 30),
        st.integers(0, 5),
    ),
    max_size=40,
)


@pytest.mark.long
@given(STEPS, st.lists(st.integers(0, 60), unique=True, max_size=5), st.booleans())
def test_a_promoted_mirror_delivers_exactly_the_replicated_messages(
    steps: list[tuple[str, int, int]], held: list[int], writes_directly: bool
) -> None:
    mirror = Mirror(writes_directly=writes_directly)
    index = 0
    for step, place, more in steps:
        if step == "put":
            index += 1 + more // 4
            mirror.put(index, deliveries=more // 5)
        elif step == "drop":
            mirror.drop(place, place + more)
        elif step == "count":
            mirror.count(place)
        elif step == "write":
            mirror.node.advance(0.1)
        else:
            mirror.restart()
        assert mirror.memory.bytes - mirror.memory.writing_bytes == mirror.copied_bytes()
        assert mirror.copy.journal_bytes == mirror.copied_bytes()
        assert mirror.indexes() == sorted(mirror.expected)
    # Two nodes may claim the same indexes.
    known = sorted(set(held) & set(mirror.expected))
    assert mirror.lead(held + held, done=2) == known
    assert mirror.memory.evicted_unacked_count == 0
    new = [b"new %d" % number for number in range(len(held))]
    mirror.node.channel().fill("q", *new, properties=PERSISTENT)
    expected = [mirror.expected[each] for each in sorted(mirror.expected)]
    assert mirror.messages() == expected + [(body, 0) for body in new]
    mirror.restart()
    assert mirror.indexes() == []


def test_a_mirror_bypasses_the_journal_until_consumers_reach_its_newest_segment() -> None:
    mirror = Mirror(writes_directly=True)
    mirror.put(0)
    mirror.copy.move_to_segments(0)
    for index in (1, 2, 3):
        mirror.node.advance(0.1)
        mirror.put(index)
        assert mirror.copy.entries == {}
    assert [(each.first, each.last) for each in mirror.line.log.backlog.segments] == [
        (0, 0),
        (1, 3),
    ]
    mirror.drop(0, 1)
    mirror.node.advance(0.1)
    mirror.put(4)
    assert list(mirror.copy.entries) == [4]
    mirror.restart()
    mirror.lead([])
    assert mirror.messages() == [(b"2", 0), (b"3", 0), (b"4", 0)]


def test_catch_up_messages_are_ordered_before_live_ones_that_arrived_earlier() -> None:
    mirror = Mirror()
    mirror.copy.missing_until = 20
    for index in range(20):
        mirror.put(20 + index)
        mirror.copy.caught_up_to = index
        mirror.put(index)
        if index % 3 == 0:
            mirror.node.advance(0.1)
        assert mirror.indexes() == sorted(mirror.expected)
        assert mirror.copied_bytes() <= mirror.memory.replica_journal_bytes_max
    assert mirror.lead([]) == []
    assert mirror.messages() == [mirror.expected[each] for each in range(40)]


def test_truncating_a_replica_drops_the_messages_that_follow_the_ones_it_is_missing() -> None:
    mirror = Mirror()
    mirror.put(0)
    mirror.copy.missing_until = 5
    for index in (5, 6, 7):
        mirror.put(index)
    mirror.copy.truncate_at_gap()
    assert mirror.indexes() == [0]
    mirror.copy.truncate_at_gap()
    mirror.lead([])
    assert mirror.messages() == [(b"0", 0)]
    # Publishers learn that messages which only the previous leader had may be lost.
    assert mirror.copy.missed_ranges([(0, 0), (4, 5)]) == [(5, 5)]
    assert not mirror.copy.missed_ranges([(0, 4)])
    assert not mirror.copy.missed_ranges([(TERM, TERM)])
    # The missed ranges do not extend into the next term.
    mirror.put(TERM)
    mirror.copy.begin_term(2)
    assert not mirror.copy.missed_ranges([(TERM, TERM)])


def test_a_new_leader_does_not_reuse_indexes_of_an_earlier_term() -> None:
    mirror = Mirror()
    mirror.put(0)
    mirror.lead([])
    mirror.node.channel().publish(b"new", key="q")
    assert mirror.indexes() == [0, TERM]
    assert not mirror.copy.missed_ranges([(0, 0)])
    assert mirror.copy.missed_ranges([(1, 1)])


def test_messages_of_two_terms_are_paged_out_together() -> None:
    mirror = Mirror()
    mirror.put(0)
    mirror.put(1)
    mirror.lead([])
    for body in (b"new 1", b"new 2"):
        mirror.node.queue("q").publish(make_message(body), 0, 0)
    mirror.node.advance(0.1)
    assert mirror.node.queue("q").line.ready.on_disk_count == 4
    assert mirror.messages() == [(b"0", 0), (b"1", 0), (b"new 1", 0), (b"new 2", 0)]


@pytest.mark.parametrize("bytes_max", [0, 1 << 30])
def test_a_demoted_leader_frees_all_memory_except_its_replica(bytes_max: int) -> None:
    mirror = Mirror()
    for index in range(20):
        mirror.put(index)
        mirror.node.advance(0.1)
    mirror.lead([])
    mirror.memory.bytes_max = bytes_max
    ch = mirror.node.channel()
    tags = [ch.must_get("q").tag for _ in range(6)]
    ch.nack(tags[2])
    queue = mirror.node.queue("q")
    held = release_queue(core(mirror.node.node), queue)
    assert len(held) == 5
    queue.end_serving()
    mirror.copy.step_down(held)
    assert (mirror.memory.bytes, mirror.memory.evicted_unacked_count) == (mirror.copied_bytes(), 0)
    assert mirror.copy.journal_bytes == mirror.copied_bytes()
    assert mirror.indexes() == list(range(20))


def test_a_new_replica_includes_the_queues_ready_and_unacked_messages() -> None:
    mirror = Mirror()
    mirror.lead([])
    ch = mirror.node.channel()
    ch.fill("q", b"1", b"2", b"3", properties=PERSISTENT)
    tag = ch.must_get("q").tag
    held = mirror.node.core_channel(ch).held_entries()
    copy = Replica(mirror.line)
    assert mirror.line.log is not None
    mirror.line.log.observer = copy
    copy.start_replicating(held)
    mirror.copy = copy
    assert mirror.indexes() == [TERM, TERM + 1, TERM + 2]
    ch.ack(tag)
    assert mirror.indexes() == [TERM + 1, TERM + 2]


def test_clearing_a_replica_frees_its_memory_and_segments() -> None:
    mirror = Mirror()
    for index in range(20):
        mirror.put(index)
        mirror.node.advance(0.1)
    assert mirror.node._disk.segments
    mirror.copy.clear()
    mirror.node.advance(1.0)
    assert mirror.node._disk.segments == {}
    assert mirror.memory.bytes == 0
    mirror.restart()
    assert mirror.indexes() == []


def test_a_message_that_a_mirror_drops_and_receives_again_stays_in_the_journal() -> None:
    mirror = Mirror()
    for index in range(10):
        mirror.put(index)
        assert mirror.copy.journal_bytes == mirror.copied_bytes()
    mirror.copy.move_to_segments(0)
    mirror.node.advance(0.1)
    mirror.drop(1, 1)
    mirror.node.advance(0.1)
    mirror.put(1)
    mirror.copy.move_to_segments(0)
    mirror.node.advance(0.1)
    assert sorted(mirror.copy.entries) == [1]
    assert mirror.copy.journal_bytes == mirror.copied_bytes()
    mirror.lead([])
    assert mirror.messages() == [mirror.expected[each] for each in range(10)]
