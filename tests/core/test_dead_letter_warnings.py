"""The log says once why dead letters wait or skip a target."""

from tests.support.queues.dead_letters import AT_LEAST_ONCE, BODIES, FULL, add_target, reject


def warnings(node):
    return [line for line in node.log_lines if "dead letter" in line]


def test_a_missing_route_is_logged_once(node, ch):
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    (line,) = warnings(node)
    assert "are held, because exchange 'dlx' routes them to no queue" in line


def test_a_full_target_is_logged_once(node, ch):
    add_target(ch, "full", FULL)
    ch.declare_queue("q", durable=True, arguments=AT_LEAST_ONCE)
    reject(ch, BODIES)
    (line,) = warnings(node)
    assert "are held, because queue 'full' in vhost '/' is full" in line
    assert ch.purge("q") == len(BODIES)


def test_a_cycle_beside_another_target_is_not_logged_as_a_drop(node, ch):
    add_target(ch, "q", {**AT_LEAST_ONCE, "x-message-ttl": 100})
    add_target(ch)
    ch.fill("q", *BODIES)
    node.advance(1.0)
    (line,) = warnings(node)
    assert "are not sent to queue 'q', because they would form a cycle" in line
    assert ch.get_bodies("dead") == BODIES


def test_the_loss_of_an_overflowing_message_names_the_overflow_mode(node, ch):
    add_target(ch, "full", FULL)
    ch.declare_queue("q", durable=True, arguments={**AT_LEAST_ONCE, "x-max-length": 1})
    for body in BODIES:
        ch.publish(body, key="q")
    (line,) = warnings(node)
    assert line.endswith("Set overflow to reject-publish")
