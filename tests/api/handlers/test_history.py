"""Users see the events and charts that their tags and virtual hosts allow."""

import pytest

from tests.support.admin.api import Api
from tests.support.history import pass_minutes


@pytest.fixture(scope="module", autouse=True)
def recorded(running):
    api = Api(running)
    api.put("permissions/closed/guest", {"configure": ".*", "write": ".*", "read": ".*"})
    for vhost, count in (("%2F", 1), ("closed", 10)):
        api.put(f"queues/{vhost}/jobs", {"durable": True})
        message = {"routing_key": "jobs", "payload": "", "payload_encoding": "string"}
        for _ in range(count):
            api.ask("POST", f"exchanges/{vhost}/amq.default/publish", {**message, "properties": {}})
    api.put("policies/%2F/short", {"pattern": "^j", "definition": {"max-length": 1}})
    api.put("policies/%2F/other", {"pattern": "x", "definition": {"expires": 9000}})
    api.put("exchanges/%2F/other", {"type": "topic", "durable": True})
    api.put("parameters/federation-upstream/%2F/up", {"value": {"uri": "amqp://127.0.0.1:1"}})
    pass_minutes(running, 2)


COMMON = {("declare_queue", "/"), ("set_policy", "/"), ("declare_exchange", "/")}


@pytest.mark.parametrize(
    ("user", "more"),
    [
        ("management", set()),
        ("policymaker", {("set_parameter", "/")}),
        ("monitoring", {("node_started", "")}),
        (
            "administrator",
            {("node_started", ""), ("set_parameter", "/")}
            | {("set_permissions", "closed"), ("declare_queue", "closed")},
        ),
    ],
)
def test_events_are_visible_by_tag_and_virtual_host(api, user, more):
    found = api.as_user(user).get("events")
    assert {(each["action"], each["vhost"]) for each in found} == COMMON | more
    assert any(each["address"] for each in found) == (user in ("monitoring", "administrator"))
    in_closed = api.as_user(user).get("events?vhost=closed&queue=jobs")
    assert bool(in_closed) == (user == "administrator")


def test_events_are_filtered_and_paged(api):
    everything = api.get("events")
    first = api.get("events?count=2")
    assert first + api.get(f"events?before={first[-1]['id']}") == everything
    assert [each["name"] for each in api.get("events?text=MAX-length")] == ["short"]
    related = api.get("events?vhost=%2F&queue=jobs&related=true&routine=false")
    assert [each["action"] for each in related] == ["set_parameter", "set_policy", "node_started"]
    assert "other" not in [each["name"] for each in api.get("events?queue=jobs&related=true")]
    assert [each["name"] for each in api.get("events?text=other+%ff|POLICY")] == ["other"]
    assert api.get(f"events?since={everything[0]['timestamp'] + 1}") == []


@pytest.mark.parametrize(("user", "total"), [("management", 1), ("monitoring", 11)])
def test_totals_cover_the_virtual_hosts_that_the_user_may_see(api, user, total):
    points = api.as_user(user).get("history?age=600")
    assert max(each["messages_ready"] or 0 for each in points) == total
    assert api.as_user(user).ask("GET", "history/closed/jobs")[0] == 401


@pytest.mark.parametrize(
    "path",
    [
        *("events?tags=administrator", "events?count=1001", "events?routine=no", "events?since=x"),
        *("history?step=61", "history?age=604800&step=60", "history?age=0", "history?from=1"),
    ],
)
def test_bad_parameters_are_refused(api, path):
    assert api.ask("GET", path)[0] == 400


def test_names_need_not_be_valid_text(api):
    assert api.get("events?queue=%ff&text=%ff&before=%ff") == []
    assert {each["messages_ready"] for each in api.get("history/%2F/%ff")} == {None}
