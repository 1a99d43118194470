"""The purpose of a queue that has messages and no consumers."""

import pytest

from amqbroker.management.findings.queue_purposes import (
    Purpose,
    purpose_of,
)

EXPIRING = {"x-message-ttl": 60_000, "x-dead-letter-exchange": "x"}


@pytest.mark.parametrize(
    ("name", "arguments", "purpose"),
    [
        ("orders", EXPIRING, Purpose.WORK),
        ("orders", {"x-expires": 60_000}, Purpose.WORK),
        ("deadlines", {}, Purpose.WORK),
        ("orders.retry", {}, Purpose.WORK),
        ("orders.dlq", {}, Purpose.DEAD_LETTERS),
        ("mail.30s", EXPIRING, Purpose.DELAYS),
        ("celery_delayed_3", EXPIRING, Purpose.DELAYS),
        ("7c9e6679-7425-40de-944b-e07fc1f90ae7", {"x-expires": 60_000}, Purpose.REPLIES),
    ],
)
def test_the_name_and_the_options_together_decide(node, ch, name, arguments, purpose):
    ch.declare_queue(name, arguments=arguments)
    ch.fill(name, b"m")
    assert purpose_of(node.queue(name), False) == purpose


def dead_letter_into(node, ch, target, reason):
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
    ch.declare_queue(reason, arguments=route | {"x-message-ttl": 50})
    ch.publish(b"m", key=reason)
    if reason == "rejected":
        ch.reject(ch.must_get(reason).tag, requeue=False)
    node.advance(0.1)


@pytest.mark.parametrize(
    ("name", "had_consumer", "arrivals", "purpose"),
    [
        ("q", False, ["rejected", "rejected"], Purpose.DEAD_LETTERS),
        ("q", False, ["rejected", "published"], Purpose.WORK),
        ("q", False, ["published", "rejected"], Purpose.WORK),
        ("q", False, ["expired"], Purpose.WORK),
        ("q", True, ["rejected"], Purpose.WORK),
        ("q.dlq", True, ["rejected", "expired"], Purpose.DEAD_LETTERS),
        ("q.dlq", True, ["rejected", "published"], Purpose.WORK),
    ],
)
def test_dead_letters_do_not_disguise_a_work_queue(node, ch, name, had_consumer, arrivals, purpose):
    ch.declare_queue(name)
    if had_consumer:
        ch.consume(name, "c")
        ch.cancel("c")
    for arrival in arrivals:
        if arrival == "published":
            ch.fill(name, b"m")
        else:
            dead_letter_into(node, ch, name, arrival)
    assert node.queue(name).ready_count() == len(arrivals)
    assert [purpose_of(node.queue(name), before) for before in (False, True)] == [purpose] * 2
