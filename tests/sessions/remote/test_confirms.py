"""Publishes that are confirmed individually, interleaved with ordinary confirms."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.queues.feature import REFUSED
from amqbroker.sessions.publish.confirms import Confirms
from amqbroker.wire.outbox import Outbox
from tests.sessions.publish.written_confirms import written_confirms


class Publisher:
    """A model of a publisher, which records the ack or nack of each publish."""

    def __init__(self):
        self.confirms, self.out = Confirms(), Outbox([])
        self.answers = {}
        # By publish: the position, how many queues it still waits for, and whether one refused it.
        self.positions, self.waits, self.refused = {}, {}, set()

    def publish(self, position, queues):
        number = len(self.positions) + 1
        for _ in range(queues):
            self.confirms.hold(number)
        self.confirms.add(position)
        self.positions[number], self.waits[number] = max(position, 0), queues
        if position == REFUSED:
            self.refused.add(number)

    def answer(self, number, is_taken):
        """Let one of a publish's remote queues accept or refuse it."""
        if number not in self.positions or not self.waits[number]:
            return
        self.waits[number] -= 1
        if is_taken:
            self.confirms.release(number)
        else:
            self.confirms.refuse(number)
            self.refused.add(number)

    def flush(self, reached):
        self.confirms.flush(self.out, 7, reached)
        for kind, tag, multiple in written_confirms(self.out):
            open_ones = [number for number in self.positions if number not in self.answers]
            answered = [number for number in open_ones if multiple and number <= tag] or [tag]
            for number in answered:
                assert number in open_ones, f"{number} is answered twice"
                assert self.positions[number] <= reached
                assert (kind == "Basic.Nack") == (number in self.refused)
                assert number in self.refused or self.waits[number] == 0
                self.answers[number] = kind


OPERATIONS = st.one_of(
    st.tuples(st.just("publish"), st.integers(REFUSED, 9), st.integers(0, 2)),
    st.tuples(st.just("answer"), st.integers(1, 12), st.booleans()),
    st.tuples(st.just("flush"), st.integers(0, 9)),
)


@given(st.lists(OPERATIONS, max_size=40))
def test_each_publish_gets_one_ack_or_nack_that_matches_its_queues_outcome(operations):
    publisher, reached = Publisher(), 0
    for name, *arguments in operations:
        if name == "flush":
            reached = max(reached, *arguments)
            publisher.flush(reached)
        else:
            getattr(publisher, name)(*arguments)
        owed = len(publisher.positions) - len(publisher.answers)
        assert publisher.confirms.pending_count() == owed
        assert publisher.confirms.has_pending() == (owed > 0)
    for number in publisher.positions:
        while publisher.waits[number]:
            publisher.answer(number, is_taken=True)
    publisher.flush(9)
    assert len(publisher.answers) == len(publisher.positions)
    nacked = [number for number, kind in publisher.answers.items() if kind == "Basic.Nack"]
    assert publisher.confirms.first_nacked_seq == min(nacked, default=0)


def test_a_journal_failure_also_nacks_publishes_that_wait_for_other_nodes():
    publisher = Publisher()
    publisher.publish(0, 1)
    publisher.publish(0, 0)
    publisher.flush(0)
    assert publisher.answers == {2: "Basic.Ack"}
    publisher.confirms.nack_pending(publisher.out, 7)
    assert written_confirms(publisher.out) == [("Basic.Nack", 2, True)]
    assert not publisher.confirms.has_pending()
