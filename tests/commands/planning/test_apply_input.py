"""`apply_definitions` refuses what it does not understand, and every entry point reads YAML."""

import http.client
import json
from base64 import b64encode
from contextlib import closing
from copy import deepcopy

import pytest

from amqbroker.management.errors import ManagementError
from tests.support.admin.plans import summary

BINDING = {"source": "amq.topic", "destination": "q", "destination_type": "queue"}
TOPOLOGY = {"queues": [{"name": "q"}], "bindings": [BINDING | {"routing_key": "#"}]}
OPERATOR_POLICY = {"pattern": "q", "definition": {"max-length": 5}, "rank": 1}


def post(site, path, text):
    login = {"Authorization": "Basic " + b64encode(b"guest:guest").decode()}
    with closing(http.client.HTTPConnection("127.0.0.1", site.http_port)) as connection:
        connection.request("POST", f"/api/{path}", text.encode(), login)
        with connection.getresponse() as response:
            return response.status, json.loads(response.read() or "null")


def parameter(component, value):
    return {"parameters": [{"component": component, "name": "p", "value": value}]}


@pytest.mark.parametrize(
    ("document", "text"),
    [
        ({}, "no definitions"),
        ({"rabbit_version": "4.2.0"}, "no definitions"),
        ({"error": "not_authorised", "reason": "Login failed"}, "no definitions"),
        (TOPOLOGY | {"routes": []}, "routes: unknown section"),
        (TOPOLOGY | {"limits": {"max-queues": 5}}, "limits: unknown section"),
        (TOPOLOGY | {"bindings": [BINDING | {"key": "#"}]}, "key is unknown"),
        (TOPOLOGY | {"bindings": [BINDING | {"source": None}]}, "source: is missing"),
        ({"exchanges": [{"type": "topic"}]}, "name: is missing"),
        ({"queues": [{"name": "q", "arguments": {"x-max-lenght": 5}}]}, "'x-max-length'"),
        (parameter("shovle", {}), "'shovle' is unknown"),
        (parameter("operator_policy", OPERATOR_POLICY), "rank is unknown"),
    ],
)
def test_only_an_import_skips_what_it_does_not_understand(site, document, text):
    site.apply(TOPOLOGY)
    with pytest.raises(ManagementError, match=text):
        site.apply(document, prune=".")
    assert site.apply(TOPOLOGY | {"x-anchors": 1}, prune=".")["changes"] == []
    site.run("import_definitions", definitions=deepcopy(document), vhost="/")


def test_the_additional_fields_of_other_brokers_are_accepted(site):
    rabbitmq = {
        "rabbit_version": "4.2.0",
        "rabbitmq_definition_format": "single_virtual_host",
        "original_vhost_name": "/",
        "metadata": {"description": "", "tags": []},
        "description": "",
        "limits": [],
    }
    assert len(site.apply(rabbitmq | TOPOLOGY | parameter("of-a-plugin", {}))["changes"]) == 2
    delayed = {"type": "x-delayed-exchange", "arguments": {"x-delayed-type": "topic"}}
    implicit = {"source": "", "vhost": "/", "arguments": None, "properties_key": "q"}
    lavinmq = {
        "lavinmq_version": "2.9.5",
        "vhosts": [{"name": "v", "dir": "7a38", "tracing": False, "cluster_state": {}}],
        "mqtt_permissions": [],
        "exchanges": [{"name": "later", "vhost": "v"} | delayed],
        "bindings": [BINDING | implicit],
    }
    plan = site.apply(lavinmq, "")
    assert (sorted(summary(plan)), plan["warnings"]) == (["+exchanges:later", "+vhosts:v"], [])


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
@pytest.mark.parametrize("default", ["classic", "quorum"])
def test_an_omitted_type_keeps_the_type_of_the_queue(site, kind, default):
    vhosts = [{"name": "v", "default_queue_type": default}]
    queue = {"name": "q", "vhost": "v", "arguments": {"x-queue-type": kind}}
    site.apply({"vhosts": vhosts, "queues": [queue]}, "")
    assert summary(site.apply({"queues": [{"name": "q"}, {"name": "new"}]}, "v")) == ["+queues:new"]
    rows = site.run("list_queues", vhost="v", columns=["name", "type"])
    assert {row["name"]: row["type"] for row in rows} == {"q": kind, "new": default}


def test_the_http_api_reads_yaml(site):
    text = "queues:\n  - name: 1.10\n"
    assert summary(post(site, "apply/%2F?dry_run=true", text)[1]) == ["+queues:1.10"]
    wrapped = "dry_run: true\ndefinitions:\n  queues: [{name: 1.10}]"
    assert summary(post(site, "apply/%2F", wrapped)[1]) == ["+queues:1.10"]
    requests = [{"method": "POST", "path": "definitions/%2F", "body": text}]
    assert summary(site.http("POST", "plan", {"requests": requests})[1]) == ["+queues:1.10"]
    for query in "dryrun=true", "dry_run", "dry_run=1":
        assert post(site, f"apply/%2F?{query}", text)[0] == 400
    assert post(site, "apply/%2F", text + "dry_run: true")[0] == 400
    assert site.counts() == {}
    assert post(site, "definitions/%2F", text)[0] == 204
    assert summary(post(site, "apply/%2F?prune=.", "queues: []")[1]) == ["-queues:1.10"]
    status, error = post(site, "definitions/%2F", "queues:\n  - name: #q")
    assert (status, error["reason"][:26]) == (400, "line 2: a value is missing")
