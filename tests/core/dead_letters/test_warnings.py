"""Held and skipped dead letters are logged once, with the reason."""

from amqbroker.queues.statistics.drops import LINES_PER_MINUTE_MAX
from tests.support.queues.dead_letters import AT_LEAST_ONCE, BODIES, FULL, add_target, reject


def warnings(node):
    return [line for line in node.log_lines if "dead letter" in line]


def test_a_missing_dead_letter_route_is_logged_once(node, ch):
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    (line,) = warnings(node)
    assert "are held, because exchange 'dlx' routes them to no queue" in line


def test_warnings_about_many_queues_are_limited(node, ch):
    for number in range(LINES_PER_MINUTE_MAX + 5):
        arguments = {**AT_LEAST_ONCE, "x-message-ttl": 0}
        ch.declare_queue(f"q{number}", durable=True, arguments=arguments)
        ch.publish(b"expires", key=f"q{number}")
    node.advance(1.0)
    assert len(warnings(node)) == LINES_PER_MINUTE_MAX


def test_a_full_dead_letter_target_is_logged_once(node, ch):
    add_target(ch, "full", FULL)
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    (line,) = warnings(node)
    assert "are held, because queue 'full' in vhost '/' is full" in line
    assert ch.delete_queue("q") == len(BODIES)


def test_a_cycle_is_not_logged_as_a_drop_if_another_target_exists(node, ch):
    add_target(ch, "q", {**AT_LEAST_ONCE, "x-message-ttl": 100})
    add_target(ch)
    ch.fill("q", *BODIES)
    node.advance(1.0)
    (line,) = warnings(node)
    assert "are not sent to queue 'q', because they would form a cycle" in line
    assert ch.get_bodies("dead") == BODIES
