"""Which deletions of queues are routine events."""

import pytest

from amqbroker.core.events.audit import BROKER, is_removal_routine


@pytest.mark.parametrize(
    ("name", "messages", "is_routine"),
    [("jobs", 0, True), ("jobs", 5, False), ("7c9e6679742540de944be07fc1f90ae7", 5, True)],
)
def test_a_named_queue_that_expires_with_messages_matters(node, ch, name, messages, is_routine):
    ch.declare_queue(name, durable=True, arguments={"x-expires": 1000})
    assert is_removal_routine(node.queue(name), BROKER, messages) == is_routine
