"""Shovels and federation links in the HTTP API: status, control, findings and metrics."""

import time

import pytest

from tests.support.admin.metrics import metrics
from tests.support.links.parameters import SHOVEL
from tests.support.polling import wait_until


@pytest.fixture
def api(api):
    """An API client whose links are deleted after the test."""
    yield api
    for each in api.get("parameters"):
        api.ask("DELETE", f"parameters/{each['component']}/%2F/{each['name']}")


def only(api, path, **wanted):
    """Wait until the list at `path` has exactly one link with these fields, and return it."""

    def matching():
        return [each for each in api.get(path) if wanted.items() <= each.items()]

    wait_until(lambda: len(matching()) == 1, f"{path} has {wanted}")
    return matching()[0]


def refused_uri(api):
    return f"amqp://nobody:s3cret@{api.running.host}:{api.running.port}"


def test_a_shovel_reports_its_progress(api, metrics_url):
    api.put("parameters/shovel/%2F/s", {"value": SHOVEL})
    only(api, "shovels", state="running")
    with api.connect() as connection:
        connection.channel().basic_publish("", "in", b"1")
    status = only(api, "shovels/%2F", forwarded=1)
    wanted = {"name": "s", "vhost": "/", "src_queue": "in", "dest_queue": "out", "pending": 0}
    assert wanted.items() <= status.items()
    time.strptime(status["timestamp"], "%Y-%m-%d %H:%M:%S")
    assert api.get("shovels/vhost/%2F/s")["value"] == SHOVEL
    assert api.get("shovels/closed") == api.get("federation-links") == []
    assert 'rabbitmq_shovel_dynamic{status="running"} 1.0' in metrics(f"{metrics_url}/metrics")
    sample = 'rabbitmq_link_forwarded_total{kind="shovel",link="s",vhost="/"} 1.0'
    assert sample in metrics(f"{metrics_url}/metrics/per-object")


def test_a_shovel_is_paused_resumed_restarted_and_deleted(api):
    api.put("parameters/shovel/%2F/s", {"value": SHOVEL})
    api.put("shovels/%2F/s/pause", None)
    only(api, "shovels", state="paused")
    status, error = api.ask("DELETE", "shovels/vhost/%2F/s/restart")
    assert (status, "is paused" in error["reason"]) == (400, True)
    api.put("parameters/shovel/%2F/s/resume", None)
    only(api, "shovels", state="running")
    assert api.ask("DELETE", "shovels/vhost/%2F/s/restart")[0] == 204
    assert api.ask("DELETE", "shovels/vhost/%2F/s")[0] == 204
    assert api.get("shovels") == []
    for method, path in (("DELETE", "vhost/%2F/s/restart"), ("PUT", "%2F/s/pause")):
        assert api.ask(method, f"shovels/{path}")[0] == 404


def test_a_failed_link_is_reported_without_its_password(api, metrics_url):
    api.put("exchanges/%2F/x", {"type": "fanout"})
    api.put("parameters/federation-upstream/%2F/up", {"value": {"uri": refused_uri(api)}})
    api.put("policies/%2F/p", {"pattern": "^x$", "definition": {"federation-upstream": "up"}})
    link = only(api, "federation-links/%2F/state/down", status="error", exchange="x", upstream="up")
    assert "ACCESS_REFUSED" in link["error"]
    attention = api.get("attention")
    assert attention["counts"]["link_failed"] == 1
    assert (attention["findings"][0]["severity"], attention["findings"][0]["reason"]) == (
        "critical",
        link["reason"],
    )
    partial = api.as_user("management").get("attention")
    assert "link_failed" not in partial["counts"]
    assert partial["unchecked"][-1].startswith("shovels and federation links")
    assert 'rabbitmq_federation_links{status="error"} 1.0' in metrics(f"{metrics_url}/metrics")
    assert "s3cret" not in str([link, attention, api.get("links"), only(api, "upstreams")])
    assert api.ask("DELETE", f"federation-links/vhost/%2F/{link['id']}/any/restart")[0] == 204
    assert api.ask("DELETE", "federation-links/vhost/%2F/0/any/restart")[0] == 404


def test_a_monitoring_user_cannot_read_a_shovels_password(api):
    api.put("parameters/shovel/%2F/s", {"value": {**SHOVEL, "dest-uri": refused_uri(api)}})
    assert "s3cret" not in str(api.as_user("monitoring").get("shovels/vhost/%2F/s"))


@pytest.mark.parametrize(
    ("method", "path", "users"),
    [
        ("GET", "shovels", "monitoring"),
        ("GET", "federation-links", "monitoring"),
        ("GET", "links", "monitoring policymaker"),
        ("GET", "upstreams", "monitoring policymaker"),
        ("GET", "links/closed", ""),
        ("PUT", "shovels/%2F/s/pause", "policymaker"),
        ("PUT", "parameters/shovel/%2F/s/resume", "policymaker"),
        ("DELETE", "shovels/vhost/%2F/s", "policymaker"),
        ("DELETE", "shovels/vhost/%2F/s/restart", "policymaker"),
    ],
)
def test_link_endpoints_require_the_right_user_tag(api, method, path, users):
    tags = ("management", "monitoring", "policymaker")
    assert [tag for tag in tags if api.as_user(tag).ask(method, path)[0] != 401] == users.split()
