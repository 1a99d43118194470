"""The metrics with which alerts name a queue, an exchange, a link or a certificate.

Healthy objects have no series, and the number of series for each kind of problem is limited.
"""

import time
from typing import Final, final

import anyio.lowlevel

from amqbroker.api.http import Item
from amqbroker.commands.findings import current_conditions, current_findings
from amqbroker.core.broker import Broker
from amqbroker.management.findings import kinds
from amqbroker.management.findings.disk_health import DiskHealth
from amqbroker.management.findings.kinds import COLUMNS
from amqbroker.management.findings.report import QUEUE_KINDS, Row, drop_findings
from amqbroker.queues.statistics.drops import Losses
from amqbroker.queues.statistics.reasons import UNROUTABLE

# The maximum number of objects that are named for each kind of finding.
NAMED_QUEUES_MAX: Final = 100
# A queue is named for this long after it has lost messages.
LOSS_NAMED_S: Final = 86_400

type Samples = list[tuple[dict[str, str], float | None]]


@final
class _Gauges:
    """The samples of the gauges about queues and exchanges."""

    def __init__(self) -> None:
        self.messages: Samples = []
        self.ages: Samples = []
        self.replicas: Samples = []
        self.unnamed: Samples = []

    def add(self, kind: str, values: Row) -> None:
        """Add a finding about messages."""
        row: Item = dict(zip(COLUMNS, values, strict=True))
        labels = _labels(kind, row["vhost"], row["name"])
        self.messages.append((labels, row["count"]))
        self.ages.append((labels, row["oldest_message_s"]))

    def add_total(self, kind: str, total: int) -> None:
        """Add the number of objects that have one kind of problem."""
        self.unnamed.append(({"kind": kind}, max(0, total - NAMED_QUEUES_MAX)))

    def add_drops(self, broker: Broker) -> None:
        for values in drop_findings(broker, (), NAMED_QUEUES_MAX):
            row: Item = dict(zip(COLUMNS, values, strict=True))
            if row["vhost"]:
                self.add(row["kind"], values)
            else:
                self.add_total(row["kind"], row["count"])

    def add_losses(self, kind: str, losses: Losses, now: float) -> None:
        for (vhost, name), (count, latest_at) in losses.by_queue.items():
            if now - latest_at < LOSS_NAMED_S:
                self.messages.append((_labels(kind, vhost, name), count))
                self.ages.append((_labels(kind, vhost, name), round(now - latest_at, 1)))

    def add_damage(self, broker: Broker) -> None:
        queues = (queue for vhost in broker.vhosts.values() for queue in vhost.queues.values())
        for values in DiskHealth(broker).finding_rows(queues, NAMED_QUEUES_MAX):
            row: Item = dict(zip(COLUMNS, values, strict=True))
            if row["vhost"]:
                self.replicas.append((_labels(row["kind"], row["vhost"], row["name"]), 1))
            elif not row["name"]:
                self.add_total(row["kind"], row["count"])


async def finding_gauges(broker: Broker) -> list[tuple[str, str, Samples]]:
    """Return the name, help text and samples of each gauge, except those about links."""
    findings, gauges = await current_findings(broker), _Gauges()
    for kind in QUEUE_KINDS:
        if kind == kinds.UNREPLICATED:
            continue
        for variant, (rows, total) in findings.variants(kind, NAMED_QUEUES_MAX).items():
            gauges.add_total(variant, total)
            for row in rows:
                gauges.add(variant, row)
        await anyio.lowlevel.checkpoint()
    gauges.add_drops(broker)
    gauges.add_losses(kinds.MESSAGES_LOST, broker.context.damage.losses, broker.context.now)
    gauges.add_losses(kinds.OVERTAKEN, broker.context.ledger.overtaken, broker.context.now)
    gauges.add_damage(broker)
    for queue in findings.lagging_queues(NAMED_QUEUES_MAX):
        if queue.vhost is not None:
            gauges.replicas.append((_labels(kinds.BEHIND, queue.vhost.name, queue.name), 1))
    conditions: Samples = [
        ({"kind": kind, "subject": subject}, 1) for kind, subject, _ in current_conditions(broker)
    ]
    return [
        ("finding_node", "1 for a problem with something that the node depends on", conditions),
        ("finding_messages", "Messages affected by a problem of a queue", gauges.messages),
        ("finding_age_seconds", "Age of the oldest message, or of the latest drop", gauges.ages),
        ("finding_replica", "1 for a queue with a damaged or lagging replica", gauges.replicas),
        ("finding_unnamed_queues", "Queues with a problem that have no series", gauges.unnamed),
        *_certificate_gauges(broker),
    ]


def _certificate_gauges(broker: Broker) -> list[tuple[str, str, Samples]]:
    remaining: Samples = []
    lifetimes: Samples = []
    for setting, (since, until) in broker.alarms.certificate_periods.items():
        remaining.append(({"setting": setting}, round(until - time.time())))
        lifetimes.append(({"setting": setting}, round(until - since)))
    return [
        ("certificate_remaining_seconds", "Time until a loaded certificate expires", remaining),
        ("certificate_lifetime_seconds", "Length of a certificate's validity period", lifetimes),
    ]


def link_samples(reports: list[Item]) -> Samples:
    """Return a sample for each failed or blocked link among the rows of `list_link_reports`."""
    samples: Samples = []
    for state, kind in kinds.KIND_BY_LINK_STATE.items():
        links = {(r["kind"], r["vhost"], r["name"]) for r in reports if r["state"] == state}
        samples += [
            ({"kind": kind, "type": link_type, "vhost": _valid(vhost), "link": _valid(name)}, 1)
            for link_type, vhost, name in sorted(links)[:NAMED_QUEUES_MAX]
        ]
    return samples


def _labels(kind: str, vhost: str, name: str) -> dict[str, str]:
    subject = "exchange" if kind == UNROUTABLE.name else "queue"
    # Prometheus treats an empty label as an absent one.
    return {"kind": kind, "vhost": _valid(vhost), subject: _valid(name) or "amq.default"}


def _valid(name: str) -> str:
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
