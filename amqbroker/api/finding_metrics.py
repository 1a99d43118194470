"""The metrics with which alerts name a queue. Their number does not grow with that of queues."""

from __future__ import annotations

from typing import Final

import anyio.lowlevel

from amqbroker.admin.findings import current_findings
from amqbroker.api.http import Item
from amqbroker.core.broker import Broker
from amqbroker.management.finding_kinds import UNREPLICATED
from amqbroker.management.findings import COLUMNS, QUEUE_KINDS

# The maximum number of queues that are named for each kind of finding.
NAMED_QUEUES_MAX: Final = 100

Samples = list[tuple[dict[str, str], float | None]]


async def finding_gauges(broker: Broker) -> list[tuple[str, str, Samples]]:
    """Return the name, help text and samples of each gauge."""
    findings = await current_findings(broker)
    messages: Samples = []
    ages: Samples = []
    unnamed: Samples = []
    for kind in QUEUE_KINDS:
        if kind == UNREPLICATED:
            continue
        for variant, (rows, total) in findings.variants(kind, NAMED_QUEUES_MAX).items():
            unnamed.append(({"kind": variant}, max(0, total - NAMED_QUEUES_MAX)))
            for values in rows:
                row: Item = dict(zip(COLUMNS, values, strict=True))
                names = {"kind": variant, "vhost": row["vhost"], "queue": row["name"]}
                labels = {label: _valid(name) for label, name in names.items()}
                messages.append((labels, row["count"]))
                ages.append((labels, row["oldest_message_s"]))
        await anyio.lowlevel.checkpoint()
    return [
        ("finding_messages", "Messages affected by a problem of a queue", messages),
        ("finding_age_seconds", "Age of the oldest message affected by a problem", ages),
        ("finding_unnamed_queues", "Queues with a problem that have no series", unnamed),
    ]


def _valid(name: str) -> str:
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
