"""`GET /api/attention`: the findings of all nodes, ranked by severity."""

from __future__ import annotations

from amqbroker.api.api import Api
from amqbroker.api.http import Item, Request, Response
from amqbroker.management.findings import LISTED_MAX, rank, severity
from amqbroker.management.idle import PAUSED


async def attention(api: Api, request: Request) -> Response:
    """List the findings in the user's virtual hosts, and the total of each kind."""
    rows = await api.pacer.collect(await api.iter_visible_rows("list_findings", request))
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
    queues.sort(key=_rank_of)
    found = list(behind.values())
    for kind in counts:
        found += [row for row in queues if row["kind"] == kind][:LISTED_MAX]
    for row in found:
        row["severity"] = severity(row["kind"], row["reason"])
        row["paused"] = row["reason"] == PAUSED
    return Response({"findings": sorted(found, key=_rank_of), "counts": counts})


def _rank_of(row: Item) -> tuple[int, int]:
    return rank(row["kind"], row["reason"], row["count"])
