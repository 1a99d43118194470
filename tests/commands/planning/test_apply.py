"""`apply_definitions` makes a broker match a file, and destroys nothing unless it is told to."""

import pika
import pytest

from amqbroker.commands.planning.apply import ApplyCommand
from amqbroker.management.errors import ManagementError
from tests.operator.world import VHOSTS, shovel
from tests.support.admin.plans import binding, losses, queue, spared, summary
from tests.support.default_node import PBKDF2_HASH
from tests.support.polling import wait_until


def policy(name, limit, priority=0):
    return {
        "name": name,
        "pattern": "^q",
        "definition": {"max-length": limit},
        "priority": priority,
    }


TOPOLOGY = {
    "exchanges": [{"name": "x", "type": "topic"}],
    "queues": [queue("q")],
    "bindings": [binding("x", "q", "a")],
    "policies": [policy("p", 100)],
}
YAML = """
exchanges:
  - {name: x, type: topic}
queues:
  - &common {name: q, arguments: {x-max-length: 5}}
  - {<<: *common, name: 2024-01-01}
"""


def before_running(monkeypatch, site, *steps):
    """Run some commands after the plan has been made."""
    original = ApplyCommand._run

    async def run(self, *arguments):
        for command, given in steps:
            await self._commands.run(command, {"vhost": "/", **given})
        await original(self, *arguments)

    monkeypatch.setattr(ApplyCommand, "_run", run)


def publishing(name):
    return "publish", {"exchange": "", "routing_key": name, "body_base64": "", "confirm": True}


def test_yaml_is_applied_and_drift_has_an_exit_code(site):
    words = ("apply_definitions", "-p", "/", "-")
    assert "+ queue '2024-01-01'" in site.ctl(*words, "--dry-run", stdin=YAML, code=2).stdout
    assert site.counts() == {}
    assert site.ctl(*words, stdin=YAML).stdout.endswith("3 created\n")
    assert site.ctl(*words, "--dry-run", stdin=YAML).stdout == "dry run: no changes\n"
    site.do("change_queue", name="q", arguments={"x-max-length": 6})
    assert "x-max-length: 6 -> 5" in site.ctl(*words, "--dry-run", stdin=YAML, code=2).stdout
    for invalid in "", "- a", "a: 1\na: 2", "queus: []", "{":
        site.ctl(*words, "--prune", ".", stdin=invalid, code=65)


def test_a_second_run_writes_nothing_even_for_passwords(site):
    site.run("add_user", name="ann", password="ann")
    users = [{"name": name, "password": name, "tags": []} for name in ("ann", "bob")]
    document = {
        "vhosts": [{"name": "v", "limits": {"max-queues": 5}}],
        "users": users,
        "permissions": [{"user": "bob", "vhost": "v", "configure": "", "write": "", "read": "a"}],
        "parameters": [{"vhost": "v", "component": "shovel", "name": "s", "value": shovel("v")}],
        **{name: [x | {"vhost": "v"} for x in entries] for name, entries in TOPOLOGY.items()},
    }
    created = summary(site.apply(document, ""))
    assert "+users:bob" in created
    assert "~users:ann" not in created
    broker = site.entry.runner.node.broker
    version = broker.link_definitions_version
    site.entry.environment.commands.on_start = (started := []).append
    assert site.apply(document, "")["changes"] == []
    assert (started, broker.link_definitions_version) == (["apply_definitions"], version)
    users[0]["password"] = "new"
    assert summary(site.apply(document, "")) == ["~users:ann"]
    site.run("authenticate_user", name="ann", password="new")


@pytest.mark.long
def test_an_export_of_any_broker_has_no_drift(site):
    site.stock()
    exported = site.http("GET", "definitions")[1]
    assert site.apply(exported, "", prune=".*")["changes"] == []
    for vhost in VHOSTS:
        site.run("delete_vhost", name=vhost)
    site.apply(exported, "")
    assert site.apply(exported, "", prune=".*")["changes"] == []


def test_a_queue_is_changed_in_place(site):
    site.fill("q", 3, message_ttl=60_000)
    plan = site.apply({"queues": [queue("q", max_length=3) | {"type": "quorum"}]})
    assert summary(plan) == ["~queues:q"]
    (row,) = site.do("list_queues", columns=["type", "messages", "arguments"])
    arguments = {"x-max-length": 3, "x-queue-type": "quorum"}
    assert row == {"type": "quorum", "messages": 3, "arguments": arguments}
    site.apply({"queues": [queue("q") | {"type": "classic"}]})
    assert site.apply({"queues": [queue("q", queue_type="classic")]})["changes"] == []


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"exchanges": [{"name": "x", "type": "direct"}]}, "cannot be changed"),
        ({"queues": [queue("q") | {"durable": False}]}, "cannot be changed"),
        ({"queues": [queue("q", max_priority=3)]}, "cannot change x-max-priority"),
        ({"queues": [queue("q", queue_type="stream")]}, "cannot change from classic"),
        ({"bindings": [binding("x", "typo")]}, "there is no queue"),
        ({"policies": [policy("p", 5) | {"pattern": "("}]}, "invalid regular expression"),
        ({"queues": [{"name": "q", "argument": {}}]}, "did you mean 'arguments'"),
        ({"policies": [policy("p", 5) | {"definition": {"max-lenght": 5}}]}, "'max-length'"),
        ({"queues": [queue("q"), queue("q", max_length=9)]}, "conflicts with"),
        ({"queues": [queue("q", queue_type="qourum")]}, "unsupported type"),
        ({"exchanges": [{"name": "x", "type": "topik"}]}, "unsupported type"),
        ({"parameters": [{"component": "shovel", "name": "s", "value": {}}]}, "not found"),
        ({"policies": [policy("p", 1)]}, "would lose 2 messages"),
        ({"queues": [queue("q", max_length=1, dead_letter_exchange="x")]}, "would lose 2 messages"),
    ],
)
def test_a_refusal_precedes_every_change(site, change, text):
    site.apply(TOPOLOGY)
    site.fill("q", 3)
    before = site.snapshot()
    document = TOPOLOGY | change
    document["exchanges"] = [{"name": "new", "type": "direct"}, *document["exchanges"]]
    with pytest.raises(ManagementError, match=text):
        site.apply(document)
    assert site.snapshot() == before


def test_what_an_import_has_stored_is_accepted(site):
    policies = [policy("p", 5) | {"vhost": "/", "definition": {"max-lenght": 5}}]
    links = [{"vhost": "/", "component": "shovel", "name": "s", "value": {}}]
    site.run("import_definitions", definitions={"policies": policies, "parameters": links})
    assert site.apply(site.http("GET", "definitions")[1], "")["changes"] == []


@pytest.mark.long
def test_a_password_that_matches_a_pbkdf2_hash_is_no_change(site):
    site.run("add_user", name="ann", password_hash=PBKDF2_HASH)
    assert site.apply({"users": [{"name": "ann", "password": "blue river"}]}, "")["changes"] == []


def test_a_user_keeps_a_password_that_the_file_omits(site):
    site.run("add_user", name="ann", password="secret")
    ann = {"name": "ann", "tags": ["management"]}
    assert summary(site.apply({"users": [ann]}, "")) == ["~users:ann"]
    assert site.apply({"users": [ann]}, "")["changes"] == []
    site.run("authenticate_user", name="ann", password="secret")
    assert summary(site.apply({"users": [ann | {"password_hash": ""}]}, "")) == ["~users:ann"]


def test_messages_are_destroyed_on_request(site):
    site.fill("q", 3)
    site.fill("old", 2)
    document = {"queues": [queue("q", max_length=1)]}
    assert losses(site.apply(document, prune=".", dry_run=True)) == {"q": (2, 0)}
    plan = site.apply(document, prune=".", allow_message_loss=True)
    assert losses(plan) == {"q": (2, 0), "old": (2, 0)}
    assert site.counts() == {"q": 1}


def test_replacing_policies_never_exposes_a_queue_to_a_lower_one(site):
    site.apply({"policies": [policy("old-small", 1), policy("old-big", 100, 5)]})
    site.fill("q", 10)
    site.apply({"policies": [policy("small", 1, 6), policy("big", 100, 7)]}, prune="^old")
    site.apply({"queues": []}, prune="small|big")
    assert (site.counts(), site.do("list_policies")) == ({"q": 10}, [])


def test_pruning_spares_what_is_temporary_in_use_or_unmatched(site):
    names = ("a.kept", "a.empty", "a.full", "a.read", "a.bound", "other")
    exchanges = [{"name": name, "type": "fanout"} for name in ("a.x", "a.up", "a.down", "a.used")]
    bindings = [binding("a.x", "a.kept", "old"), binding("a.x", "other")]
    bindings += [binding("a.up", "a.down", kind="exchange"), binding("a.down", "a.empty")]
    bindings += [binding("a.used", "a.full")]
    site.apply({"queues": list(map(queue, names)), "exchanges": exchanges, "bindings": bindings})
    channel = site.fill("a.full", 1)
    channel.basic_consume("a.read", print)
    channel.queue_declare("a.exclusive", exclusive=True)
    channel.queue_declare("a.transient")
    channel.queue_declare("a.auto", durable=True, auto_delete=True)
    channel.queue_bind("a.auto", "a.x")
    site.do("set_operator_policy", name="a.cap", pattern=".", definition={"max-length": 9})
    document = {
        "queues": [queue("a.kept")],
        "exchanges": exchanges[:1],
        "bindings": [binding("a.x", "a.bound")],
    }
    plan = site.apply(document, prune=r"^a\.")
    assert summary(plan) == [
        *("+bindings:a.bound", "-bindings:a.down", "-bindings:a.empty", "-bindings:a.kept"),
        *("-exchanges:a.down", "-exchanges:a.up", "-queues:a.empty"),
    ]
    assert spared(plan) == {
        "a.full": "it has messages",
        "a.read": "it has consumers",
        "a.used": "it has bindings that remain",
    }
    assert site.apply(document, prune=r"^a\.")["changes"] == []


def test_a_queue_in_use_keeps_its_policy_and_its_route_for_dead_letters(site):
    dead = {"name": "dlx", "type": "fanout", "arguments": {"alternate-exchange": "ae"}}
    direct = queue("direct", dead_letter_exchange="", dead_letter_routing_key="direct.dead")
    site.apply(
        {
            "exchanges": [dead, {"name": "ae", "type": "fanout"}],
            "queues": [direct, *map(queue, ("q", "dead", "direct.dead", "shared", "odd", "idle"))],
            "bindings": [binding("dlx", "dead"), binding("dlx", "shared"), binding("ae", "odd")],
            "policies": [policy("p", 0) | {"definition": {"dead-letter-exchange": "dlx"}}],
        }
    )
    site.fill("q", 1)
    channel = site.channel()
    channel.basic_publish("", "direct", b"m")
    document = {"queues": [queue("shared")]}
    assert summary(site.apply(document, prune=".")) == ["-queues:idle"]
    for name in "q", "direct":
        channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)
    targets = ("dead", "shared", "direct.dead")
    wait_until(lambda: all(site.counts()[x] == 1 for x in targets), "the dead letters")
    site.apply(document, prune=".", allow_message_loss=True)
    assert (site.counts(), site.do("list_policies")) == ({"shared": 1}, [])


def test_the_source_of_a_queue_in_use_keeps_its_alternate_exchange(site):
    source = {"name": "x", "type": "topic", "arguments": {"alternate-exchange": "ae"}}
    exchanges = [source, {"name": "ae", "type": "fanout"}]
    site.apply(TOPOLOGY | {"exchanges": exchanges}, allow_message_loss=True)
    site.fill("q", 1)
    assert set(spared(site.apply({"queues": []}, prune="."))) == {"q", "x", "ae", "p"}


def test_a_missing_virtual_host_is_named_once(site):
    with pytest.raises(ManagementError, match="there is no virtual host 'v': run add_vhost"):
        site.apply(TOPOLOGY, "v")


def test_a_policy_that_matches_a_declared_queue_is_pruned_despite_a_queue_in_use(site):
    site.apply(TOPOLOGY)
    site.fill("q.old", 1)
    assert summary(site.apply(TOPOLOGY | {"policies": []}, prune=".")) == ["-policies:p"]


def test_partitions_and_delayed_messages_are_pruned_only_with_an_idle_exchange(site):
    parts = {"name": "parts", "type": "x-consistent-hash", "arguments": {"x-partitions": 2}}
    later = {
        "name": "later",
        "type": "x-delayed-message",
        "arguments": {"x-delayed-type": "fanout"},
    }
    site.apply(
        {"exchanges": [parts, later], "queues": [queue("q")], "bindings": [binding("later", "q")]}
    )
    channel = site.channel()
    channel.basic_publish("later", "", b"m", pika.BasicProperties(headers={"x-delay": 3_600_000}))
    assert site.apply({"exchanges": [parts]}, prune=".")["changes"] == []
    channel.basic_publish("parts", "key", b"m")
    assert set(spared(site.apply({"queues": []}, prune="."))) == {"q", "later", "parts"}
    for number in range(2):
        channel.queue_purge(f"parts-{number}")
    site.apply({"queues": []}, prune=".")
    assert site.counts() == {"q": 0}


def test_a_queue_that_fills_after_the_plan_is_spared(site, monkeypatch):
    site.apply(TOPOLOGY)
    before_running(monkeypatch, site, publishing("q"))
    plan = site.apply({"queues": []}, prune=".")
    assert (summary(plan), set(spared(plan))) == ([], {"q", "x", "p"})
    assert site.counts() == {"q": 1}


@pytest.mark.parametrize(
    "document", [{"queues": [queue("q", max_length=1)]}, {"policies": [policy("p", 1)]}]
)
def test_a_limit_is_checked_again_before_it_applies(site, monkeypatch, document):
    site.fill("q", 1)
    before_running(monkeypatch, site, publishing("q"))
    with pytest.raises(ManagementError, match="would lose 1 message"):
        site.apply(document)
    assert site.counts() == {"q": 2}


def test_an_ordinary_user_applies_within_its_permissions(site):
    site.add_user("ann", ["management"], configure="^[qx]$")
    site.fill("foreign", 0)

    def apply(document, path="apply/%2F", **options):
        return site.http("POST", path, {"definitions": document, **options}, "ann")

    before = site.snapshot()
    own = TOPOLOGY | {"policies": []}
    for forbidden in (
        TOPOLOGY,
        own | {"queues": [queue("q"), queue("new")]},
        own | {"queues": [queue("q"), queue("foreign", max_length=1)]},
        own | {"users": [{"name": "guest", "password": "guest"}]},
        own | {"vhosts": [{"name": "/", "description": "mine"}]},
        own | {"parameters": [{"component": "shovel", "name": "s", "value": shovel("/")}]},
    ):
        assert apply(forbidden)[0] == apply(forbidden, dry_run=True)[0] == 401
    assert apply(own, "apply")[0] == 401
    assert site.snapshot() == before
    assert summary(apply(own, prune=".")[1]) == ["+bindings:q", "+exchanges:x", "+queues:q"]
    site.run("set_user_tags", name="ann", tags=["policymaker"])
    changed = TOPOLOGY | {"queues": [queue("q", max_length=5)], "bindings": []}
    assert summary(apply(changed, prune=".")[1]) == ["+policies:p", "-bindings:q", "~queues:q"]
    assert apply(changed, prune=".")[1]["changes"] == []
    assert "foreign" in site.counts()


@pytest.mark.long
def test_a_queue_on_a_stopped_node_is_neither_limited_nor_pruned(cluster):
    cluster.do(
        "set_policy", name="one", pattern=".", definition={"ha-mode": "exactly", "ha-params": 1}
    )
    cluster.fill("q", 3, node=1)
    cluster.running.stop(1)
    with pytest.raises(ManagementError, match="unknown number"):
        cluster.apply({"queues": [queue("q", max_length=100)]})
    assert "did not answer" in spared(cluster.apply({"queues": []}, prune="^q"))["q"]


def test_an_initial_offset_does_not_stop_the_deployment_of_an_existing_stream(site):
    site.apply({"queues": [queue("s", queue_type="stream")]})
    result = site.apply({"queues": [queue("s", queue_type="stream", stream_initial_offset=7)]})
    assert result["changes"] == []
    assert "only a new queue can have it" in str(result)
