"""No change cuts a route unasked: pruning, plans and findings all follow the graph of routes."""

import json

import pika
import pytest

from amqbroker.cli.ctl import dry_run
from amqbroker.commands.planning.planner import Planner
from amqbroker.management.errors import ManagementError
from tests.operator.world import shovel
from tests.support.admin.plans import binding, losses, queue, spared, summary

TO_DEAD = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}
NOTHING = {"queues": []}


def exchange(name, kind="fanout", alternate=None):
    arguments = {} if alternate is None else {"alternate-exchange": alternate}
    return {"name": name, "type": kind, "arguments": arguments}


def link(**value):
    ends = {"src-uri": "amqp://", "dest-uri": "amqp://"}
    value = {key.replace("_", "-"): each for key, each in value.items()}
    return {"component": "shovel", "name": "link", "value": ends | value}


def warnings(plan, code):
    return [each["text"] for each in plan["warnings"] if each["code"] == code]


def dead_ends(site, **filters):
    rows = site.do("list_findings", disk=True, extended=True, **filters)
    return {x["name"]: x["reason"] for x in rows if x["kind"] == "dead_end" and x["name"]}


# Each has a survivor named `user`, and objects named `dead...` that only its route needs.
SURVIVORS = {
    "argument": {"queues": [queue("user", **TO_DEAD), queue("dead")]},
    "policy": {
        "queues": [queue("user"), queue("dead")],
        "exchanges": [exchange("dead.x")],
        "bindings": [binding("dead.x", "dead")],
        "policies": [
            {"name": "user", "pattern": "^user", "definition": {"dead-letter-exchange": "dead.x"}}
        ],
    },
    "chain": {
        "queues": [
            queue("user", dead_letter_exchange="dead.x"),
            queue("dead.wait", **TO_DEAD),
            queue("dead"),
        ],
        "exchanges": [
            exchange("dead.x", "headers", alternate="dead.y"),
            *map(exchange, ("dead.y", "dead.z")),
        ],
        "bindings": [binding("dead.y", "dead.z", kind="exchange"), binding("dead.z", "dead.wait")],
    },
    "alternate": {
        "queues": [queue("dead")],
        "exchanges": [exchange("user", alternate="dead.x"), exchange("dead.x")],
        "bindings": [binding("dead.x", "dead")],
    },
    "partitions": {
        "queues": [queue("dead")],
        "exchanges": [
            exchange("user", "x-consistent-hash")
            | {
                "arguments": {
                    "x-partitions": 2,
                    "x-partition-arguments": queue("", **TO_DEAD)["arguments"],
                }
            }
        ],
    },
    "link": {
        "queues": [queue("dead.source"), queue("dead")],
        "exchanges": [exchange("dead.x")],
        "bindings": [binding("dead.x", "dead")],
        "parameters": [link(src_queue="dead.source", dest_exchange="dead.x")],
    },
}


@pytest.mark.parametrize("is_declared", [True, False])
@pytest.mark.parametrize("kind", SURVIVORS)
def test_pruning_keeps_what_a_survivor_leads_to(site, kind, is_declared):
    site.apply(SURVIVORS[kind])
    site.apply({"queues": [queue("dead.idle")]})
    document = {
        section: [x for x in entries if is_declared and x.get("name") in ("user", "link")]
        for section, entries in SURVIVORS[kind].items()
    }
    plan = site.apply(document, prune="^dead", allow_message_loss=True)
    assert summary(plan) == ["-queues:dead.idle"]
    assert "dead" in spared(plan)
    assert dead_ends(site) == {}


def test_pruning_follows_the_routes_that_the_file_leaves(site):
    site.apply(SURVIVORS["argument"])
    route = TO_DEAD | {"dead_letter_routing_key": "new"}
    plan = site.apply({"queues": [queue("user", **route), queue("new")]}, prune=".")
    assert summary(plan) == ["+queues:new", "-queues:dead", "~queues:user"]


def keyless(*keys, target="dead"):
    queues = [queue(name, dead_letter_exchange="x") for name in ("a", "b")]
    return {
        "queues": [*queues, queue("dead"), queue("new")],
        "exchanges": [exchange("x", "direct")],
        "bindings": [binding("x", target, key) for key in keys],
    }


def test_a_binding_of_a_route_goes_only_if_the_file_takes_over_its_messages(site):
    site.apply(keyless("a", "b", "retired"))
    plan = site.apply(keyless("a"), prune=".")
    assert summary(plan) == ["-bindings:dead"]
    assert spared(plan) == {
        "dead": "the dead letters of queue 'b' may need it (from 'x', with key 'b')"
    }
    plan = site.apply(keyless("a", "b", target="new"), prune=".")
    assert summary(plan) == ["+bindings:new"] * 2 + ["-bindings:dead"] * 2


RETRIES = {
    "queues": [
        queue("work", dead_letter_exchange="retry"),
        queue("wait", dead_letter_exchange="events", message_ttl=60_000),
    ],
    "exchanges": [exchange("events", "topic"), exchange("retry", "topic")],
    "bindings": [binding("events", "work", "order.*"), binding("retry", "wait", "#")],
}
SHOVELLED = {
    "queues": [queue("work"), queue("in")],
    "exchanges": [exchange("events", "topic")],
    "bindings": [binding("events", "work", "order.*")],
    "parameters": [link(src_queue="in", dest_exchange="events")],
}


@pytest.mark.parametrize("key", ["#", "user.*"])
@pytest.mark.parametrize("base", [RETRIES, SHOVELLED])
def test_a_route_into_the_main_exchange_does_not_keep_its_subscribers(site, base, key):
    def with_audit(*keys):
        bindings = [*base["bindings"], *(binding("events", "audit", each) for each in keys)]
        return base | {"queues": [*base["queues"], queue("audit")], "bindings": bindings}

    site.apply(with_audit(key))
    assert summary(site.apply(with_audit(), prune=".")) == ["-bindings:audit"]
    site.apply(with_audit(key))
    assert summary(site.apply(base, prune=".")) == ["-bindings:audit", "-queues:audit"]


@pytest.mark.parametrize(
    ("kind", "key", "bound"),
    [
        ("direct", "order.*", "order.paid"),
        ("topic", "order.paid", "order.#"),
        ("topic", "#", "mail.*"),
        ("direct", "order.*", "work"),
        ("fanout", "order.*", ""),
        ("topic", "order.*", "*.paid"),
        ("topic", "order.*", "work"),
        # A CC header can have this key.
        ("direct", "order.*", "mail.sent"),
    ],
)
def test_a_shared_dead_letter_exchange_keeps_the_queues_for_all_keys(site, kind, key, bound):
    document = {
        "queues": [queue("work", dead_letter_exchange="x"), queue("other")],
        "exchanges": [exchange("x", kind)],
        "bindings": [binding("amq.topic", "work", key), binding("x", "other", "other")],
    }
    site.apply(document)
    site.apply({"queues": [queue("dead")], "bindings": [binding("x", "dead", bound)]})
    site.apply(document, prune=".")
    assert "dead" in site.counts()


@pytest.mark.parametrize("delay", [queue("wait"), queue("hold", message_ttl=60_000)])
def test_a_retry_keeps_its_way_back_and_the_dead_letter_queue(site, delay):
    name = delay["name"]
    document = {
        "queues": [
            queue("work", dead_letter_exchange="retry"),
            {"name": name, "arguments": delay["arguments"] | {"x-dead-letter-exchange": "back"}},
            queue("other"),
        ],
        "exchanges": [exchange(each, "topic") for each in ("retry", "back")],
        "bindings": [
            binding("amq.topic", "work", "order.*"),
            binding("retry", name, "order.paid"),
            binding("back", "other", "other"),
        ],
    }
    undeclared = [binding("back", "work", "order.*"), binding("retry", "dead", "#")]
    site.apply(document)
    site.apply(
        {
            "queues": [queue("dead"), queue("old")],
            "bindings": [*undeclared, binding("back", "old", "old")],
        }
    )
    assert summary(site.apply(document, prune=".")) == ["-bindings:old", "-queues:old"]


@pytest.mark.parametrize("timer", [{}, {"message_ttl": 60_000}])
@pytest.mark.parametrize("kind", ["topic", "direct"])
def test_the_name_of_a_queue_does_not_cut_its_route(site, kind, timer):
    document = {
        "queues": [queue("waitlist", dead_letter_exchange="dlx", **timer), queue("other")],
        "exchanges": [exchange("dlx", kind)],
        "bindings": [binding("amq.fanout", "waitlist", ""), binding("dlx", "other", "other")],
    }
    site.apply(document)
    site.apply({"queues": [queue("dead")], "bindings": [binding("dlx", "dead", "k")]})
    assert summary(site.apply(document, prune=".")) == []


def test_the_backlog_of_a_shovel_in_another_broker_is_unknown(site):
    remote = link(src_uri="amqp://127.0.0.1:1", src_exchange="amq.fanout", dest_queue="far")
    site.apply({"parameters": [remote]})
    assert "its queue is in another broker" in site.ctl("delete_shovel", "link", "--dry-run").stdout
    assert "another broker" in spared(site.apply(NOTHING, prune="link"))["link"]
    assert site.apply(NOTHING, prune="link", allow_message_loss=True)["totals"]["unknown"] == 1


def test_an_import_refuses_a_saved_error(site):
    site.ctl("import_definitions", stdin="404: Not Found", code=65)


def test_a_policy_for_all_names_can_exclude_its_own_targets(site):
    definitions = {"queues": "dead-letter-exchange", "exchanges": "alternate-exchange"}

    def document(pattern):
        return {
            "queues": [queue("work"), queue("dead")],
            "exchanges": [exchange("dead")],
            "bindings": [binding("dead", "dead")],
            "policies": [
                {"name": kind, "pattern": pattern, "apply-to": kind, "definition": {key: "dead"}}
                for kind, key in definitions.items()
            ],
        }

    site.apply(document(""))
    assert site.apply(document("^(?!dead$)"))["warnings"] == []


def test_a_link_with_waiting_messages_is_pruned_only_on_request(site):
    site.fill("full", 0, max_length=0, overflow="reject-publish")
    site.apply({"parameters": [link(src_exchange="amq.fanout", dest_queue="full")]})
    site.wait_for_links("/")
    site.do("pause_link", component="shovel", name="link")
    site.channel().basic_publish("amq.fanout", "", b"m")
    assert spared(site.apply(NOTHING, prune="link")) == {
        "link": "its queue has messages, and stays bound"
    }
    assert "1 message dropped" in site.ctl("delete_shovel", "link", "--dry-run").stdout
    assert site.apply(NOTHING, prune="link", allow_message_loss=True)["totals"]["dropped"] == 1
    assert site.counts() == {"full": 0}


@pytest.mark.parametrize(
    ("document", "text"),
    [
        ({"queues": [queue("user")]}, "lose their route"),
        (
            {"queues": [queue("user", dead_letter_exchange="typo")]},
            "'typo', which would be missing",
        ),
        ({"queues": [queue("new", dead_letter_exchange="amq.topic")]}, "routes them to no queue"),
        (
            {"queues": [queue("user", **TO_DEAD | {"dead_letter_routing_key": "ded"})]},
            "queue 'ded', which would be missing",
        ),
        ({"exchanges": [exchange("x", alternate="typo")]}, "unroutable messages of exchange 'x'"),
        ({"queues": [queue("dead", expires=3_600_000)]}, "queue 'dead', which will expire"),
        (
            {
                "policies": [
                    {"name": "p", "pattern": "^amq.t", "definition": {"alternate-exchange": "typo"}}
                ]
            },
            "exchange 'amq.topic'",
        ),
    ],
)
def test_a_dead_end_needs_consent_once(site, document, text):
    site.apply(SURVIVORS["argument"])
    (warning,) = warnings(site.apply(document, dry_run=True), "dead_end")
    assert text in warning
    before = site.snapshot()
    with pytest.raises(ManagementError, match="allow-message-loss"):
        site.apply(document)
    assert site.snapshot() == before
    site.apply(document, allow_message_loss=True)
    assert warnings(site.apply(document | {"bindings": []}), "dead_end") == []


@pytest.mark.parametrize(
    "document",
    [
        {"queues": [queue("q", dead_letter_exchange="")]},
        keyless("other"),
        {
            "queues": [queue("q", dead_letter_exchange="amq.match"), queue("dead")],
            "bindings": [binding("amq.match", "dead") | {"arguments": {"a": 1}}],
        },
        {
            "queues": [queue("q", dead_letter_exchange="amq.fanout")],
            "parameters": [link(src_exchange="amq.fanout", dest_queue="far")],
        },
        {"queues": [queue("q", **TO_DEAD)], "parameters": [link(src_queue="dead", dest_queue="q")]},
    ],
)
def test_nothing_is_refused_on_a_guess(site, document):
    assert site.apply(document)["warnings"] == []
    assert dead_ends(site) == {}


def test_a_plan_names_the_routes_that_it_cuts(site):
    site.apply(keyless("a"))
    site.apply(
        keyless("b", target="new") | {"parameters": [link(src_queue="dead", dest_queue="a")]}
    )
    assert warnings(site.plan("delete_queue", vhost="/", name="dead"), "cut_route") == [
        "the dead letters of queues 'a', 'b' in vhost '/' can no longer reach queue 'dead'",
        "shovel 'link' loses its source queue 'dead' in vhost '/'",
    ]
    text = "dead letters of queues 'a', 'b' in vhost '/' go to exchange 'x', which would be missing"
    assert text in site.ctl("delete_exchange", "x", "--dry-run").stderr
    assert text in site.ctl("delete_exchange", "x").stderr


def test_a_plan_does_not_name_the_link_of_another_virtual_host(site):
    site.run("add_vhost", name="other")
    site.fill("from", 0)
    site.run("set_parameter", vhost="other", component="shovel", name="secret", value=shovel("/"))
    plan = site.plan("delete_queue", vhost="/", name="from")
    assert len(warnings(plan, "cut_route")) == 1
    assert "secret" not in json.dumps(plan)
    assert "from" in spared(site.apply(NOTHING, prune="."))


def test_ctl_asks_before_it_cuts_a_route(site, monkeypatch):
    monkeypatch.setattr(dry_run, "_is_terminal", lambda: True)
    site.apply(SURVIVORS["argument"])
    assert "1 route to nowhere" in site.ctl("delete_queue", "dead", stdin="n\n", code=69).stderr
    assert "dead" in site.counts()


def test_a_finding_reports_a_dead_end_before_its_first_loss(site):
    channel = site.fill("a", 0, **TO_DEAD)
    site.fill("b", 0, **TO_DEAD)
    channel.exchange_declare("x", durable=True, arguments={"alternate-exchange": "amq.fanout"})
    reason = "the dead letters go to queue 'dead', which is missing"
    assert dead_ends(site, name="b") == {"b": reason}
    for _ in range(2):
        assert dead_ends(site) == {
            "a": f"{reason}. So do those of 1 more queue",
            "x": "the unroutable messages go to exchange 'amq.fanout', "
            "which routes them to no queue",
        }
        site.restart()
    assert "Exchange 'x' has a route that ends nowhere" in site.ctl("list_findings").stdout
    site.fill("dead", 0).queue_bind("dead", "amq.fanout")
    assert dead_ends(site) == {}


def test_a_cut_route_costs_the_messages_that_will_take_it(site):
    site.apply(keyless("a", "b"))
    channel = site.channel()
    for name, expiration in ("a", "3600000"), ("a", "3600000"), ("b", "3600000"), ("a", None):
        channel.basic_publish("", name, b"m", pika.BasicProperties(expiration=expiration))
    given = {"source": "x", "destination": "dead", "destination_kind": "queue", "routing_key": "a"}
    plan = site.plan("unbind", vhost="/", **given)
    assert (losses(plan), plan["losses"][0]["later"]) == ({"a": (2, 0)}, 2)


def test_removing_bindings_needs_no_plan_for_each(site, monkeypatch):
    rehearsed = Planner.rehearsed

    def count_plans(count):
        site.apply(keyless("a", "b", *map(str, range(count))))
        drafts = []

        def record(self, *arguments, **options):
            drafts.append(arguments)
            return rehearsed(self, *arguments, **options)

        with monkeypatch.context() as patch:
            patch.setattr(Planner, "rehearsed", record)
            document = json.dumps(keyless("a", "b", target="new"))
            site.ctl("apply_definitions", "-p", "/", "-", "--prune", ".", stdin=document)
        assert len(site.do("list_bindings", name="dead")) == 1
        site.do("delete_exchange", name="x")
        site.do("declare_exchange", name="x", type="direct")
        return len(drafts)

    assert count_plans(2) == count_plans(12)


@pytest.mark.long
def test_a_route_is_judged_once_in_a_cluster(cluster):
    cluster.fill("dead", 1, node=0, max_length=1, overflow="reject-publish")
    channel = cluster.fill("q", 3, node=1, **TO_DEAD)
    for _ in range(3):
        channel.basic_reject(channel.basic_get("q")[0].delivery_tag, requeue=False)
    cluster.snapshot()
    expected = {"dead": (1, 0), "q": (3, 0)}
    assert losses(cluster.plan("delete_queue", vhost="/", name="dead")) == expected
    cluster.do("delete_queue", name="dead")
    rows = cluster.do("list_findings", disk=True)
    assert [x["name"] for x in rows if x["kind"] == "dead_end" and x["name"]] == ["q"]


def test_a_plan_follows_messages_through_delay_queues(site):
    site.fill("dead", 0)
    site.fill("second", 0, message_ttl=60_000, dead_letter_exchange="")
    route = {"dead_letter_exchange": "amq.fanout", "message_ttl": 60_000}
    channel = site.fill("first", 0, **route)
    channel.queue_bind("second", "amq.fanout")
    channel.queue_bind("first", "amq.topic", "#")
    channel.basic_publish("amq.topic", "dead", b"m")
    assert losses(site.plan("delete_queue", vhost="/", name="dead")) == {"first": (1, 0)}
    with pytest.raises(ManagementError, match="'first' in vhost '/' would lose 1 message"):
        site.apply(NOTHING, prune="dead")


def test_overflow_into_a_retry_queue_is_dropped_as_a_cycle(site):
    site.fill("dead", 0, message_ttl=60_000, **TO_DEAD | {"dead_letter_routing_key": "q"})
    site.fill("q", 3, **TO_DEAD)
    plan = site.plan("change_queue", vhost="/", name="q", arguments={"x-max-length": 1})
    assert losses(plan) == {"q": (2, 0)}


def test_a_route_moves_from_a_policy_to_the_arguments_without_a_gap(site):
    route = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}
    named = {"name": "p", "pattern": "^q"}
    queues = [queue("q", message_ttl=60_000), queue("dead")]
    site.apply({"queues": queues, "policies": [named | {"definition": route}]})
    site.channel().basic_publish("", "q", b"m")
    real, seen = site.entry.runner.node.broker.vhosts["/"].queues["q"], set()
    site.entry.environment.commands.on_start = lambda _: seen.add(real.rules.dead_letter_key)
    queues[0] = queue("q", message_ttl=60_000, **TO_DEAD)
    site.apply({"queues": queues, "policies": [named | {"definition": {"max-length": 9}}]})
    assert seen == {"dead"}


@pytest.mark.parametrize("edit", [{"src_exchange": "amq.topic"}, {"src_exchange_key": "other"}])
def test_an_edit_of_a_shovel_may_cut_a_route(site, edit):
    value = {"src_exchange": "amq.direct", "src_exchange_key": "dead", "dest_queue": "far"}
    queues = [queue("q", **TO_DEAD | {"dead_letter_exchange": "amq.direct"})]
    site.apply({"queues": queues, "parameters": [link(**value)]})
    site.wait_for_links("/")
    with pytest.raises(ManagementError, match="the dead letters of queue 'q'"):
        site.apply({"parameters": [link(**value | edit)]})


def test_the_queue_of_a_paused_shovel_does_not_expire(site):
    site.apply({"parameters": [link(src_exchange="amq.fanout", dest_queue="far")]})
    site.wait_for_links("/")
    site.do("pause_link", component="shovel", name="link")
    site.channel().basic_publish("amq.fanout", "", b"m")
    site.apply({"policies": [{"name": "p", "pattern": "^shovel", "definition": {"expires": 1000}}]})
    site.running.pass_time(60)
    assert sum(site.counts().values()) == 1


@pytest.mark.parametrize(
    "document",
    [
        {"queues": [{"name": "q", "arguments": {"dead-letter-exchange": "amq.fanout"}}]},
        {"queues": [{"name": "q", "arguments": {"x_max_length": 5}}]},
        {"exchanges": [exchange("x") | {"arguments": {"x-alternate-exchange": "amq.fanout"}}]},
        {"exchanges": [exchange("x") | {"arguments": {"alternate_exchange": "amq.fanout"}}]},
    ],
)
def test_an_argument_in_another_spelling_is_refused(site, document):
    with pytest.raises(ManagementError, match="did you mean"):
        site.apply(document)
