"""Publisher confirms, checked against a simple model of the pending publishes."""

from itertools import groupby

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.queues.feature import REFUSED
from amqbroker.sessions.publish.confirms import Confirms
from amqbroker.wire.outbox import Outbox
from tests.sessions.publish.written_confirms import written_confirms


class ConfirmsModel:
    """A `Confirms`, and a model: the journal position of each unconfirmed publish."""

    def __init__(self) -> None:
        self.confirms = Confirms()
        self.out = Outbox([])
        self.waiting: list[int] = []
        self.answered = 0
        self.position = 1
        self.refused: set[int] = set()

    def publish(self, durable: bool) -> None:
        """Add a publish."""
        position = self.position if durable else 0
        self.confirms.add(position)
        self.waiting.append(position)

    def refuse(self) -> None:
        """Add a publish that a full queue refuses."""
        self.confirms.add(REFUSED)
        self.waiting.append(0)
        self.refused.add(self.confirms.publish_seq)

    def flush(self, synced: int) -> None:
        """Assert that publishes are confirmed up to the first one that is not durable.

        Each run of accepted or refused publishes gets a single ack or nack.
        """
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
    """A publish is confirmed as soon as it and all earlier ones are durable, and no sooner."""
    model = ConfirmsModel()
    for step in steps:
        if step == "batch":
            model.position += 1
        elif step == "synced":
            model.flush(model.position - 1)
        elif step == "turn":
            model.flush(max(0, model.position - 2))
        elif step == "refused":
            model.refuse()
        else:
            model.publish(step == "durable")
    model.flush(model.position)
    assert model.answered == model.confirms.publish_seq
    assert not model.confirms.flush(model.out, 7, model.position), "confirmed twice"


class Client:
    """A model of a publisher whose confirms may wait for other nodes."""

    def __init__(self) -> None:
        self.confirms = Confirms()
        self.position = 1
        # By sequence number: the journal position, and the number of nodes that have not answered.
        self.positions: dict[int, int] = {}
        self.nodes: dict[int, int] = {}
        self.refused: set[int] = set()
        self.answers: dict[int, str] = {}

    def publish(self, nodes: int) -> None:
        """Publish to local queues, and to `nodes` other nodes that are slow to answer."""
        seq = len(self.positions) + 1
        for _ in range(nodes):
            self.confirms.hold(seq)
        self.confirms.add(self.position)
        self.positions[seq], self.nodes[seq] = self.position, nodes

    def check_confirms(self, synced: int) -> None:
        """Assert that exactly the confirms that are due are sent."""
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


@pytest.mark.long
@given(st.lists(st.tuples(st.sampled_from(WAYS), st.integers(0, 9)), min_size=20, max_size=60))
def test_a_publish_that_waits_for_other_nodes_does_not_delay_later_confirms(
    steps: list[tuple[str, int]],
) -> None:
    client = Client()
    for step, number in steps:
        waiting = [seq for seq, nodes in client.nodes.items() if nodes > 0]
        if step == "publish":
            client.publish(number % 3)
        elif step == "synced":
            client.check_confirms(client.position - number % 2)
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
    client.check_confirms(client.position)
    client.confirms.nack_pending(Outbox([]), 7)
    assert not client.confirms.has_pending()


@given(st.lists(st.booleans(), max_size=8))
def test_a_journal_failure_nacks_all_pending_publishes(publishes: list[bool]) -> None:
    model = ConfirmsModel()
    model.publish(True)
    model.flush(1)
    model.position = 2
    for durable in publishes:
        model.publish(durable)
    model.flush(1)
    left = len(model.waiting)
    model.confirms.nack_pending(model.out, 7)
    last = 1 + len(publishes)
    assert written_confirms(model.out) == ([("Basic.Nack", last, left > 1)] if left else [])
    assert not model.confirms.has_pending()
    model.confirms.nack_pending(model.out, 7)
    assert not model.confirms.flush(model.out, 7, 100)
    assert written_confirms(model.out) == []


def test_a_publish_nacked_by_a_disk_failure_is_not_acked_later() -> None:
    confirms, out = Confirms(), Outbox([])
    confirms.hold(1)
    confirms.add(0)
    assert confirms.flush(out, 7, 1)
    confirms.release(1)
    confirms.nack_pending(out, 7)
    assert written_confirms(out) == [("Basic.Nack", 1, False)]
    assert not confirms.flush(out, 7, 1)
    assert written_confirms(out) == []


def test_a_refused_publish_is_nacked_without_waiting_for_other_nodes() -> None:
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


def test_a_disk_failure_records_the_first_nacked_sequence_number() -> None:
    confirms = Confirms()
    confirms.add(0)
    confirms.add(5)
    confirms.flush(Outbox([]), 7, 4)
    confirms.nack_pending(Outbox([]), 7)
    assert confirms.first_nacked_seq == 2


def test_pending_confirms_are_stored_as_one_run_per_batch() -> None:
    confirms = Confirms()
    for number in range(3000):
        confirms.add(1 + number // 1000)
    assert len(confirms._runs) == 3


def test_a_journal_failure_nacks_a_refused_publish_only_once() -> None:
    model = ConfirmsModel()
    model.publish(True)
    model.refuse()
    model.confirms.nack_pending(model.out, 7)
    assert written_confirms(model.out) == [("Basic.Nack", 2, True)]
    model.waiting = []
    model.answered = 2
    model.publish(False)
    model.flush(0)


@pytest.mark.parametrize("position", [0, REFUSED])
def test_a_publish_that_is_refused_before_it_is_added_gets_one_nack(position) -> None:
    confirms, out = Confirms(), Outbox([])
    confirms.refuse(1)
    confirms.hold(1)
    assert not confirms.flush(out, 7, 0)
    confirms.add(position)
    confirms.flush(out, 7, 0)
    confirms.release(1)
    confirms.flush(out, 7, 0)
    assert written_confirms(out) == [("Basic.Nack", 1, False)]


def test_a_disk_failure_nacks_a_held_publish_only_after_it_is_added() -> None:
    confirms, out = Confirms(), Outbox([])
    confirms.hold(1)
    confirms.nack_pending(out, 7)
    assert written_confirms(out) == []
    confirms.add(0)
    confirms.flush(out, 7, 0)
    assert written_confirms(out) == [("Basic.Nack", 1, False)]
