"""`GET /api/attention`: the problems ("findings") detected on all nodes, by severity."""

from __future__ import annotations

from amqbroker.api.api import Api
from amqbroker.api.handlers.links import link_findings
from amqbroker.api.http import Item, Request, Response
from amqbroker.management.findings.idle_consumers import PAUSED
from amqbroker.management.findings.kinds import BEHIND, rank, severity
from amqbroker.management.findings.report import LISTED_QUEUES_MAX
from amqbroker.queues.statistics.reasons import UNROUTABLE


async def attention(api: Api, request: Request) -> Response:
    """List the problems detected in the user's virtual hosts, with a count for each kind."""
    rows = await api.pacer.collect(await api.iter_visible_rows("list_findings", request, disk=True))
    rows += await link_findings(api, request)
    counts: dict[str, int] = {}
    nodes: dict[tuple[str, str, str], Item] = {}
    queues: list[Item] = []
    exchanges: dict[tuple[str, str], Item] = {}
    for row in rows:
        if row["vhost"] and row["kind"] == UNROUTABLE.name:
            # Each node reports the messages of its own publishers.
            known = exchanges.setdefault((row["vhost"], row["name"]), row)
            if known is row:
                queues.append(row)
            else:
                known["count"] += row["count"]
                known["oldest_message_s"] = min(known["oldest_message_s"], row["oldest_message_s"])
                counts[row["kind"]] = counts.get(row["kind"], 0) - 1
        elif row["vhost"]:
            queues.append(row)
        elif row["name"]:
            # This row is about a node, and may be repeated for each virtual host. Several queue
            # leaders may report the same lagging node, so add up their counts.
            known = nodes.setdefault((row["kind"], row["name"], row["reason"]), row)
            if known is not row and row["kind"] == BEHIND:
                known["count"] += row["count"]
        else:
            counts[row["kind"]] = counts.get(row["kind"], 0) + row["count"]
    queues.sort(key=_finding_sort_key)
    found = list(nodes.values())
    for kind in counts:
        found += [row for row in queues if row["kind"] == kind][:LISTED_QUEUES_MAX]
    for row in found:
        row["severity"] = severity(row["kind"], row["reason"])
        row["paused"] = row["reason"] == PAUSED
    return Response({"findings": sorted(found, key=_finding_sort_key), "counts": counts})


def _finding_sort_key(row: Item) -> tuple[int, int]:
    return rank(row["kind"], row["reason"], row["count"])
