"""The purpose of a queue that has messages and no consumers."""

import pytest

from amqbroker.management.queue_purposes import DEAD_LETTERS, DELAYS, REPLIES, WORK, purpose_of

EXPIRING = {"x-message-ttl": 60_000, "x-dead-letter-exchange": "x"}


@pytest.mark.parametrize(
    ("name", "arguments", "purpose"),
    [
        ("orders", EXPIRING, WORK),
        ("orders", {"x-expires": 60_000}, WORK),
        ("deadlines", {}, WORK),
        ("orders.retry", {}, WORK),
        ("orders.dlq", {}, DEAD_LETTERS),
        ("celery_delayed_3", EXPIRING, DELAYS),
        ("7c9e6679-7425-40de-944b-e07fc1f90ae7", {"x-expires": 60_000}, REPLIES),
    ],
)
def test_the_name_and_the_options_together_decide(node, ch, name, arguments, purpose):
    ch.declare_queue(name, arguments=arguments)
    ch.fill(name, b"m")
    assert purpose_of(node.queue(name), False) == purpose
