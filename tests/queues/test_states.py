"""The states of messages, and the effect of each operation on each state."""

from amqbroker.queues import states
from tests.queues.test_groups import declare, publish


def test_blocked_groups_are_listed_with_their_keys(house, ch):
    declare(ch)
    publish(ch, b"a1", b"a2", b"b1", b"b2", b"b3", b"c1")
    ch.consume("q")
    assert states.blocked_groups(house.queue("q"), 5) == [("b", 2), ("a", 1)]
    assert states.blocked_groups(house.queue("q"), 1) == [("b", 2)]
