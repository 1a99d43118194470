"""A plan says what a command would do, over the control socket and over HTTP."""

import json

import pika
import pytest

from amqbroker.cli.ctl import dry_run
from amqbroker.cli.ctl.group import ctl
from amqbroker.commands.planning import counting as asking
from amqbroker.commands.planning import stakes
from amqbroker.commands.registry import On
from amqbroker.core.cluster_api import is_stranded
from amqbroker.management.errors import ManagementError
from amqbroker.management.plans import losses as counting
from tests.support.admin.plans import losses, summary
from tests.support.polling import wait_until


def policy(name, definition, priority=0, pattern="^q"):
    named = {"vhost": "/", "name": name, "pattern": pattern}
    return named | {"definition": definition, "priority": priority}


def hide_a_small_limit(site):
    site.run("set_policy", **policy("big", {"max-length": 1000}, 10))
    site.run("set_policy", **policy("small", {"max-length": 3}))
    site.fill("q", 50)


def http_plan(site, *requests, user="guest"):
    described = [dict(zip(("method", "path", "body"), each, strict=False)) for each in requests]
    return site.http("POST", "plan", {"requests": described}, user)


def test_removing_a_policy_reveals_another(site):
    hide_a_small_limit(site)
    plan = site.plan("clear_policy", vhost="/", name="big")
    assert summary(plan) == ["-policies:big"]
    (queue,) = plan["queues"]
    assert queue["policy"] == {"old": "big", "new": "small"}
    assert queue["options"] == {"max-length": {"old": 1000, "new": 3}}
    assert plan["totals"] == {"dropped": 47, "dead_lettered": 0, "unknown": 0}
    assert site.counts() == {"q": 50}


def test_the_command_and_its_event_state_the_count(site):
    hide_a_small_limit(site)
    assert "47 messages dropped" in site.ctl("clear_policy", "big").stderr
    assert site.counts() == {"q": 3}
    document = {"policies": [policy("small", {"max-length": 1})]}
    assert "2 messages dropped" in site.ctl("import_definitions", stdin=json.dumps(document)).stderr
    assert "1 message dropped" in site.ctl("delete_vhost", "/").stderr
    wait_until(lambda: len(dropped_by_events(site)) == 3, "the events are stored")
    assert dropped_by_events(site) == {
        "clear_policy": 47,
        "import_definitions": 2,
        "delete_vhost": 1,
    }


def dropped_by_events(site):
    events = site.http("GET", "events")[1]
    return {x["action"]: x["details"]["dropped"] for x in events if "dropped" in x["details"]}


def test_an_import_sets_the_highest_priority_first(site):
    site.fill("q", 50)
    others = [policy(f"other{n}", {"max-length": 1}, 1, "^other") for n in range(200)]
    policies = [policy("small", {"max-length": 3}), *others, policy("big", {"max-length": 99}, 2)]
    assert "dropped" not in site.run("import_definitions", definitions={"policies": policies})
    assert site.counts() == {"q": 50}


def test_an_outranked_policy_is_shown_with_the_winner(site):
    site.run("set_policy", **policy("dead", {"dead-letter-exchange": "x"}))
    site.fill("q", 1)
    (queue,) = site.plan("set_policy", **policy("ttl", {"message-ttl": 5}))["queues"]
    assert (queue["policy"], queue["options"]) == ({"old": "dead", "new": "dead"}, {})
    plan = site.plan("set_policy", **policy("ttl", {"message-ttl": 5}, 1))
    assert plan["queues"][0]["options"]["dead-letter-exchange"] == {"old": "x", "new": None}
    assert plan["losses"] == []


@pytest.mark.parametrize(
    ("declared", "change", "expected"),
    [
        ({}, {"x-max-length": 2}, (3, 0)),
        ({}, {"x-max-length": 2, "x-dead-letter-exchange": "amq.direct"}, (3, 0)),
        ({}, {"x-max-length": 2, "x-dead-letter-exchange": "missing"}, (3, 0)),
        # The default exchange would return them to their queue.
        ({}, {"x-max-length": 2, "x-dead-letter-exchange": ""}, (3, 0)),
        ({}, {"x-max-length": 2, "x-overflow": "reject-publish"}, (0, 0)),
        ({}, {"x-max-length-bytes": 1002}, (2, 0)),
        ({"max_priority": 3}, {"x-max-length-bytes": 999}, (5, 0)),
        ({"queue_type": "quorum"}, {"x-max-length-bytes": 1003}, (1, 0)),
        ({"queue_type": "stream"}, {"x-max-length-bytes": 900}, (4, 0)),
        ({"queue_type": "stream"}, {"x-max-age": "7D"}, (0, 0)),
    ],
)
def test_a_new_limit_is_counted_exactly(site, declared, change, expected):
    site.fill("q", [b"a", b"b", b"c", b"d", bytes(1000)], **declared)
    plan = site.plan("change_queue", vhost="/", name="q", arguments=change)
    assert losses(plan).get("q", (0, 0)) == expected
    site.do("change_queue", name="q", arguments=change)
    column = {"columns": ["messages_ready"]}
    left = [{"messages_ready": 5 - sum(expected)}]
    wait_until(lambda: site.do("list_queues", **column) == left, "the limit applies")


@pytest.mark.parametrize("key", [None, "dead"])
@pytest.mark.parametrize(("limit", "is_at_risk"), [(5, False), (4, True)])
def test_dead_letters_that_may_overfill_other_queues_are_reported(site, key, limit, is_at_risk):
    site.fill("last", 1, max_length=1)
    route = {"dead_letter_exchange": "", "dead_letter_routing_key": "last"}
    site.fill("dead", 2, max_length=limit, **route).queue_bind("dead", "amq.direct", key or "q")
    site.fill("unlimited", 2).queue_bind("unlimited", "amq.direct", key or "q")
    site.fill("q", 4)
    change = {"x-max-length": 1, "x-dead-letter-exchange": "amq.direct"}
    change |= {"x-dead-letter-routing-key": key} if key else {}
    plan = site.plan("change_queue", vhost="/", name="q", arguments=change)
    unknown = dict.fromkeys(["dead", "last"] if is_at_risk else [], (None, None))
    assert losses(plan) == {"q": (0, 3), **unknown}


def test_a_huge_excess_of_bytes_is_estimated(site, monkeypatch):
    monkeypatch.setattr(counting, "MEASURED_MAX", 2)
    site.fill("q", [b"1234"] * 10)
    plan = site.plan("change_queue", vhost="/", name="q", arguments={"x-max-length-bytes": 8})
    assert (plan["losses"][0]["dropped"], plan["losses"][0]["is_estimate"]) == (8, True)


def test_a_deletion_lists_all_that_goes_with_it(site):
    channel = site.fill("q", 3)
    channel.exchange_declare("x", auto_delete=True)
    channel.queue_bind("q", "x")
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume("q", print)
    plan = site.plan("delete_queue", vhost="/", name="q")
    assert summary(plan) == ["-bindings:q", "-exchanges:x", "-queues:q"]
    assert [plan["losses"][0][x] for x in ("dropped", "unacknowledged", "consumers")] == [3, 1, 1]
    with pytest.raises(ManagementError, match="not empty"):
        site.plan("delete_queue", vhost="/", name="q", if_empty=True)


def test_the_clients_of_a_user_are_listed(site):
    site.add_user("ann", [])
    channel = site.channel("ann")
    channel.queue_declare("own", exclusive=True)
    channel.basic_publish("", "own", b"m")
    site.fill("q", 0)
    channel.basic_consume("q", print)
    ended = [{"vhost": "/", "queue": "q", "user": "ann", "count": 1}]
    plan = site.plan("delete_user", name="ann")
    assert [each["user"] for each in plan["connections"]] == ["ann"]
    assert (plan["consumers"], losses(plan)) == (ended, {"own": (1, 0)})
    patterns = {"vhost": "/", "name": "ann", "configure": "", "write": ""}
    assert site.plan("set_permissions", **patterns, read="^own")["consumers"] == ended
    assert site.plan("set_permissions", **patterns, read="^q")["consumers"] == []


def test_the_queue_limit_counts_the_queues_that_the_draft_lacks(site):
    site.fill("q", 0)
    site.run("set_vhost_limits", name="/", limits={"max-queues": 2})
    assert summary(site.plan("declare_queue", vhost="/", name="r")) == ["+queues:r"]
    site.fill("r", 0)
    with pytest.raises(ManagementError, match="limit"):
        site.plan("declare_queue", vhost="/", name="s")


def test_losing_access_is_a_warning(site):
    def codes(*request):
        return [each["code"] for each in http_plan(site, request)[1]["warnings"]]

    both = ["last_administrator", "own_access"]
    assert codes("PUT", "users/guest", {"tags": "adminstrator"}) == both
    assert codes("DELETE", "users/guest") == both
    assert codes("DELETE", "permissions/%2F/guest") == ["own_access"]
    site.add_user("ann", ["administrator"])
    assert codes("DELETE", "users/ann") == []
    assert codes("PUT", "users/guest", {"tags": "management"}) == ["own_access"]


def test_a_plan_shows_no_secret(site):
    value = {"uri": "amqp://ann:first@127.0.0.1:1"}
    path = "parameters/federation-upstream/%2F/up"
    site.http("PUT", path, {"value": value})
    user = ("PUT", "users/guest", {"tags": "administrator", "password": "other"})
    _, plan = http_plan(
        site, ("PUT", path, {"value": {"uri": "amqp://ann:other@127.0.0.1:1"}}), user
    )
    assert [each["fields"] for each in plan["changes"]] == [["password_hash"], ["value"]]
    assert not any(word in str(plan) for word in ("first", "other", "argon"))


def test_a_plan_needs_the_rights_of_its_requests(site):
    site.add_user("ann", ["management"], configure="^ann")
    site.run("add_vhost", name="other")
    site.fill("q", 1)
    for request in (
        ("DELETE", "queues/%2F/q"),
        ("PUT", "queues/%2F/new"),
        ("PUT", "queues/other/ann"),
        ("PUT", "policies/%2F/p", {"pattern": "", "definition": {"max-length": 0}}),
        ("DELETE", "users/guest"),
    ):
        assert http_plan(site, request, user="ann")[0] == 401
    assert summary(http_plan(site, ("PUT", "queues/%2F/ann"), user="ann")[1]) == ["+queues:ann"]


def test_the_order_of_requests_matters(site):
    hide_a_small_limit(site)
    body = {"pattern": "^q", "definition": {"max-length": 2000}, "priority": 10}
    rename = [("PUT", "policies/%2F/bigger", body), ("DELETE", "policies/%2F/big")]
    assert losses(http_plan(site, *rename)[1]) == {}
    assert losses(http_plan(site, *reversed(rename))[1]) == {"q": (47, 0)}


def test_a_dry_run_that_cannot_be_planned_is_refused(site):
    site.fill("q", 1)
    get = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
    assert http_plan(site, ("POST", "queues/%2F/q/get", get))[0] == 400
    assert site.http("DELETE", "queues/%2F/q?dry_run=true")[0] == 400
    assert (
        site.http("POST", "apply/%2F", {"definitions": {}, "prune": ".", "dryrun": True})[0] == 400
    )
    with pytest.raises(ManagementError, match="has no plan"):
        site.plan("get", vhost="/", name="q", ack=True)
    site.ctl("get", "q", "--ack", "--dry-run", code=64)
    assert site.counts() == {"q": 1}


def test_each_ctl_command_that_changes_definitions_has_a_dry_run(site):
    commands = site.entry.environment.commands
    changing = {name for name in commands.names() if commands[name].on is On.CONTROLLER}
    assert changing & set(ctl.commands) <= {*dry_run.DESTRUCTIVE, *dry_run.HARMLESS}
    assert {*dry_run.DESTRUCTIVE, *dry_run.HARMLESS} <= set(ctl.commands)


def test_ctl_prints_a_plan(site):
    hide_a_small_limit(site)
    assert site.ctl(
        "set_policy", "big", "^q", {"max-length": 40}, "--dry-run"
    ).stdout.splitlines() == [
        "~ policy 'big' in vhost '/'",
        "    definition.max-length: 1000 -> 40",
        "    priority: 10 -> 0",
        "  queue 'q' in vhost '/': policy \"big\" still applies, max-length 1000 -> 40",
        "! queue 'q' in vhost '/': 10 messages dropped",
        "dry run: 1 changed, 10 messages dropped",
    ]
    assert site.counts() == {"q": 50}


def test_ctl_asks_on_a_terminal(site, monkeypatch):
    monkeypatch.setattr(dry_run, "_is_terminal", lambda: True)
    hide_a_small_limit(site)
    assert "47 messages dropped" in site.ctl("clear_policy", "big", stdin="n\n", code=69).stderr
    assert site.counts() == {"q": 50}
    assert "Continue" not in site.ctl("change_queue", "q", {"x-max-length": 50}).stderr
    site.ctl("clear_policy", "big", stdin="y\n")
    assert site.counts() == {"q": 3}
    assert "Continue" not in site.ctl("purge_queue", "q", "--yes").stderr
    assert site.counts() == {"q": 0}


def test_ctl_removes_a_binding_and_an_exchange(site):
    channel = site.fill("q", 0)
    channel.exchange_declare("x", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.queue_bind("q", "x", "key", {"a": 1})
    channel.basic_publish("x", "", b"m", pika.BasicProperties(headers={"x-delay": 3_600_000}))
    site.ctl("unbind", "x", "q", "key", code=69)
    words = ("unbind", "x", "q", "key", "--arguments", {"a": 1})
    assert site.ctl(*words, "--dry-run").stdout.startswith("- binding from 'x' to queue 'q'")
    site.ctl(*words)
    site.ctl(*words, code=69)
    assert "1 message dropped" in site.ctl("delete_exchange", "x").stderr
    site.ctl("delete_exchange", "x", code=69)


@pytest.mark.long
def test_each_leader_counts_its_queues_and_a_silent_one_is_unknown(cluster, monkeypatch):
    for node in range(3):
        cluster.fill(f"q{node}", 10 + node, node)
    arguments = policy("p", {"max-length-bytes": 4})
    expected = {"q0": (6, 0), "q1": (7, 0), "q2": (8, 0)}
    assert losses(cluster.plan("set_policy", **arguments)) == expected
    monkeypatch.setattr(asking, "ANSWER_TIMEOUT_S", 0.5)
    cluster.running.pause(1)
    plan = cluster.plan("set_policy", **arguments)
    cluster.running.heal()
    assert losses(plan) == expected | {"q1": (None, None)}
    assert plan["totals"] == {"dropped": 14, "dead_lettered": 0, "unknown": 1}


@pytest.mark.long
def test_a_non_durable_queue_of_a_silent_node_is_unknown(cluster):
    channel = cluster.channel(node=1)
    channel.queue_declare("q")
    channel.basic_publish("", "q", b"m")
    broker = cluster.entry.runner.node.broker
    queue = broker.vhosts["/"].queues["q"]
    cluster.running.pause(1)
    try:
        wait_until(lambda: is_stranded(broker.cluster, queue), "the removal of the node")
        for command in "purge_queue", "delete_queue":
            assert losses(cluster.plan(command, vhost="/", name="q")) == {"q": (None, None)}
    finally:
        cluster.running.heal()


TO_DEAD = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}
FULL = {"max_length": 1, "overflow": "reject-publish"}


def reject(channel, name, count):
    for _ in range(count):
        channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)


def test_each_dead_letter_is_routed_by_its_own_key_and_headers(site):
    channel = site.fill("q", 0)
    channel.queue_bind("q", "amq.fanout")
    site.fill("dead", 0).queue_bind("dead", "amq.direct", "a")
    channel.queue_bind("dead", "amq.match", arguments={"kind": "b"})
    for kind in "aabcc":
        channel.basic_publish(
            "amq.fanout", kind, b"m", pika.BasicProperties(headers={"kind": kind})
        )
    for exchange, expected in ("amq.direct", (2, 2)), ("amq.match", (3, 1)):
        change = {"x-max-length": 1, "x-dead-letter-exchange": exchange}
        plan = site.plan("change_queue", vhost="/", name="q", arguments=change)
        assert losses(plan) == {"q": expected}


def test_the_routes_of_many_dead_letters_are_estimated_from_a_sample(site, monkeypatch):
    monkeypatch.setattr(stakes, "SAMPLED_MAX", 0)
    channel = site.fill("q", 0, dead_letter_exchange="amq.direct")
    channel.queue_bind("q", "amq.fanout")
    site.fill("dead", 0).queue_bind("dead", "amq.direct", "a")
    for key in "abbb" * 15:
        channel.basic_publish("amq.fanout", key, b"m")
    plan = site.plan("change_queue", vhost="/", name="q", arguments={"x-max-length": 0})
    assert (losses(plan), plan["losses"][0]["is_estimate"]) == ({"q": (45, 15)}, True)


def test_a_full_target_drops_overflow_unless_the_queue_keeps_it(site):
    site.fill("dead", 0, **FULL)
    site.fill("q", 5, **TO_DEAD)
    site.fill("q.kept", 5, **TO_DEAD, queue_type="quorum", dead_letter_strategy="at-least-once")
    for name, expected in ("q", [3, 1, 0]), ("q.kept", [0, 1, 3]):
        plan = site.plan("change_queue", vhost="/", name=name, arguments={"x-max-length": 1})
        assert [plan["losses"][0][x] for x in ("dropped", "dead_lettered", "waiting")] == expected


def test_waiting_dead_letters_end_with_their_target_or_their_strategy(site):
    site.fill("dead", 0, **FULL)
    reject(site.fill("q", 4, **TO_DEAD), "q", 4)
    keeping = {"queue_type": "quorum", "dead_letter_strategy": "at-least-once"}
    reject(site.fill("kept", 2, dead_letter_exchange="missing", **keeping), "kept", 2)
    site.snapshot()
    change = {"x-dead-letter-strategy": None}
    plan = site.plan("change_queue", vhost="/", name="kept", arguments=change)
    assert losses(plan) == {"kept": (2, 0)}
    plan = site.plan("change_queue", vhost="/", name="dead", arguments={"x-overflow": "drop-head"})
    assert losses(plan) == {"dead": (3, 0)}
    assert losses(site.plan("delete_queue", vhost="/", name="dead")) == {
        "dead": (1, 0),
        "q": (3, 0),
    }
    assert "3 messages dropped" in site.ctl("delete_queue", "dead").stderr


@pytest.mark.parametrize(
    ("declared", "change", "expected"),
    [
        ({}, {"x-max-length": 2}, (3, 2)),
        ({}, {"x-delivery-limit": 0}, (2, 2)),
        ({}, {"x-expires": 3_600_000}, (5, 5)),
        ({"expires": 7_200_000}, {"x-expires": 3_600_000}, (5, 5)),
        ({"expires": 3_600_000}, {"x-expires": 7_200_000}, None),
        ({"message_ttl": 3_600_000}, {"x-expires": 7_200_000}, None),
        ({"max_length": 5}, {"x-max-length": 6}, None),
    ],
)
def test_a_plan_counts_what_goes_once_the_workers_have_stopped(site, declared, change, expected):
    channel = site.fill("q", 5, **declared)
    for _ in range(2):
        channel.basic_get("q")
    rows = site.plan("change_queue", vhost="/", name="q", arguments=change)["losses"]
    assert [(x["dropped"], x["later"]) for x in rows] == ([expected] if expected else [])


def test_an_import_creates_the_target_before_a_limit_applies(site):
    site.fill("q", 5)
    route = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}
    queues = [{"vhost": "/", "name": name} for name in (*map(str, range(60)), "dead")]
    document = {"policies": [policy("p", {"max-length": 1, **route})], "queues": queues}
    assert "4 messages dead-l" in site.ctl("import_definitions", stdin=json.dumps(document)).stderr
    wait_until(lambda: site.counts()["dead"] == 4, "the dead letters")


def test_ctl_asks_again_if_the_loss_has_grown(site, monkeypatch):
    monkeypatch.setattr(dry_run, "_is_terminal", lambda: True)
    channel, confirm = site.fill("q", 2), dry_run.click.confirm

    def publish_and_confirm(*arguments, **options):
        channel.basic_publish("", "q", b"m")
        return confirm(*arguments, **options)

    monkeypatch.setattr(dry_run.click, "confirm", publish_and_confirm)
    asked = site.ctl("purge_queue", "q", stdin="y\nn\n", code=69).stderr
    assert "3 messages dropped, and any further growth" in asked
    assert site.counts() == {"q": 4}
    site.ctl("purge_queue", "q", stdin="y\ny\n")
    assert site.counts() == {"q": 0}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"x-max-length-bytes": 3}, {}),
        ({"x-max-length-bytes": 2}, {"dead": (None, None)}),
        ({"x-max-length": 3, "x-overflow": "reject-publish-dlx", "x-dead-letter-exchange": ""}, {}),
        ({"x-max-length": 1}, {"dead": (2, 0)}),
    ],
)
def test_a_limit_counts_the_dead_letters_that_are_on_their_way(site, change, expected):
    site.fill("dead", 1)
    site.fill("q", 2, message_ttl=3_600_000, **TO_DEAD)
    assert losses(site.plan("change_queue", vhost="/", name="dead", arguments=change)) == expected
