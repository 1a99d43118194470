"""`GET /api/attention`: the queues that need an operator's attention."""

from __future__ import annotations

from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.http import Answer, Item, Request

# The maximum number of queues listed per kind of finding. The rest are only counted.
NAMED_MAX: Final = 10


async def attention(api: Api, request: Request) -> Answer:
    """List the user's queues that need attention, largest first, with a count per kind of
    finding.
    """
    rows = await api.pace.all(await api.visible("list_findings", request))
    counts: dict[str, int] = {}
    behind: dict[str, Item] = {}
    queues: list[Item] = []
    for row in rows:
        if row["vhost"]:
            queues.append(row)
        elif row["name"]:
            # A lagging node. Several leaders may report the same one, so add up their counts.
            known = behind.setdefault(row["name"], {**row, "count": 0})
            known["count"] += row["count"]
        else:
            counts[row["kind"]] = counts.get(row["kind"], 0) + row["count"]
    queues.sort(key=lambda row: int(row["count"]), reverse=True)
    found: list[Item] = []
    for kind in counts:
        found += [row for row in queues if row["kind"] == kind][:NAMED_MAX]
    return Answer({"findings": [*found, *behind.values()], "counts": counts})
