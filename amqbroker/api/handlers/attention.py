"""`GET /api/attention`: the problems ("findings") detected on all nodes, by severity."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from amqbroker.admin.coverage import recording_omissions
from amqbroker.api.api import SCANS_MAX, Api
from amqbroker.api.auth.access import MONITORING, check_vhost, has_tag
from amqbroker.api.handlers.links import may_view_links
from amqbroker.api.http import Item, Request, Response
from amqbroker.auth.permissions import EXCHANGE, QUEUE, READ
from amqbroker.auth.users import User
from amqbroker.management.findings import kinds
from amqbroker.management.findings.summary import link_findings, summarize
from amqbroker.queues.statistics.reasons import RETURNED, UNROUTABLE


async def attention(api: Api, request: Request) -> Response:
    """List the problems detected in the user's virtual hosts, and what could not be checked."""
    if "name" in request.query:
        return await _object_attention(api, request)
    with recording_omissions() as omissions:
        visible = api.visible_vhosts(request)
        if SCANS_MAX < len(visible) < len(api.broker.vhosts):
            listing = await api.iter_rows("list_findings", disk=True, vhosts=visible)
        else:
            listing = await api.iter_visible_rows("list_findings", request, disk=True)
        rows = await api.pacer.collect(listing)
        if may_view_links(request.user):
            links = await api.iter_visible_rows("list_links", request)
            rows += link_findings(await api.pacer.collect(links))
        user = "" if has_tag(request.user, MONITORING) else request.user.name
        # An empty list selects all virtual hosts.
        vhosts = [] if len(visible) == len(api.broker.vhosts) else visible or [""]
        findings, counts = summarize(
            rows, await api.rows("list_client_problems", vhosts=vhosts, user=user)
        )
    return _response(
        request, findings, counts, _silent(omissions.nodes) + _hidden_parts(api, request)
    )


async def _object_attention(api: Api, request: Request) -> Response:
    """List the problems of the queue and the exchange with one name, however they rank."""
    vhost, name = request.query.get("vhost") or "/", request.query["name"]
    check_vhost(request.user, vhost, changes=False)
    with recording_omissions() as omissions:
        rows = await api.rows("list_findings", vhost=vhost, name=name, disk=True)
        client_rows = await api.rows("list_client_problems", vhost=vhost, name=name)
    findings, _ = summarize(rows, client_rows)
    counts = dict(Counter(each["kind"] for each in findings))
    return _response(request, findings, counts, _silent(omissions.nodes))


def _silent(nodes: Iterable[str]) -> list[str]:
    return [f"node {name}, which did not respond" for name in sorted(nodes)]


def _response(
    request: Request, findings: list[Item], counts: dict[str, int], unchecked: list[str]
) -> Response:
    for finding in findings:
        if not _may_see_reason(request.user, finding):
            finding.update({name: "" for name in ("reason", "advice") if name in finding})
    return Response({"findings": findings, "counts": counts, "unchecked": unchecked})


def _may_see_reason(user: User, finding: Item) -> bool:
    """Return False if the finding's `reason` comes from a message that the user may not read."""
    is_topic_error = "advice" in finding and "access to topic" in finding["reason"]
    is_exchange = is_topic_error or finding["kind"] in (UNROUTABLE.name, RETURNED.name)
    if not is_exchange and finding["kind"] not in kinds.MESSAGE_KINDS:
        return True
    kind, name, vhost = EXCHANGE if is_exchange else QUEUE, finding["name"], finding["vhost"]
    return user.may_access_vhost(vhost) and user.has_permission(READ, kind, name, vhost)


def _hidden_parts(api: Api, request: Request) -> list[str]:
    vhosts, visible = api.broker.vhosts, api.visible_vhosts(request)
    found = []
    if len(visible) < len(vhosts):
        found.append("the virtual hosts in which you have no permissions")
    if not may_view_links(request.user) and any(vhosts[name].parameters for name in visible):
        found.append("shovels and federation links, which need the tag monitoring or policymaker")
    return found
