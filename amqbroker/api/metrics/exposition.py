"""Prometheus metrics, named as in RabbitMQ's plugin so that its dashboards work.

Each node reports only its own metrics. `/metrics` serves totals, `/metrics/per-object` one sample
per queue, channel and connection, and `/metrics/detailed` the requested families, optionally
filtered by virtual host.

Source: RabbitMQ's `prometheus_rabbitmq_core_metrics_collector`.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import cache, lru_cache, partial
from itertools import islice
from typing import Final, cast, final, override

from prometheus_client import generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from amqbroker import __version__
from amqbroker.api.api import Api
from amqbroker.api.http import ApiError, Item
from amqbroker.api.metrics.findings import finding_gauges, link_samples
from amqbroker.api.metrics.table import (
    AGE_METRIC_PREFIX,
    CHANNEL_METRIC_SPECS,
    CHURN_COUNTER_BY_METRIC,
    CHURN_FAMILY,
    CONNECTION_METRIC_SPECS,
    COUNTER,
    COUNTERS_BY_GLOBAL_METRIC,
    EXCHANGE_METRIC_SPECS,
    FAMILY_ALIASES,
    GAUGE,
    LEDGER_METRICS,
    NODE_METRIC_SPECS,
    OBJECT_METRICS,
    QUEUE_METRIC_SPECS,
    VHOST_METRIC_SPECS,
    MetricSpec,
    columns_for,
)
from amqbroker.commands.recount import current_census
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.management.link_fields import FEDERATION, SHOVEL, federation_status
from amqbroker.management.links import STATES
from amqbroker.management.listings.connections import CHANNELS, add_traffic
from amqbroker.management.listings.down_queues import DOWN
from amqbroker.management.listings.listing import Batch
from amqbroker.management.listings.queues import rows_of_down_queues
from amqbroker.management.listings.statistics import CHANNEL_COUNTERS, message_stats, queue_totals
from amqbroker.runtime.traffic import BUCKET_BOUNDS_S, Traffic
from amqbroker.server.loop.pauses import PAUSE_BOUNDS_S
from amqbroker.server.loop.time_slices import CHUNK_SIZE, LARGE_CHUNK_SIZE

# A response with more chunks than this is large. A chunk holds one metric for one batch of rows.
SMALL_CHUNKS_MAX: Final = 500
# The number of formatted values that are cached. Most samples have one of a few values.
VALUE_TEXTS_MAX: Final = 1024
PREFIX: Final = "rabbitmq_"
DETAILED_PREFIX: Final = "rabbitmq_detailed_"
CLUSTER_METRIC_PREFIX: Final = "rabbitmq_cluster_"

# One sample of a metric: its labels and its value. A sample whose value is None is omitted.
type Sample = tuple[dict[str, str], float | None]
type MetricSpecs = Sequence[MetricSpec]


@final
class _SingleMetricCollector(Collector):
    """A collector that passes a single metric to prometheus_client for rendering."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    @override
    def collect(self) -> Iterator[Metric]:
        yield self._metric


def render_metric(metric: Metric) -> bytes:
    """Render a metric in the Prometheus text format."""
    return generate_latest(_SingleMetricCollector(metric))


@final
class Metrics:
    """Renders the metrics endpoints of one node."""

    # Every scraper accepts this version. Some take a later one for an unknown format.
    content_type = "text/plain; version=0.0.4; charset=utf-8"

    def __init__(self, api: Api) -> None:
        self._api = api

    async def render(self, path: str, query: list[tuple[str, str]]) -> list[bytes]:
        """Return the chunks of the response body for this path. Raises 404."""
        path = path.rstrip("/")
        if path == "/metrics" and not self._api.broker.config.management.metrics_per_object:
            return [*await self._all_node_metrics("aggregated"), *await self._aggregated_metrics()]
        if path in ("/metrics", "/metrics/per-object"):
            node = await self._all_node_metrics("per-object")
            return node + await self._render_per_object(PREFIX, [], [])
        if path == "/metrics/detailed":
            families = [value for name, value in query if name == "family"]
            vhosts = [value for name, value in query if name == "vhost"]
            return [
                *self._info_metrics("detailed"),
                *await self._node_metrics_in_families(families),
                *await self._render_per_object(DETAILED_PREFIX, families, vhosts),
                *await self._render_cluster_metrics(families, vhosts),
            ]
        raise ApiError(404, "Object Not Found", "the metrics are at /metrics")

    async def _all_node_metrics(self, endpoint: str) -> list[bytes]:
        (row,) = await self._api.iter_local_rows("list_nodes", only_vhosts=[])
        facts = row["facts"]
        found = [*_node_metrics(facts), *_churn_metrics(facts)]
        labels = {"protocol": "amqp091"}
        for name, keys in COUNTERS_BY_GLOBAL_METRIC.items():
            total = sum(facts["series"][key][0] for key in keys)
            help_text = name.replace("_", " ").capitalize()
            found.append(_metric(name, COUNTER, help_text, [(labels, total)]))
        return [
            *found,
            _ledger_metric(facts),
            _zookeeper_metric(facts),
            *_login_metrics(facts),
            *await self._link_counts(),
            *[
                _metric(name, GAUGE, help_text, samples)
                for name, help_text, samples in await finding_gauges(self._api.broker)
            ],
            *self._info_metrics(endpoint),
            self._wait_histogram(),
            self._pause_histogram(),
        ]

    async def _link_counts(self) -> list[bytes]:
        """Return the number of this node's links in each state, and those that have a problem."""
        rows = await self._api.iter_local_rows(
            "list_link_reports", columns=["kind", "state", "vhost", "name"]
        )
        reports = await self._api.pacer.collect(rows)
        counts = Counter((row["kind"], row["state"]) for row in reports)
        shovels: list[Sample] = [({"status": state}, counts[SHOVEL, state]) for state in STATES]
        links: list[Sample] = [
            ({"status": federation_status(state)}, counts[FEDERATION, state]) for state in STATES
        ]
        return [
            _metric("shovel_dynamic", GAUGE, "Number of dynamic shovels", shovels),
            _metric("federation_links", GAUGE, "Number of federation links", links),
            _metric("finding_link", GAUGE, "1 for a failed or blocked link", link_samples(reports)),
        ]

    def _info_metrics(self, endpoint: str) -> list[bytes]:
        """Return the info metrics that dashboards join on to get the node and cluster names."""
        broker = self._api.broker
        version = broker.config.server_properties.version
        build = {"rabbitmq_version": version, "product_version": __version__}
        identity = {
            "rabbitmq_node": broker.name,
            "rabbitmq_cluster": cluster_name(broker),
            "rabbitmq_endpoint": endpoint,
        }
        return [
            _metric("build_info", GAUGE, "Versions", [(build, 1)]),
            _metric("identity_info", GAUGE, "Node and cluster", [(identity, 1)]),
        ]

    async def _node_metrics_in_families(self, families: list[str]) -> list[bytes]:
        """Return the node metrics that belong to these families."""
        chosen = [each for each in NODE_METRIC_SPECS if each.family in families]
        if not chosen and CHURN_FAMILY not in families:
            return []
        (row,) = await self._api.iter_local_rows("list_nodes", only_vhosts=[])
        churn = _churn_metrics(row["facts"], DETAILED_PREFIX) if CHURN_FAMILY in families else []
        return [*_node_metrics(row["facts"], DETAILED_PREFIX, chosen), *churn]

    async def _render_cluster_metrics(self, families: list[str], vhosts: list[str]) -> list[bytes]:
        """Render the metrics of virtual hosts and exchanges, which are the same on all nodes."""
        broker = self._api.broker
        pieces: list[bytes] = []
        for rows, specs, labels in (
            (
                ({"vhost": name} for name in list(broker.vhosts)),
                VHOST_METRIC_SPECS,
                {"vhost": "vhost"},
            ),
            (
                _exchange_rows(broker),
                EXCHANGE_METRIC_SPECS,
                {"vhost": "vhost", "exchange": "name", "type": "type"},
            ),
        ):
            chosen = [each for each in specs if each.family in families]
            if chosen:
                pieces += await self._group_by_metric(
                    _render_in_batches(rows, chosen, labels, vhosts, CLUSTER_METRIC_PREFIX), chosen
                )
        return pieces

    def _wait_histogram(self) -> bytes:
        """Return the histogram of queue wait times, sampled at one message per queue per second."""
        waits = self._api.broker.context.queueing_latency
        help_text = (
            "Time that messages waited in queues, sampled at one message per queue per second"
        )
        return _histogram(
            "message_wait_seconds", help_text, BUCKET_BOUNDS_S, waits.counts, waits.seconds
        )

    def _pause_histogram(self) -> bytes:
        pauses = self._api.runner.pauses
        help_text = "Periods in which the event loop could not react to new input"
        return _histogram(
            "event_loop_pause_seconds", help_text, PAUSE_BOUNDS_S, pauses.counts, pauses.seconds
        )

    async def _aggregated_metrics(self) -> list[bytes]:
        """Return the metrics aggregated over all queues, channels and connections."""
        found = []
        for command, specs, labels in OBJECT_METRICS:
            columns = columns_for(specs, labels)
            rows: Iterator[Item | None]
            if specs is QUEUE_METRIC_SPECS:
                await current_census(self._api.broker)
                kept = queue_totals(self._api.broker)
                totals = [each.total(kept) or 0.0 for each in specs]
                rows = rows_of_down_queues(self._api.broker, columns)
            elif specs is CHANNEL_METRIC_SPECS or specs is CONNECTION_METRIC_SPECS:
                sums = await self._column_sums(command, columns_for(specs, {})[1:])
                totals, rows = [each.total(sums) or 0.0 for each in specs], iter(())
            else:
                totals = [0.0] * len(specs)
                rows = await self._api.iter_local_rows(command, columns=columns)
            await self._api.pacer.collect(map(partial(_add_row, totals, specs), rows))
            for each, total in zip(specs, totals, strict=True):
                found.append(_metric(each.name, each.kind, each.help_text, [({}, total)]))
        return found

    async def _column_sums(self, command: str, columns: list[str]) -> Item:
        """Return a row with the sums of this node's connections or channels."""
        sums: Item = {name: 0 for name in columns if name != "message_stats"}
        listing = await self._api.local_listing(command, columns=list(sums))

        def add(batch: Batch) -> None:
            for name, values in zip(listing.columns, batch, strict=True):
                sums[name] += sum(cast("Sequence[int]", values))

        await self._api.pacer.collect(map(add, listing.batches))
        if "message_stats" in columns:
            broker, traffic = self._api.broker, Traffic()
            channels = CHANNELS.items(broker, list(broker.vhosts.values()))
            chunks = iter(lambda: list(islice(channels, LARGE_CHUNK_SIZE)), [])
            await self._api.pacer.collect(map(partial(add_traffic, traffic), chunks))
            sums["message_stats"] = message_stats(traffic, 0, CHANNEL_COUNTERS)
        return sums

    async def _render_per_object(
        self, prefix: str, families: list[str], vhosts: list[str]
    ) -> list[bytes]:
        """Render each metric with one sample per queue, channel or connection.

        `families` selects the metrics for /metrics/detailed, and is ignored for
        /metrics/per-object.
        """
        pieces: list[bytes] = []
        wanted = {FAMILY_ALIASES.get(each, each) for each in families}
        for command, specs, labels in (*OBJECT_METRICS, *LEDGER_METRICS):
            chosen = [each for each in specs if prefix == PREFIX or each.family in wanted]
            if not chosen:
                continue
            columns = columns_for(chosen, labels)
            if specs is QUEUE_METRIC_SPECS:
                columns.append("state")
            rows = await self._api.iter_local_rows(command, columns=columns)
            pieces += await self._group_by_metric(
                _render_in_batches(rows, chosen, labels, vhosts, prefix), chosen
            )
        return pieces

    async def _group_by_metric(self, samples: Iterator[bytes], specs: MetricSpecs) -> list[bytes]:
        """Collect rendered chunks and group them by metric, as the text format requires."""
        texts = await self._api.pacer.collect_response(samples, SMALL_CHUNKS_MAX)
        count = len(specs)
        return [text for index in range(count) for text in texts[index::count]]


def _add_row(totals: list[float], specs: MetricSpecs, row: Item | None) -> None:
    if row is None:
        return
    for index, each in enumerate(specs):
        value = each.value(row)
        if value:
            is_age = each.name.startswith(AGE_METRIC_PREFIX)
            totals[index] = max(totals[index], value) if is_age else totals[index] + value


def _node_metrics(
    facts: Item, prefix: str = PREFIX, specs: MetricSpecs = NODE_METRIC_SPECS
) -> list[bytes]:
    return [
        _metric(each.name, each.kind, each.help_text, [({}, each.value(facts))], prefix)
        for each in specs
    ]


def _churn_metrics(facts: Item, prefix: str = PREFIX) -> list[bytes]:
    return [
        _metric(
            name,
            COUNTER,
            f"Total number of {name.replace('_', ' ')}",
            [({}, facts["churn"][key])],
            prefix,
        )
        for name, key in CHURN_COUNTER_BY_METRIC.items()
    ]


def _zookeeper_metric(facts: Item) -> bytes:
    text = "1 if a ZooKeeper server serves this node, and otherwise 0"
    servers = facts["zookeeper"]
    return _metric(
        "zookeeper_server_up",
        GAUGE,
        text,
        [({"server": each["address"]}, int(not each["error"])) for each in servers],
    )


def _ledger_metric(facts: Item) -> bytes:
    samples: list[Sample] = [({"reason": name}, count) for name, count in facts["ledger"].items()]
    help_text = "Messages removed, refused or not routed, by reason, without acknowledgements"
    return _metric("ledger_messages", COUNTER, help_text, samples)


def _login_metrics(facts: Item) -> list[bytes]:
    """Return the counters of AMQP and HTTP login attempts."""
    counts = {protocol: (sum(each), *each) for protocol, each in facts["logins"].items()}
    return [
        _metric(
            f"auth_attempts{part}",
            COUNTER,
            f"Logins{part.replace('_', ' that ')}",
            [({"protocol": protocol}, each[index]) for protocol, each in counts.items()],
        )
        for index, part in enumerate(("", "_succeeded", "_failed"))
    ]


def _exchange_rows(broker: Broker) -> Iterator[Item]:
    for vhost in list(broker.vhosts.values()):
        for exchange in list(vhost.exchanges.values()):
            yield {
                "vhost": vhost.name,
                "name": exchange.name,
                "type": exchange.type_name,
                "bindings": exchange.binding_count(),
            }


def _render_in_batches(
    rows: Iterator[Item],
    specs: MetricSpecs,
    labels: dict[str, str],
    vhosts: list[str],
    prefix: str,
) -> Iterator[bytes]:
    """Render the rows in small batches, yielding each metric's header, and then one chunk of
    text per metric and batch.

    Only one batch is in memory at a time, because freeing 10,000 rows at once would stall AMQP
    clients.
    """
    names = [_sample_name(prefix + each.name, each.kind) for each in specs]
    for each in specs:
        yield _header(prefix + each.name, each.kind, each.help_text)
    # prometheus_client would encode an object's labels again for each of its many samples.
    in_order = sorted(labels.items())
    while batch := list(islice(rows, CHUNK_SIZE)):
        labelled = [
            (",".join([f'{label}="{_label_text(row[key])}"' for label, key in in_order]), row)
            for row in batch
            # The counts of a queue that is down are unknown.
            if (not vhosts or row["vhost"] in vhosts) and row.get("state") != DOWN
        ]
        for name, each in zip(names, specs, strict=True):
            read = each.value
            lines = [
                f"{name}{{{text}}} {_value_text(value)}\n"
                for text, row in labelled
                if (value := read(row)) is not None
            ]
            yield "".join(lines).encode()


_value_text: Final[Callable[[float], str]] = lru_cache(VALUE_TEXTS_MAX)(floatToGoString)


def _sample_name(name: str, kind: str) -> str:
    return f"{name}_total" if kind == COUNTER else name


def _label_text(name: str) -> str:
    """Convert an AMQP name to an escaped label value, replacing any invalid UTF-8."""
    text = name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')


def _metric(
    name: str,
    kind: str,
    help_text: str,
    samples: list[Sample],
    prefix: str = PREFIX,
) -> bytes:
    """Render a metric. prometheus_client would validate and escape its name in every scrape."""
    full = _sample_name(prefix + name, kind)
    lines = [_line(full, labels, value) for labels, value in samples if value is not None]
    return _header(prefix + name, kind, help_text) + "".join(lines).encode()


@cache
def _header(name: str, kind: str, help_text: str) -> bytes:
    return render_metric(Metric(name, help_text, kind))


def _line(name: str, labels: dict[str, str], value: float) -> str:
    if labels:
        pairs = [f'{label}="{_label_text(text)}"' for label, text in sorted(labels.items())]
        name = f"{name}{{{','.join(pairs)}}}"
    return f"{name} {_value_text(value)}\n"


def _histogram(
    name: str, help_text: str, bounds: Sequence[float], counts: list[int], seconds: float
) -> bytes:
    """Return a histogram of durations. `counts` has one bucket more than `bounds`."""
    full, lines, total = PREFIX + name, [], 0
    for bound, count in zip([*map(str, bounds), "+Inf"], counts, strict=True):
        total += count
        lines.append(_line(f"{full}_bucket", {"le": bound}, total))
    lines += [_line(f"{full}_count", {}, total), _line(f"{full}_sum", {}, seconds)]
    return _header(full, "histogram", help_text) + "".join(lines).encode()
