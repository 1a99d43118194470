"""The statistics of each message state agree between ctl, the HTTP API and the metrics."""

import json
import urllib.request
from types import SimpleNamespace

import pika
import pytest
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from amqbroker import cli, testing
from amqbroker.management.listings import state_columns
from tests.support.admin.api import Api
from tests.support.polling import WAIT_S

MANAGEMENT = {"listeners": ["127.0.0.1:0"], "metrics_listeners": ["127.0.0.1:0"]}
# Each state has a different message count and body size.
BODIES = {
    "ready": [b"r"] * 5,
    "blocked": [b"bb"] * 4,
    "delayed": [b"ddd"] * 3,
    "unacknowledged": [b"uuuu"] * 2,
    "dead_lettering": [b"xxxxx"],
}
ARGUMENTS = {
    "x-group-header": "customer",
    "x-delayed-retry-type": "all",
    "x-delayed-retry-min": 600_000,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "full",
}
JOBS = "queues/%2F/jobs"
LOOK = {"count": 10, "ackmode": "ack_requeue_true", "encoding": "auto"}

STATE_COLUMNS = (
    *state_columns.COUNT_COLUMN_BY_STATE.values(),
    *state_columns.BYTES_COLUMN_BY_STATE.values(),
    *state_columns.AGE_COLUMN_BY_STATE.values(),
)


def fill(channel):
    """Fill the queue `jobs`, so that each message state has the bodies that `BODIES` lists."""
    channel.confirm_delivery()
    channel.queue_declare("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    channel.queue_declare("jobs", durable=True, arguments=ARGUMENTS)

    def publish(body, customer=None):
        headers = {"customer": customer} if customer else None
        channel.basic_publish("", "jobs", body, pika.BasicProperties(headers=headers))

    for state in ("dead_lettering", "delayed"):
        for body in BODIES[state]:
            publish(body)
            channel.basic_reject(channel.basic_get("jobs")[0].delivery_tag, state == "delayed")
    for body, customer in zip(BODIES["unacknowledged"], ("bob", "ann"), strict=True):
        publish(body, customer)
        channel.basic_get("jobs")
    for body, customer in zip(BODIES["blocked"], ("bob", "ann", "ann", "ann"), strict=True):
        publish(body, customer)
    assert channel.basic_get("jobs")[0] is None
    for body in BODIES["ready"]:
        publish(body)


@pytest.fixture
def api():
    with testing.broker(management=MANAGEMENT) as running, Api(running).connect() as connection:
        fill(connection.channel())
        yield Api(running)


def ctl(api, *words):
    result = CliRunner().invoke(
        cli.main, ["ctl", "--data-dir", api.running.config.data_dir, *words]
    )
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout) if "--json" in words else result.stdout


def metrics(api):
    listeners = api.get("overview")["listeners"]
    (port,) = (each["port"] for each in listeners if each["protocol"] == "http/prometheus")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=WAIT_S) as answer:
        families = text_string_to_metric_families(answer.read().decode())
    return {sample.name: sample.value for family in families for sample in family.samples}


def test_ctl_api_and_metrics_agree_on_the_counts_and_bytes_of_each_state(api):
    rows = ctl(api, "list_queues", "name", "messages", "messages_ready", *STATE_COLUMNS, "--json")
    (row,) = (each for each in rows if each["name"] == "jobs")
    queue, totals, served = api.get(JOBS), api.get("overview")["queue_totals"], metrics(api)
    for found in (row, queue, totals):
        assert (found["messages"], found["messages_ready"]) == (15, 9)
    for state, bodies in list(BODIES.items())[1:]:
        metric = f"rabbitmq_queue_messages_{state.replace('unacknowledged', 'unacked')}"
        counts = [each[f"messages_{state}"] for each in (row, queue, totals)]
        assert [*counts, served[metric]] == [len(bodies)] * 4, state
        sizes = [each[f"message_bytes_{state}"] for each in (row, queue)]
        assert [*sizes, served[f"{metric}_bytes"]] == [len(b"".join(bodies))] * 3, state
    assert api.get("vhosts/%2F")["messages_delayed"] == 3
    line = "15: 9 ready (4 of them blocked), 2 unacked, 3 delayed, 1 being dead-lettered"
    assert line in ctl(api, "status")


def test_a_user_without_monitoring_sees_the_totals_of_their_virtual_hosts(api):
    api.put("users/ann", {"password": "ann", "tags": "management"})
    assert api.as_user("ann").get("overview")["queue_totals"]["messages_delayed"] == 0
    api.put("permissions/%2F/ann", {"configure": "", "write": "", "read": ""})
    ann = api.as_user("ann")
    assert ann.get("overview")["queue_totals"]["messages_delayed"] == 3
    assert ann.ask("GET", f"{JOBS}/blocked-groups")[0] == 401
    assert ann.ask("POST", f"{JOBS}/retry-now")[0] == 401


def test_peek_selects_messages_by_state(api):
    for state, bodies in BODIES.items():
        wanted = [body.decode() for body in bodies]
        rows = ctl(api, "peek", "jobs", "--state", state, "--json")
        assert [row["payload"] for row in rows] == wanted, state
        _, found = api.ask("POST", f"{JOBS}/get", {**LOOK, "state": state})
        assert [row["payload"] for row in found] == wanted, state
        assert [row["message_count"] for row in found] == list(range(len(bodies)))[::-1], state
    assert len(ctl(api, "peek", "jobs", "--json")) == 9
    status, refusal = api.ask("POST", f"{JOBS}/get", {**LOOK, "state": "held"})
    assert (status, refusal["reason"][:35]) == (400, "state must be one of ready, blocked")
    taking = {**LOOK, "ackmode": "ack_requeue_false", "state": "delayed"}
    assert api.ask("POST", f"{JOBS}/get", taking)[0] == 400


def test_blocked_groups_are_listed_by_key_and_not_as_unacknowledged(api):
    wanted = [{"group": "ann", "messages_blocked": 3}, {"group": "bob", "messages_blocked": 1}]
    assert api.get(f"{JOBS}/blocked-groups") == wanted
    assert ctl(api, "list_blocked_groups", "jobs", "--count", "1", "--json") == wanted[:1]
    assert [row["payload_bytes"] for row in api.get(f"{JOBS}/unacknowledged")] == [4, 4]


def test_retry_now_releases_delayed_messages(api):
    assert ctl(api, "retry_now", "jobs") == "3 messages released for a retry\n"
    queue = api.get(JOBS)
    assert (queue["messages_delayed"], queue["messages_ready"]) == (0, 12)
    assert api.ask("POST", f"{JOBS}/retry-now") == (200, {"messages": 0})
    assert api.ask("POST", "queues/%2F/missing/retry-now")[0] == 404


@pytest.mark.parametrize(("path", "count"), [(f"{JOBS}/contents", 13), (JOBS, 12)])
def test_purge_and_delete_report_the_number_of_removed_messages(api, path, count):
    assert api.ask("DELETE", f"{path}?report=true") == (200, {"messages": count})
    assert api.ask("DELETE", "queues/%2F/full/contents") == (204, None)


@pytest.mark.long
def test_state_requests_are_forwarded_to_the_leader():
    management = {**MANAGEMENT, "metrics_listeners": []}
    with testing.cluster(nodes=2, management=management, cluster={"copies": 1}) as nodes:
        other = nodes._nodes[1]
        port = other.wait().http_listeners[0]["port"]
        api = Api(SimpleNamespace(management_url=f"http://127.0.0.1:{port}"))
        with pika.BlockingConnection(pika.URLParameters(nodes.urls[0])) as connection:
            fill(connection.channel())
            findings = api.get("attention")["findings"]
            assert [row["name"] for row in findings if row["kind"] == "unreplicated"] == ["jobs"]
            assert api.get(JOBS)["message_bytes_delayed"] == 9
            assert len(api.ask("POST", f"{JOBS}/get", {**LOOK, "state": "delayed"})[1]) == 3
            assert len(api.get(f"{JOBS}/blocked-groups")) == 2
            assert api.ask("POST", f"{JOBS}/retry-now") == (200, {"messages": 3})
