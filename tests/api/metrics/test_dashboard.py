"""Every metric and label used by our Grafana dashboards and by RabbitMQ's is served."""

import json
import re
import urllib.request
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.support.polling import WAIT_S

DASHBOARD = Path(__file__).parents[3] / "config" / "grafana.json"
PATHS = ("/metrics", "/metrics/detailed?family=queue_coarse_metrics&family=queue_metrics")
# Prometheus adds these labels to what it reads.
OF_TARGETS = {"instance", "job"}

# The metrics of RabbitMQ's dashboard "RabbitMQ-Overview", of 3.13 and of 4.2.
OVERVIEW = """
    build_info channels connections erlang_uptime_seconds identity_info queues
    disk_space_available_bytes process_resident_memory_bytes resident_memory_limit_bytes
    process_max_fds process_max_tcp_sockets process_open_fds process_open_tcp_sockets
    queue_messages_ready queue_messages_unacked global_consumers global_publishers
    channel_consumers channel_get_ack_total channel_get_total channel_messages_delivered_ack_total
    channel_messages_delivered_total channel_messages_published_total
    channel_messages_redelivered_total channel_messages_unconfirmed
    channels_closed_total channels_opened_total connections_closed_total connections_opened_total
    queues_created_total queues_declared_total queues_deleted_total
    global_messages_acknowledged_total global_messages_confirmed_total
    global_messages_delivered_consume_auto_ack_total
    global_messages_delivered_consume_manual_ack_total global_messages_delivered_get_auto_ack_total
    global_messages_delivered_get_manual_ack_total global_messages_delivered_total
    global_messages_get_empty_total global_messages_received_confirm_total
    global_messages_received_total global_messages_redelivered_total global_messages_routed_total
    global_messages_unroutable_dropped_total global_messages_unroutable_returned_total
"""

PANELS = [
    panel
    for panel in json.loads(DASHBOARD.read_text(encoding="utf-8"))["panels"]
    if "targets" in panel
]


@pytest.fixture
def served(api, metrics_url):
    """The label names of every served metric, keyed by metric name."""
    api.put("queues/%2F/shown", {})
    found = {}
    for path in PATHS:
        with urllib.request.urlopen(metrics_url + path, timeout=WAIT_S) as answer:
            families = text_string_to_metric_families(answer.read().decode())
        for family in families:
            for sample in family.samples:
                found.setdefault(sample.name, set()).update(sample.labels)
    return found


def names_in(query):
    """Return the metrics in a query, and the labels that it filters, groups or joins by."""
    metrics = set(re.findall(r"\brabbitmq_\w+(?=[\s\[{)])", query))
    chosen = {
        label
        for braces in re.findall(r"\{(.*?)\}", query)
        for label in re.findall(r"(\w+)=", braces)
    }
    grouped = {
        label.strip()
        for labels in re.findall(r"\b(?:by|on|group_left) ?\((.*?)\)", query)
        for label in labels.split(",")
    }
    return metrics, chosen | grouped


def test_names_in_extracts_the_metrics_and_labels_of_a_query():
    query = 'sum by (vhost, queue) (rate(rabbitmq_a[5m]) and on(instance) rabbitmq_b{name="$x"})'
    found = names_in(query)
    assert found == ({"rabbitmq_a", "rabbitmq_b"}, {"vhost", "queue", "instance", "name"})


@pytest.mark.long
@pytest.mark.parametrize("panel", PANELS, ids=lambda panel: panel["title"])
def test_every_metric_and_label_of_a_panel_is_served(panel, served):
    for target in panel["targets"]:
        metrics, labels = names_in(target["expr"])
        assert metrics, target
        assert metrics <= set(served)
        shown = set(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))
        known = OF_TARGETS.union(*(served[name] for name in metrics))
        assert labels | shown <= known


def test_the_label_of_the_cluster_selector_is_served(served):
    text = DASHBOARD.read_text(encoding="utf-8")
    ((metric, label),) = re.findall(r"label_values\((\w+), (\w+)\)", text)
    assert label in served[metric]


def test_every_metric_of_rabbitmqs_overview_dashboard_is_served(served):
    assert {f"rabbitmq_{name}" for name in OVERVIEW.split()} <= set(served)
    chosen = {"rabbitmq_cluster", "rabbitmq_node", "rabbitmq_endpoint"}
    assert chosen <= served["rabbitmq_identity_info"]
