"""The effects of policies on clients. These tests run in memory only."""

from amqbroker.management import policies
from tests.support.peer import Channel

from .conftest import Bench


def _set(bench: Bench, name: str, pattern: str, priority: int = 0, **settings: object) -> None:
    broker = bench.administered
    definition = {key.replace("_", "-"): value for key, value in settings.items()}
    policies.set_policy(broker, "/", name, pattern, definition, priority)


def _set_as_operator(bench: Bench, name: str, pattern: str, **settings: object) -> None:
    broker = bench.administered
    definition = {key.replace("_", "-"): value for key, value in settings.items()}
    policies.set_operator_policy(broker, "/", name, pattern, definition)


def _lifetime_s(bench: Bench, ch: Channel, queue: str) -> int:
    """Return the seconds until an unused queue expires, rounded up to 10, without using it."""
    for second in range(10, 100, 10):
        bench.advance(10.0)
        if queue not in bench.administered.vhosts["/"].queues:
            return second
    return 0


def test_smaller_of_argument_and_policy_applies(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    _set(memory_bench, "p", "^q", expires=25_000)
    ch.declare_queue("q1", arguments={"x-expires": 45_000})
    assert _lifetime_s(memory_bench, ch, "q1") == 30
    ch.declare_queue("q2", arguments={"x-expires": 15_000})
    assert _lifetime_s(memory_bench, ch, "q2") == 20


def test_string_argument_overrides_policy(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    for name in ("argued", "set"):
        ch.declare_queue(name)
        ch.declare_exchange(f"to-{name}", "fanout")
        ch.bind(name, f"to-{name}")
    _set(memory_bench, "p", "^e", alternate_exchange="to-set")
    ch.declare_exchange("e1", arguments={"alternate-exchange": "to-argued"})
    ch.declare_exchange("e2")
    ch.publish(b"1", exchange="e1", key="nowhere")
    ch.publish(b"2", exchange="e2", key="nowhere")
    assert (ch.get_bodies("argued"), ch.get_bodies("set")) == ([b"1"], [b"2"])


def test_only_the_highest_priority_policy_applies(memory_bench: Bench) -> None:
    """Other matching policies are not merged in."""
    ch = memory_bench.channel()
    _set(memory_bench, "low", "^q", 1, expires=15_000)
    _set(memory_bench, "high", "^q1", 2, max_length=5)
    for queue in ("q1", "q2", "other"):
        ch.declare_queue(queue)
    assert _lifetime_s(memory_bench, ch, "q2") == 20
    assert ch.queue_exists("q1")
    assert ch.queue_exists("other")


def test_an_operator_policy_merges_with_the_smaller_number(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    _set(memory_bench, "p", "^q", expires=25_000)
    _set_as_operator(memory_bench, "o", "^q1", expires=15_000)
    _set_as_operator(memory_bench, "o2", "^q2", expires=45_000)
    ch.declare_queue("q1")
    assert _lifetime_s(memory_bench, ch, "q1") == 20
    ch.declare_queue("q2")
    assert _lifetime_s(memory_bench, ch, "q2") == 30


def test_operator_policy_sets_overflow(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    _set_as_operator(memory_bench, "o", "^q", max_length=1, overflow="reject-publish")
    ch.declare_queue("q")
    ch.publish(b"1", key="q")
    ch.publish(b"2", key="q")
    assert ch.get_bodies("q") == [b"1"]


def test_queue_version_policy_applies_to_quorum_queues(
    memory_bench: Bench,
) -> None:
    ch = memory_bench.channel()
    settings = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}
    _set(memory_bench, "p", "^q", queue_version=2, **settings)
    ch.declare_queue("dead")
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    ch.fill("q", b"1")
    ch.reject(ch.must_get("q").tag, requeue=False)
    assert ch.get_bodies("dead") == [b"1"]


def test_policy_applies_immediately_and_after_restart(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    ch.declare_queue("q", durable=True)
    _set(memory_bench, "p", "^q", expires=15_000)
    ch.sync()
    memory_bench.broker.restart(clean=True)
    ch = memory_bench.channel()
    assert ch.queue_exists("q")
    assert _lifetime_s(memory_bench, ch, "q") == 20


def test_dead_letter_argument_overrides_policy(memory_bench: Bench) -> None:
    """A queue without the arguments follows the policy, including later changes."""
    ch = memory_bench.channel()
    for name in ("argued", "set", "k"):
        ch.declare_queue(name)
    _set(memory_bench, "p", "^q", dead_letter_exchange="", dead_letter_routing_key="set")
    ch.declare_queue("q1")
    ch.declare_queue(
        "q2",
        arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "argued"},
    )
    for queue in ("q1", "q2"):
        ch.fill(queue, queue.encode())
        ch.reject(ch.must_get(queue).tag, requeue=False)
    ch.sync()
    assert (ch.get_bodies("argued"), ch.get_bodies("set")) == ([b"q2"], [b"q1"])
    _set(memory_bench, "p", "^q", dead_letter_exchange="", dead_letter_routing_key="k")
    ch.fill("q1", b"later")
    ch.reject(ch.must_get("q1").tag, requeue=False)
    ch.sync()
    assert ch.get_bodies("k") == [b"later"]


def test_policy_for_another_queue_type_is_skipped(
    memory_bench: Bench,
) -> None:
    """The policy with the next lower priority applies instead."""
    ch = memory_bench.channel()
    _set(memory_bench, "high", "^q", 9, max_age="1D", max_length=1)
    _set(memory_bench, "low", "^q", 1, max_length=2)
    ch.declare_queue("q")
    for body in (b"1", b"2", b"3"):
        ch.publish(body, key="q")
    assert ch.get_bodies("q") == [b"2", b"3"]
