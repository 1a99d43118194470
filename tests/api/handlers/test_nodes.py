"""The endpoints for the overview, nodes and connections."""

import json
import urllib.request

import msgspec
import pika
import pytest

from amqbroker.config import Config
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.testing import broker
from tests.support.admin.api import Api, path
from tests.support.auth.certificates import Authority
from tests.support.history import MANAGEMENT, pass_minutes
from tests.support.node import MemoryNode
from tests.support.polling import WAIT_S


def test_the_overview_and_node_endpoints_report_totals_and_rates(api):
    pass_minutes(api.running, 3)
    with api.connect() as connection:
        connection.channel().queue_declare("seen", exclusive=True)
        found = api.get(
            "overview?msg_rates_age=60&msg_rates_incr=10&lengths_age=60&lengths_incr=10"
        )
        assert found["object_totals"]["connections"] == 1
        assert found["object_totals"]["queues"] == 1
        assert len(found["message_stats"]["publish_details"]["samples"]) == 7
        assert found["churn_rates"]["connection_created"] >= 1
    (node,) = api.get("nodes")
    assert (node["running"], node["mem_alarm"]) == (True, False)
    assert api.get(f"nodes/{node['name']}")["os_pid"] == node["os_pid"]
    assert api.get(f"nodes/{node['name']}/memory")["memory"]["queues"] == 0


def test_the_memory_breakdown_has_the_keys_that_rabbitmqadmin_2_requires(api):
    required = """connection_readers connection_writers connection_channels connection_other
    queue_procs quorum_queue_procs stream_queue_procs stream_queue_replica_reader_procs
    stream_queue_coordinator_procs plugins metadata_store other_proc metrics mgmt_db mnesia
    quorum_ets metadata_store_ets other_ets binary msg_index code atom other_system
    allocated_unused reserved_unallocated"""
    api.put("queues/%2F/jobs", {})
    memory = api.get(f"nodes/{api.get('overview')['node']}/memory")["memory"]
    assert (memory.pop("strategy"), set(memory.pop("total"))) == (
        "rss",
        {"rss", "allocated", "erlang"},
    )
    theirs = {key: memory.pop(key) for key in required.split()}
    assert theirs["queue_procs"] == memory["queues"] > 0
    assert sum(theirs.values()) == sum(memory.values())


def test_login_attempts_are_counted_by_protocol():
    with broker(management=MANAGEMENT) as running:
        for _ in range(2):
            pika.BlockingConnection(pika.URLParameters(running.url)).close()
        with pytest.raises(pika.exceptions.ProbableAuthenticationError):
            pika.BlockingConnection(pika.URLParameters(running.url.replace(":guest@", ":wrong@")))
        api = Api(running)
        amqp, http = api.get(f"auth/attempts/{api.get('overview')['node']}")
        assert amqp == {
            "protocol": "amqp091",
            "auth_attempts": 3,
            "auth_attempts_succeeded": 2,
            "auth_attempts_failed": 1,
        }
        assert (http["protocol"], http["auth_attempts_succeeded"] > 0) == ("http", True)
        assert api.ask("GET", "auth/attempts/rabbit@elsewhere")[0] == 404


def test_history_beyond_an_hour_has_one_sample_per_minute():
    with broker(management=MANAGEMENT) as running:
        pass_minutes(running)
        running.pass_time(86_400)
        pass_minutes(running)
        found = Api(running).get("overview?lengths_age=86400&lengths_incr=600&msg_rates_age=28800")
    samples = found["queue_totals"]["messages_ready_details"]["samples"]
    assert len(samples) == 145
    assert samples[0]["timestamp"] - samples[1]["timestamp"] == 600_000
    assert len(found["message_stats"]["deliver_get_details"]["samples"]) == 481


def test_health_checks_pass_except_for_missing_listeners(api):
    for check in ("alarms", "local-alarms", "virtual-hosts", f"port-listener/{api.port}"):
        assert api.get(f"health/checks/{check}")["status"] == "ok"
    for protocol in ("AMQP0-9-1", "amqp", "management", "amqp091,http"):
        assert api.get(f"health/checks/protocol-listener/{protocol}")["status"] == "ok"
    status, failure = api.ask("GET", "health/checks/protocol-listener/amqps")
    assert (status, failure["missing"]) == (503, "amqp/ssl")
    status, failure = api.ask("GET", "health/checks/port-listener/1")
    assert (status, failure["status"], failure["missing"]) == (503, "failed", 1)
    assert api.get("aliveness-test/%2F") == {"status": "ok"}


def test_erlang_process_usage_is_reported_as_low(api):
    (node,) = api.get("nodes")
    assert node["proc_used"] / node["proc_total"] < 0.01


def test_a_failed_alarm_check_names_the_node_and_resource(tmp_path):
    places = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    with broker(management=places, disk={"free_limit": "1000TiB"}) as running:
        api = Api(running)
        alarm = {"node": api.get("overview")["node"], "resource": "disk"}
        for check in ("alarms", "local-alarms"):
            status, failure = api.ask("GET", f"health/checks/{check}")
            assert (status, failure["status"], failure["alarms"]) == (503, "failed", [alarm])


def test_a_new_cluster_name_appears_in_the_overview_and_metrics(api, metrics_url):
    assert api.get("cluster-name") == {"name": "amqbroker"}
    api.put("cluster-name", {"name": "east"})
    assert api.get("cluster-name") == {"name": api.get("overview")["cluster_name"]}
    assert api.get("cluster-name") == {"name": "east"}
    with urllib.request.urlopen(f"{metrics_url}/metrics", timeout=WAIT_S) as answer:
        assert 'rabbitmq_cluster="east"' in answer.read().decode()


def test_metrics_name_the_format_that_every_scraper_accepts(metrics_url):
    with urllib.request.urlopen(f"{metrics_url}/metrics", timeout=WAIT_S) as answer:
        assert answer.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"


def test_the_cluster_name_in_server_properties_takes_precedence():
    node = MemoryNode()
    for told, expected in (("amqbroker", "west"), ("shop", "shop")):
        settings = {"cluster": {"name": "west"}, "server_properties": {"cluster_name": told}}
        node.broker.config = msgspec.convert(settings, Config)
        assert cluster_name(node.broker) == expected


def test_a_connection_is_listed_and_can_be_closed_with_a_reason(api):
    connection = api.connect()
    connection.channel()
    (found,) = api.get("connections")
    assert found["user"] == "guest"
    place = path("connections", found["name"])
    assert len(api.get(f"{place}/channels")) == 1
    assert api.get(path("channels", f"{found['name']} (1)"))["number"] == 1
    assert api.ask("DELETE", place, X_Reason="moving node") == (204, None)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker) as error:
        connection.process_data_events(WAIT_S)
    assert "moving node" in error.value.reply_text
    assert api.ask("GET", place)[0] == 404


def test_closing_the_connections_of_an_unknown_user_succeeds(api):
    assert api.ask("DELETE", "connections/username/nobody") == (204, None)


def test_the_certificate_expiration_check_reports_expired_certificates(api, tmp_path):
    authority = Authority(tmp_path)
    places = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    path = "health/checks/certificate-expiration/1/months"
    assert api.get(path) == {"status": "ok"}
    assert api.ask("GET", "health/checks/certificate-expiration/1/moons")[0] == 400
    certificate, key = authority.issue("old", expired=True)
    tls = {"certificate": certificate, "key": key}
    with broker(management=places, tls_listeners=["127.0.0.1:0"], tls=tls) as running:
        authority.issue("old")  # The check describes the loaded certificate, not this one.
        status, failure = Api(running).ask("GET", path)
    assert (status, failure["reason"]) == (503, "Certificates expiring")
    (expired,) = failure["expired"]
    assert expired["certfile_expires_on"] == "2021-03-04T05:06:07Z"


@pytest.mark.parametrize("count", [1, 500])
def test_an_import_names_what_it_skips_in_a_header_of_bounded_size(api, count):
    exchanges = [{"name": f"größe\n{n}", "vhost": "/", "type": "x-random"} for n in range(count)]
    answer = api.open("POST", "/api/definitions", {"exchanges": exchanges})
    header = answer.headers["X-Import-Warnings"]
    assert (answer.status, len(header) < 3500) == (204, True)
    assert "größe" in json.loads(header)[0]
    assert ("more: see the log" in header) == (count > 1)
