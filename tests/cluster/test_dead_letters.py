"""Dead letters stay in their source queue while that is safer than the target."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from amqbroker.queues.dead_letters.backlog import blocked_dead_letters
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT
from tests.support.queues.dead_letters import TO_DEAD


def stop_b_and_c(cluster):
    """Stop all nodes except `a`."""
    for node in "cb":
        cluster.nodes[node].stop()
        cluster.advance(5.0)


def start_b_and_c(cluster):
    for node in "bc":
        cluster.nodes[node].start()
    cluster.advance(10.0)


def with_two_dead_letters(cluster, overflow, stop):
    """Reject two confirmed messages after `stop` has left their target with one replica."""
    arguments = {"x-overflow": overflow, "x-dead-letter-exchange": "amq.fanout"}
    channel(cluster, "a").declare_queue("dead", durable=True, arguments=arguments)
    replicate(cluster, "dead")
    ch = declared(cluster, "a", **TO_DEAD)
    for body in (b"1", b"2"):
        ch.publish(body, key="q", properties=PERSISTENT)
    tags = [ch.must_get("q").tag for _ in range(2)]
    stop(cluster)
    for tag in tags:
        ch.reject(tag, requeue=False)
    cluster.advance(3.0)
    return ch


def letters(cluster, ch):
    return ch.get_bodies("dead"), blocked_dead_letters(queue(cluster, "a"))


@pytest.mark.long
@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish-dlx"])
def test_dead_letters_wait_for_a_queue_below_min_in_sync(overflow):
    def require_all_nodes(cluster):
        set_policy(broker(cluster, "a"), "/", "all", "^dead$", {**on("acd"), "min-in-sync": 3})
        set_policy(broker(cluster, "a"), "/", "source", "^q$", on("abc"))
        cluster.advance(3.0)
        cluster.nodes["d"].stop()
        cluster.advance(5.0)

    cluster = MemoryCluster("abcd", "d")
    ch = with_two_dead_letters(cluster, overflow, require_all_nodes)
    assert letters(cluster, ch) == ([], 2)
    cluster.nodes["d"].start()
    cluster.advance(10.0)
    assert letters(cluster, ch) == ([b"1", b"2"], 0)


def on(names):
    return {"ha-mode": "nodes", "ha-params": [f"node-{name}" for name in names]}


@pytest.mark.long
@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish-dlx"])
def test_the_last_node_routes_dead_letters_and_retains_those_that_other_disks_have(overflow):
    cluster = MemoryCluster()
    ch = with_two_dead_letters(cluster, overflow, stop_b_and_c)
    ch.publish(b"3", key="q", properties=PERSISTENT)
    ch.reject(ch.must_get("q").tag, requeue=False)
    assert letters(cluster, ch) == ([b"1", b"2", b"3"], 2)
    start_b_and_c(cluster)
    assert letters(cluster, ch) == ([], 0)
    assert ch.get("q") is None


@pytest.mark.long
@pytest.mark.parametrize(
    "change", ["purge", "delete the target", "delete the source", "stop", "crash"]
)
def test_a_retained_dead_letter_ends_with_its_queues_and_is_repeated_after_a_crash(change):
    cluster = MemoryCluster()
    ch = with_two_dead_letters(cluster, "drop-head", stop_b_and_c)
    if change == "purge":
        ch.purge("q")
    elif change in ("stop", "crash"):
        cluster.stop_cleanly("a") if change == "stop" else cluster.nodes["a"].stop()
        cluster.nodes["a"].start()
    else:
        ch.delete_queue("dead" if "target" in change else "q")
    start_b_and_c(cluster)
    ch, bodies = channel(cluster, "a"), [b"1", b"2"]
    assert not broker(cluster, "a").dead_letters.entries()
    if "source" not in change:
        assert ch.get_bodies("q") == (bodies if change == "crash" else [])
    if "target" not in change:
        assert ch.get_bodies("dead") == bodies


def replicate(cluster, name):
    node = broker(cluster, "a")
    set_policy(node, "/", "all", f"^{name}$", {"ha-mode": "all"})
    cluster.advance(3.0)


@pytest.mark.long
def test_an_at_most_once_dead_letter_is_stored_below_min_in_sync_and_never_retained():
    cluster = MemoryCluster()
    declared(cluster, "a", "dead")
    declared(cluster, "a", "hasty", **TO_DEAD, **{"x-dead-letter-strategy": "at-most-once"})
    ch = declared(cluster, "a", **TO_DEAD)
    for name in ("q", "hasty"):
        ch.publish(name.encode(), key=name, properties=PERSISTENT)
    tags = [ch.must_get(name).tag for name in ("q", "hasty")]
    stop_b_and_c(cluster)
    for tag in tags:
        ch.reject(tag, requeue=False)
    cluster.advance(3.0)
    assert blocked_dead_letters(queue(cluster, "a", "hasty")) == 0
    start_b_and_c(cluster)
    assert (ch.get_bodies("dead"), ch.get_bodies("hasty")) == ([b"q", b"hasty"], [])


def test_dead_letters_wait_for_a_leaderless_queue_with_reject_publish_dlx():
    cluster = MemoryCluster()
    arguments = {"x-overflow": "reject-publish-dlx", "x-dead-letter-exchange": "amq.fanout"}
    channel(cluster, "b").declare_queue("dead", durable=True, arguments=arguments)
    ch = declared(cluster, "a", **TO_DEAD)
    ch.publish(b"m", key="q", properties=PERSISTENT)
    cluster.nodes["b"].stop()
    cluster.advance(5.0)
    ch.reject(ch.must_get("q").tag, requeue=False)
    cluster.nodes["b"].start()
    cluster.advance(10.0)
    assert ch.get_bodies("dead") == [b"m"]


def test_a_deposed_leader_releases_the_memory_of_a_refused_publish():
    """A later message reuses the refused message's index, and stays on the deposed leader."""
    cluster = MemoryCluster()
    arguments = {"x-max-length": 1, "x-overflow": "reject-publish-dlx", **TO_DEAD}
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True, arguments=arguments)
    replicate(cluster, "q")
    cluster.slow_disks = {"c"}
    for body in (b"accepted", b"refused"):
        ch.publish(body, key="q", properties=PERSISTENT)
    ch.must_get("q")
    ch.publish(b"next", key="q", properties=PERSISTENT)
    cluster.hung = {"b"}
    cluster.slow_disks = set()
    cluster.advance(10.0)
    cluster.hung = set()
    cluster.advance(10.0)
    assert queue(cluster, "b").placement.leader != "b"
    at_rest.check_accounts(cluster)


@pytest.mark.long
def test_a_delayed_message_that_overflows_its_queue_is_not_dropped_below_min_in_sync():
    """The delayed message was already accepted, so it must wait for the dead-letter queue."""
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    ch.declare_queue("dead", durable=True, arguments={"x-queue-type": "quorum"})
    arguments = {"x-max-length": 0, "x-overflow": "reject-publish-dlx", **TO_DEAD}
    ch.declare_queue("full", durable=True, arguments=arguments)
    ch.declare_exchange(
        "later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"}
    )
    ch.bind("full", "later", "")
    delayed = Basic.Properties(delivery_mode=2, headers={"x-delay": 15_000})
    ch.publish(b"m", exchange="later", properties=delayed)
    stop_b_and_c(cluster)
    cluster.advance(10.0)
    start_b_and_c(cluster)
    assert ch.get_bodies("dead") == [b"m"]


def test_a_dead_letter_that_a_full_queue_dead_letters_again_waits_for_the_second_target():
    cluster = MemoryCluster()
    ch = channel(cluster, "a")
    ch.declare_queue("dead", durable=True, arguments={"x-queue-type": "quorum"})
    arguments = {"x-max-length": 0, "x-overflow": "reject-publish-dlx", **TO_DEAD}
    ch.declare_queue("full", durable=True, arguments=arguments)
    ch.declare_queue("q", durable=True, arguments={**TO_DEAD, "x-dead-letter-routing-key": "full"})
    ch.publish(b"m", key="q", properties=PERSISTENT)
    tag = ch.must_get("q").tag
    stop_b_and_c(cluster)
    ch.reject(tag, requeue=False)
    cluster.advance(3.0)
    start_b_and_c(cluster)
    assert ch.get_bodies("dead") == [b"m"]


def refuse_unheard(cluster):
    """Let `b` refuse and dead-letter a publish from `c`, which does not receive the refusal."""
    channel(cluster, "a").declare_queue("dead", durable=True)
    policy = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b"]}
    set_policy(cluster.administered, "/", "p", "^q$", policy)
    arguments = {"x-max-length": 0, "x-overflow": "reject-publish-dlx", **TO_DEAD}
    channel(cluster, "b").declare_queue("q", durable=True, arguments=arguments)
    cluster.advance(1.0)
    ch = channel(cluster, "c")
    cluster.late = {("b", "c")}
    ch.publish(b"m", key="q", properties=PERSISTENT)


def test_a_handover_waits_for_a_refusal_in_flight(cluster):
    refuse_unheard(cluster)
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "a")
    cluster.advance(1.0)
    cluster.late = set()
    cluster.advance(1.0)
    assert queue(cluster, "a").leader == "a"
    assert channel(cluster, "a").get_bodies("dead") == [b"m"]


def test_a_publish_that_is_refused_again_after_a_reset_has_a_marked_dead_letter(cluster):
    refuse_unheard(cluster)
    cluster.nodes["c"].node.cluster.connection_closed("b", cluster.now)
    cluster.run()
    cluster.late = set()
    cluster.advance(1.0)
    ch = channel(cluster, "a")
    assert [ch.must_get("dead").redelivered for _ in range(2)] == [False, True]


@pytest.mark.long
def test_a_drain_right_after_the_return_repeats_no_retained_dead_letter():
    cluster = MemoryCluster()
    with_two_dead_letters(cluster, "drop-head", stop_b_and_c)
    cluster.nodes["b"].start()
    cluster.until(
        lambda: all(len(queue(cluster, "a", e).placement.in_sync) > 1 for e in ("q", "dead"))
    )
    cluster.drain("a")
    cluster.advance(3.0)
    ch = channel(cluster, "b")
    assert (ch.get_bodies("dead"), ch.get_bodies("q")) == ([b"1", b"2"], [])
