"""The reference of metrics. A scrape of a new broker lists them, so that none can be missing."""

from prometheus_client.parser import text_string_to_metric_families

from amqbroker.api.metrics import table as specs
from amqbroker.api.metrics.exposition import PREFIX
from amqbroker.testing import broker
from tests.support.admin.api import Api
from tests.support.admin.metrics import metrics
from tools.references.markup import codes, prose, table

INTRODUCTION = """\
# Metrics

Each node serves its own Prometheus metrics on `management.metrics_listeners` (port 15692), without
authentication. A metric that RabbitMQ also has keeps RabbitMQ's name.

| path | reports |
| --- | --- |
| `/metrics` | the node, its findings, and totals over its objects; for ages, the maximum |
| `/metrics/per-object` | the same, with a series for each object instead of the totals |
| `/metrics/detailed?family=F&vhost=V` | the objects of these families and virtual hosts |

In `/metrics/detailed`, both parameters can be repeated, and names start with `rabbitmq_detailed_`.
A total decreases when a channel closes or a queue is deleted, so compute overall rates from
`rabbitmq_global_*`.
"""
FINDINGS = """\
Only objects with a problem have a series, up to 100 of each kind. The labels are `kind`, `vhost`,
and `queue`, `exchange`, or `link` and `type`. [Findings](FINDINGS.md) explains the kinds. A
series stays for an hour after messages were dropped, and for a day after they were lost.
"""
CERTIFICATES = """\
The label `setting` names a certificate or CA file, and the values describe its certificate that
expires first. A file in a link's URI appears as `link:PATH`, and is read every 15 seconds.
"""
# The heading and introduction of the metrics with a prefix. The first match applies.
NODE_SECTIONS = {
    "finding_": ("Findings", FINDINGS),
    "global_": (
        "Traffic",
        "Counted since the node started. `received` means published by clients.",
    ),
    "disk_": ("Disk", ""),
    "certificate_": ("Certificates", CERTIFICATES),
    "cluster_": ("Definitions", "Only `/metrics/detailed` has these, under the names shown."),
    "": ("Node", ""),
}
OBJECT_HEADINGS = {
    "list_queues": "Queues",
    "list_stream_offsets": "Stream consumers",
    "list_ledger_entries": "Queue ledgers",
    "list_unroutable": "Exchanges",
    "list_link_reports": "Links",
    "list_channels": "Channels",
    "list_connections": "Connections",
}
CLUSTER_SPECS = (*specs.VHOST_METRIC_SPECS, *specs.EXCHANGE_METRIC_SPECS)
FAMILIES = {
    **{each.name: each.family for each in specs.NODE_METRIC_SPECS},
    **{f"cluster_{each.name}": each.family for each in CLUSTER_SPECS},
    **dict.fromkeys(specs.CHURN_COUNTER_BY_METRIC, specs.CHURN_FAMILY),
}
HEADER = ("metric", "type", "description", "family")


def render():
    remaining = _scrape()
    groups = {group[0]: group for group in (*specs.OBJECT_METRICS, *specs.LEDGER_METRICS)}
    assert groups.keys() == OBJECT_HEADINGS.keys()
    yield INTRODUCTION
    for command, heading in OBJECT_HEADINGS.items():
        _, members, labels = groups[command]
        absent = " `/metrics` omits these." if groups[command] in specs.LEDGER_METRICS else ""
        yield f"## {heading}"
        yield f"Labels: {codes(labels)}.{absent}"
        yield table(HEADER, sorted(_row(remaining.pop(each.name), each.family) for each in members))
    for prefix, (heading, introduction) in NODE_SECTIONS.items():
        names = sorted(name for name in remaining if name.startswith(prefix))
        yield f"## {heading}"
        yield introduction
        yield table(HEADER, [_row(remaining.pop(name), FAMILIES.get(name)) for name in names])


def _scrape():
    """Return all metrics by their names without the prefix."""
    free_port = ["127.0.0.1:0"]
    with broker(management={"listeners": free_port, "metrics_listeners": free_port}) as running:
        ports = {
            each["protocol"]: each["port"] for each in Api(running).get("overview")["listeners"]
        }
        url = f"http://127.0.0.1:{ports['http/prometheus']}/metrics"
        query = "&".join(f"family={each.family}" for each in CLUSTER_SPECS)
        lines = metrics(f"{url}/per-object") + metrics(f"{url}/detailed?{query}")
    found = text_string_to_metric_families("\n".join(lines))
    return {each.name.removeprefix(PREFIX): each for each in found}


def _row(metric, family):
    name = metric.name + ("_total" if metric.type == specs.COUNTER else "")
    labels = sorted({label for sample in metric.samples for label in sample.labels} - {"le"})
    description = prose(metric.documentation) + (f". Labels: {codes(labels)}" if labels else "")
    return f"`{name}`", metric.type, description, f"`{family}`" if family else ""
