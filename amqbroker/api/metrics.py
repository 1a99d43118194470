"""Metrics for Prometheus, by the names of RabbitMQ's plug-in, so that its dashboards work.

Each node tells its own. `/metrics` has sums, `/metrics/per-object` a line for each queue, channel
and connection, `/metrics/detailed` the families that are asked for, of some virtual hosts.

Source: RabbitMQ's `prometheus_rabbitmq_core_metrics_collector`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, final

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from amqbroker import __version__
from amqbroker.api.api import Api
from amqbroker.api.http import ApiError, Item
from amqbroker.api.metric_table import (
    ALSO,
    CHURN,
    CHURN_FAMILY,
    COUNTER,
    EXCHANGES,
    GAUGE,
    GLOBAL,
    KINDS,
    NODE,
    OLDEST,
    VHOSTS,
    Measure,
    columns_for,
)
from amqbroker.api.nodes import cluster_label
from amqbroker.core.broker import Broker
from amqbroker.traffic import BOUNDS_S

# Things whose samples are written together.
ROWS_A_STEP: Final = 20
HEADER_LINES: Final = 2
PREFIX: Final = "rabbitmq_"
DETAILED: Final = "rabbitmq_detailed_"
CLUSTER: Final = "rabbitmq_cluster_"

# Labels and a value.
Sample = tuple[dict[str, str], float]
Measures = Sequence[Measure]


@final
class _Page(Collector):
    """Some metrics, for prometheus_client to write."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterator[Metric]:
        """The one."""
        yield self._metric


def written(metric: Metric) -> bytes:
    """A metric as text."""
    return generate_latest(_Page(metric))


@final
class Metrics:
    """The metrics of one node."""

    kind = CONTENT_TYPE_LATEST

    def __init__(self, api: Api) -> None:
        self._api = api

    async def text(self, path: str, asked: list[tuple[str, str]]) -> list[bytes]:
        """The metrics at this path. Raises 404."""
        path = path.rstrip("/")
        if path == "/metrics":
            return [
                written(each) for each in [*await self._node("aggregated"), *await self._sums()]
            ]
        if path == "/metrics/per-object":
            node = [written(each) for each in await self._node("per-object")]
            return node + await self._objects(PREFIX, [], [])
        if path == "/metrics/detailed":
            families = [value for name, value in asked if name == "family"]
            vhosts = [value for name, value in asked if name == "vhost"]
            return [
                *map(written, self._versions("detailed")),
                *map(written, await self._node_families(families)),
                *await self._objects(DETAILED, families, vhosts),
                *await self._cluster(families, vhosts),
            ]
        raise ApiError(404, "Object Not Found", "the metrics are at /metrics")

    async def _node(self, endpoint: str) -> list[Metric]:
        (row,) = await self._api.made_here("list_nodes")
        facts = row["facts"]
        found = [*_of_node(facts), *_churn(facts)]
        labels = {"protocol": "amqp091"}
        for name, keys in GLOBAL.items():
            total = sum(facts["series"][key][0] for key in keys)
            what = name.replace("_", " ").capitalize()
            found.append(_metric(name, COUNTER, what, [(labels, total)]))
        return [*found, *_logins(facts), *self._versions(endpoint), self._waits()]

    def _versions(self, endpoint: str) -> list[Metric]:
        """The metrics by which dashboards join others of this page with the cluster's name."""
        broker = self._api.broker
        version = broker.config.server_properties.version
        build = {"rabbitmq_version": version, "product_version": __version__}
        identity = {
            "rabbitmq_node": broker.name,
            "rabbitmq_cluster": cluster_label(broker),
            "rabbitmq_endpoint": endpoint,
        }
        return [
            _metric("build_info", GAUGE, "Versions", [(build, 1)]),
            _metric("identity_info", GAUGE, "Node and cluster", [(identity, 1)]),
        ]

    async def _node_families(self, families: list[str]) -> list[Metric]:
        """The metrics of the node in these families."""
        chosen = [each for each in NODE if each.family in families]
        if not chosen and CHURN_FAMILY not in families:
            return []
        (row,) = await self._api.made_here("list_nodes")
        churn = _churn(row["facts"], DETAILED) if CHURN_FAMILY in families else []
        return [*_of_node(row["facts"], DETAILED, chosen), *churn]

    async def _cluster(self, families: list[str], vhosts: list[str]) -> list[bytes]:
        """Virtual hosts and exchanges, which are the same on all nodes."""
        broker = self._api.broker
        pieces: list[bytes] = []
        for rows, measures, labels in (
            (({"vhost": name} for name in list(broker.vhosts)), VHOSTS, {"vhost": "vhost"}),
            (_exchanges(broker), EXCHANGES, {"vhost": "vhost", "exchange": "name", "type": "type"}),
        ):
            chosen = [each for each in measures if each.family in families]
            if chosen:
                pieces += await self._written(
                    _samples(rows, chosen, labels, vhosts, CLUSTER), chosen
                )
        return pieces

    def _waits(self) -> Metric:
        """A histogram of a message in a second and queue."""
        waits = self._api.broker.turn.waits
        metric = Metric(
            "rabbitmq_message_wait_seconds",
            "How long messages waited in their queues; one in a second is timed of each queue",
            "histogram",
        )
        total = 0
        for bound, count in zip([*map(str, BOUNDS_S), "+Inf"], waits.counts, strict=True):
            total += count
            metric.add_sample(f"{metric.name}_bucket", {"le": bound}, total)
        metric.add_sample(f"{metric.name}_count", {}, total)
        metric.add_sample(f"{metric.name}_sum", {}, waits.seconds)
        return metric

    async def _sums(self) -> list[Metric]:
        """The metrics of all queues, channels and connections together."""
        found = []
        for command, measures, labels in KINDS:
            rows = await self._api.made_here(command, columns=columns_for(measures, labels))
            wholes = [0.0] * len(measures)

            def add(row: Item, measures: Measures = measures, wholes: list[float] = wholes) -> None:
                for place, each in enumerate(measures):
                    value = each.value(row)
                    whole = wholes[place]
                    is_age = each.name.startswith(OLDEST)
                    wholes[place] = max(whole, value) if is_age else whole + value

            await self._api.pace.all(map(add, rows))
            for each, whole in zip(measures, wholes, strict=True):
                found.append(_metric(each.name, each.kind, each.what, [({}, whole)]))
        return found

    async def _objects(self, prefix: str, families: list[str], vhosts: list[str]) -> list[bytes]:
        """A sample for each thing; of all families, or of those that are asked for."""
        pieces: list[bytes] = []
        wanted = {ALSO.get(each, each) for each in families}
        for command, measures, labels in KINDS:
            chosen = [each for each in measures if prefix == PREFIX or each.family in wanted]
            if not chosen:
                continue
            rows = await self._api.made_here(command, columns=columns_for(chosen, labels))
            pieces += await self._written(_samples(rows, chosen, labels, vhosts, prefix), chosen)
        return pieces

    async def _written(self, samples: Iterator[bytes], measures: Measures) -> list[bytes]:
        """All samples of a metric stand together."""
        texts = await self._api.pace.all(samples)
        count = len(measures)
        return [text for place in range(count) for text in texts[place::count]]


def _of_node(facts: Item, prefix: str = PREFIX, measures: Measures = NODE) -> list[Metric]:
    return [
        _metric(each.name, each.kind, each.what, [({}, each.value(facts))], prefix)
        for each in measures
    ]


def _churn(facts: Item, prefix: str = PREFIX) -> list[Metric]:
    return [
        _metric(
            name,
            COUNTER,
            f"Total number of {name.replace('_', ' ')}",
            [({}, facts["churn"][key])],
            prefix,
        )
        for name, key in CHURN.items()
    ]


def _logins(facts: Item) -> list[Metric]:
    """The logins of clients, and those of HTTP requests."""
    counts = {protocol: (sum(each), *each) for protocol, each in facts["logins"].items()}
    return [
        _metric(
            f"auth_attempts{part}",
            COUNTER,
            f"Logins{part.replace('_', ' that ')}",
            [({"protocol": protocol}, each[place]) for protocol, each in counts.items()],
        )
        for place, part in enumerate(("", "_succeeded", "_failed"))
    ]


def _exchanges(broker: Broker) -> Iterator[Item]:
    for vhost in list(broker.vhosts.values()):
        for exchange in list(vhost.exchanges.values()):
            yield {
                "vhost": vhost.name,
                "name": exchange.name,
                "type": exchange.type_name,
                "bindings": sum(1 for _ in exchange.bindings()),
            }


def _samples(
    rows: Iterator[Item], measures: Measures, labels: dict[str, str], vhosts: list[str], prefix: str
) -> Iterator[bytes]:
    """Samples of these metrics as text, in turns, for some rows at a time. There are never many
    rows: to let go of ten thousand takes too long for clients of the broker."""
    is_first = True
    while (some := list(islice(rows, ROWS_A_STEP))) or is_first:
        if vhosts:
            some = [row for row in some if row["vhost"] in vhosts]
        named = [{label: _text(row[key]) for label, key in labels.items()} for row in some]
        for each in measures:
            samples = [(names, each.value(row)) for names, row in zip(named, some, strict=True)]
            text = written(_metric(each.name, each.kind, each.what, samples, prefix))
            yield text if is_first else text.split(b"\n", HEADER_LINES)[HEADER_LINES]
        is_first = False


def _text(name: str) -> str:
    """A name of AMQP may have octets that are no text."""
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def _metric(
    name: str,
    kind: str,
    what: str,
    samples: list[Sample],
    prefix: str = PREFIX,
) -> Metric:
    metric = Metric(prefix + name, what, kind)
    full = f"{metric.name}_total" if kind == COUNTER else metric.name
    for labels, value in samples:
        metric.add_sample(full, labels, float(value))
    return metric
