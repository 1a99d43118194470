"""`GET /api/attention`: the problems ("findings") detected on all nodes, by severity."""

import re
from collections import Counter
from functools import partial
from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.auth.access import MONITORING, check_vhost, has_tag
from amqbroker.api.handlers.links import may_view_links
from amqbroker.api.http import Item, Request, Response
from amqbroker.auth.permissions import EXCHANGE, QUEUE, READ
from amqbroker.auth.users import User
from amqbroker.commands.coverage import recording_omissions
from amqbroker.management.findings import kinds
from amqbroker.management.findings.summary import counted_as, link_findings, summarize

_CONNECTION_NAME: Final = re.compile(r"(?<!\S)\S+:[0-9]+ -> \S+:[0-9]+")


async def attention(api: Api, request: Request) -> Response:
    """List the problems detected in the user's virtual hosts, and what could not be checked."""
    name = request.query.get("name")
    vhost = request.query.get("vhost") or ("" if name is None else "/")
    user = "" if has_tag(request.user, MONITORING) else request.user.name
    if vhost:
        check_vhost(request.user, vhost, changes=False)
    with recording_omissions() as omissions:
        visible = [vhost] if vhost else api.visible_vhosts(request)
        # An empty list selects all virtual hosts.
        vhosts = [] if len(visible) == len(api.broker.vhosts) else visible or [""]
        scope = {"vhost": vhost, "vhosts": vhosts, "name": name, "extended": True}
        rows = []
        if visible or not vhosts:
            rows = await api.rows("list_findings", disk=True, **scope)
        if name is None and may_view_links(request.user):
            links = await api.pacer.collect(await api.iter_visible_rows("list_links", request))
            rows += link_findings(each for each in links if vhost in ("", each["vhost"]))
        client_rows = await api.rows("list_client_problems", user=user, **scope)
    findings, counts = summarize(
        rows, client_rows, notes=request.flag("notes"), restrict=partial(_restrict, request.user)
    )
    unchecked = [f"node {node}, which did not respond" for node in sorted(omissions.nodes)]
    if name is None:
        if not vhost and len(visible) < len(api.broker.vhosts):
            unchecked.append("the virtual hosts in which you have no permissions")
        unchecked += _hidden_links(api, request.user, visible)
    else:
        counts = dict(Counter(map(counted_as, findings)))
    return Response({"findings": findings, "counts": counts, "unchecked": unchecked})


def _restrict(user: User, finding: Item) -> None:
    if not _may_see_reason(user, finding):
        finding.update(reason="", advice="")
    if finding["user"] != user.name and not has_tag(user, MONITORING):
        finding.update(connection="", reason=_CONNECTION_NAME.sub("a client", finding["reason"]))


def _may_see_reason(user: User, finding: Item) -> bool:
    """Return False if the finding's `reason` comes from a message that the user may not read."""
    is_topic_error = "access to topic" in finding["reason"]
    is_exchange = is_topic_error or finding["kind"] in kinds.ROUTING_KINDS
    if not is_exchange and finding["kind"] not in kinds.MESSAGE_KINDS:
        return True
    kind, name, vhost = EXCHANGE if is_exchange else QUEUE, finding["name"], finding["vhost"]
    return user.may_access_vhost(vhost) and user.has_permission(READ, kind, name, vhost)


def _hidden_links(api: Api, user: User, visible: list[str]) -> list[str]:
    vhosts = filter(None, map(api.broker.vhosts.get, visible))
    if may_view_links(user) or not any(each.parameters for each in vhosts):
        return []
    return ["shovels and federation links, which need the tag monitoring or policymaker"]
