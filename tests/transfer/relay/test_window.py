"""A link's window of unconfirmed messages acks exactly the confirmed ones, in any order."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.transfer.relay.rewriter import Rewriter
from amqbroker.transfer.relay.window import Window
from amqbroker.wire.commands import Delivery
from amqbroker.wire.outbox import Outbox
from amqbroker.wire.parser import Parser
from amqbroker.wire.properties import encode_header


def deliveries(tags):
    return [Delivery(tag, False, b"\0\0", encode_header(1, {}), bytes([tag])) for tag in tags]


def written(write):
    outbox = Outbox([])
    write(outbox)
    return Parser(0, 100).receive(b"".join(outbox.take()))


def sent(window):
    return [message.body[0] for message in written(lambda out: window.send(out, 4088, True))]


def wide_window():
    """Return a window that has finished its slow start, and allows 100 messages in flight."""
    window = Window()
    window._in_flight_max = 100
    return window


def released(window):
    window.release()
    return acks(window.acknowledge)


def acks(write):
    return [(ack.delivery_tag, ack.multiple) for ack in written(write)]


def test_nothing_new_is_sent_while_a_rejected_message_is_pending():
    window = wide_window()
    window.receive(deliveries([1, 2]), 0)
    assert sent(window) == [1, 2]
    window.settle(1, False, False)
    window.settle(2, False, True)
    window.receive(deliveries([3]), 0)
    assert (sent(window), released(window)) == ([], [])
    window.retry()
    assert sent(window) == [1]
    window.settle(3, True, True)
    assert (sent(window), released(window)) == ([3], [(2, True)])


def test_closing_a_link_acknowledges_confirmed_messages_that_follow_a_rejected_one():
    window = wide_window()
    window.receive(deliveries([1, 2, 3]), 0)
    sent(window)
    window.settle(2, False, False)
    window.settle(0, True, True)
    assert acks(window.acknowledge_before_closing) == [(1, True), (3, False)]


def test_filtered_messages_are_acknowledged_without_being_sent():
    class OnlyEven(Rewriter):
        def rewrite(self, delivery):
            return delivery.tag % 2 == 0

    window = wide_window()
    window.rewriter = OnlyEven(False)
    window.receive(deliveries([1, 2, 3]), 0)
    assert (sent(window), released(window)) == ([2], [(1, True)])


@given(st.lists(st.tuples(st.integers(-1, 12), st.booleans(), st.sampled_from("aanrl"))))
def test_no_message_is_acknowledged_without_a_confirm(events):
    window = wide_window()
    window.receive(deliveries(range(1, 7)), 0)
    publishes, answered, confirmed = [], set(), set()
    for sequence, multiple, event in events:
        publishes += sent(window)
        if event == "r":
            window.retry()
        elif event == "l":
            window.on_destination_lost()
            publishes, answered = [], set()
        elif window.settle(sequence, multiple, event == "a"):
            last = sequence or len(publishes)
            covered = set(range(1 if multiple else last, last + 1)) - answered
            answered |= covered
            confirmed |= {publishes[each - 1] for each in covered if event == "a"}
        for tag, _ in released(window):
            assert confirmed >= set(range(1, tag + 1))
        assert (window.forwarded, window.pending) == (len(confirmed), 6 - len(confirmed))
