"""Publisher confirms, checked against a simple model of the pending publishes."""

from __future__ import annotations

from itertools import groupby

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.queues.limits import REFUSED
from amqbroker.sessions.confirms import Confirms
from amqbroker.wire.outbox import Outbox
from tests.sessions.written_confirms import written_confirms


class Pair:
    """Confirms, and for each publish without an answer the position that it waits for."""

    def __init__(self) -> None:
        self.confirms = Confirms()
        self.out = Outbox([])
        self.waiting: list[int] = []
        self.answered = 0
        self.position = 1
        self.refused: set[int] = set()

    def publish(self, durable: bool) -> None:
        """One more publish."""
        position = self.position if durable else 0
        self.confirms.add(position)
        self.waiting.append(position)

    def refuse(self) -> None:
        """One more publish, that a queue has no room for."""
        self.confirms.add(REFUSED)
        self.waiting.append(0)
        self.refused.add(self.confirms.publish_seq)

    def flush(self, synced: int) -> None:
        """All publishes before the first that must wait are answered, each run of them that was
        accepted or refused by one ack or nack."""
        count = 0
        while count < len(self.waiting) and self.waiting[count] <= synced:
            count += 1
        something = self.confirms.flush(self.out, 7, synced)
        assert something == (count > 0)
        first = self.answered + 1
        self.answered += count
        self.waiting = self.waiting[count:]
        wanted = []
        for refused, run in groupby(range(first, first + count), self.refused.__contains__):
            tags = list(run)
            wanted.append(("Basic.Nack" if refused else "Basic.Ack", tags[-1], len(tags) > 1))
        assert written_confirms(self.out) == wanted
        assert self.confirms.has_pending() == bool(self.waiting)


STEPS = ["durable", "transient", "refused", "batch", "synced", "turn"]


@given(st.lists(st.sampled_from(STEPS), max_size=60))
def test_every_publish_is_confirmed_once_and_in_order(steps: list[str]) -> None:
    """Never before its position is durable, and as soon as all before it may be confirmed too."""
    pair = Pair()
    for step in steps:
        if step == "batch":
            pair.position += 1
        elif step == "synced":
            pair.flush(pair.position - 1)
        elif step == "turn":
            pair.flush(max(0, pair.position - 2))
        elif step == "refused":
            pair.refuse()
        else:
            pair.publish(step == "durable")
    pair.flush(pair.position)
    assert pair.answered == pair.confirms.publish_seq
    assert not pair.confirms.flush(pair.out, 7, pair.position), "confirmed twice"


class Client:
    """A publisher, the answers that it got, and the publishes that some queue has not taken."""

    def __init__(self) -> None:
        self.confirms = Confirms()
        self.position = 1
        # By sequence number: the position that a publish waits for, and how many other nodes.
        self.positions: dict[int, int] = {}
        self.nodes: dict[int, int] = {}
        self.refused: set[int] = set()
        self.answers: dict[int, str] = {}

    def publish(self, nodes: int) -> None:
        """Publish to queues here, and on so many nodes that are in trouble."""
        seq = len(self.positions) + 1
        for _ in range(nodes):
            self.confirms.hold(seq)
        self.confirms.add(self.position)
        self.positions[seq], self.nodes[seq] = self.position, nodes

    def hear(self, synced: int) -> None:
        """All answers that are due come, and no others."""
        due = {
            seq: "Basic.Nack" if seq in self.refused else "Basic.Ack"
            for seq, position in self.positions.items()
            if position <= synced and (seq in self.refused or self.nodes[seq] == 0)
        }
        out = Outbox([])
        self.confirms.flush(out, 7, synced)
        for name, tag, is_multiple in written_confirms(out):
            for seq in range(1 if is_multiple else tag, tag + 1):
                assert is_multiple or seq not in self.answers, "answered twice"
                self.answers.setdefault(seq, name)
        assert self.answers == due
        assert self.confirms.pending_count() == len(self.positions) - len(due)
        assert self.confirms.has_pending() == (len(due) < len(self.positions))
        assert self.confirms.first_nacked_seq == min(self.refused & due.keys(), default=0)


WAYS = ["publish", "taken", "refused", "synced"]


@given(st.lists(st.tuples(st.sampled_from(WAYS), st.integers(0, 9)), min_size=20, max_size=60))
def test_a_publish_that_waits_for_other_nodes_holds_up_no_others(
    steps: list[tuple[str, int]],
) -> None:
    client = Client()
    for step, number in steps:
        waiting = [seq for seq, nodes in client.nodes.items() if nodes > 0]
        if step == "publish":
            client.publish(number % 3)
        elif step == "synced":
            client.hear(client.position - number % 2)
            client.position += 1
        elif waiting:
            seq = waiting[number % len(waiting)]
            if step == "taken":
                client.nodes[seq] -= 1
                client.confirms.release(seq)
            else:
                client.nodes[seq] = 0
                client.refused.add(seq)
                client.confirms.refuse(seq)
    client.hear(client.position)
    client.confirms.nack_pending(Outbox([]), 7)
    assert not client.confirms.has_pending()


@given(st.lists(st.booleans(), max_size=8))
def test_a_journal_that_failed_refuses_what_waits(publishes: list[bool]) -> None:
    pair = Pair()
    pair.publish(True)
    pair.flush(1)
    pair.position = 2
    for durable in publishes:
        pair.publish(durable)
    pair.flush(1)
    left = len(pair.waiting)
    pair.confirms.nack_pending(pair.out, 7)
    last = 1 + len(publishes)
    assert written_confirms(pair.out) == ([("Basic.Nack", last, left > 1)] if left else [])
    assert not pair.confirms.has_pending()
    pair.confirms.nack_pending(pair.out, 7)
    assert not pair.confirms.flush(pair.out, 7, 100)
    assert written_confirms(pair.out) == []


def test_a_late_answer_does_not_follow_that_of_a_broken_disk() -> None:
    confirms, out = Confirms(), Outbox([])
    confirms.hold(1)
    confirms.add(0)
    assert confirms.flush(out, 7, 1)
    confirms.release(1)
    confirms.nack_pending(out, 7)
    assert written_confirms(out) == [("Basic.Nack", 1, False)]
    assert not confirms.flush(out, 7, 1)
    assert written_confirms(out) == []


def test_a_publish_that_one_queue_refuses_waits_for_no_other_node() -> None:
    confirms, out = Confirms(), Outbox([])
    confirms.hold(1)
    confirms.add(REFUSED)
    confirms.add(5)
    assert confirms.flush(out, 7, 4)
    assert written_confirms(out) == [("Basic.Nack", 1, False)]
    assert (confirms.first_nacked_seq, confirms.pending_count()) == (1, 1)
    confirms.add(5)
    assert confirms.flush(out, 7, 5)
    assert written_confirms(out) == [("Basic.Ack", 3, True)]
    assert not confirms.has_pending()


def test_the_first_publish_that_a_failed_disk_refuses_is_known() -> None:
    confirms = Confirms()
    confirms.add(0)
    confirms.add(5)
    confirms.flush(Outbox([]), 7, 4)
    confirms.nack_pending(Outbox([]), 7)
    assert confirms.first_nacked_seq == 2


def test_a_million_publishes_of_one_batch_are_one_run() -> None:
    """What waits costs memory by batches, not by publishes."""
    confirms = Confirms()
    for number in range(3000):
        confirms.add(1 + number // 1000)
    assert len(confirms._runs) == 3


def test_a_journal_that_failed_answers_what_was_refused_once() -> None:
    pair = Pair()
    pair.publish(True)
    pair.refuse()
    pair.confirms.nack_pending(pair.out, 7)
    assert written_confirms(pair.out) == [("Basic.Nack", 2, True)]
    pair.waiting = []
    pair.answered = 2
    pair.publish(False)
    pair.flush(0)
