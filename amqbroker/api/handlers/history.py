"""Handlers for the event log and the stored charts. Both also cover queues that were deleted."""

from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.auth.access import MANAGEMENT, MONITORING, TAGS, has_tag
from amqbroker.api.http import Item, Request, Response, bad_request
from amqbroker.auth.users import User
from amqbroker.commands.handlers.history import AGE_S_MAX, EVENTS_MAX, TIME_S_MAX
from amqbroker.history.event_search import contains_text

MESSAGE_DETAILS: Final = ("where", "ids")
TEXT_FILTERS: Final = ("action", "user", "text", "before", "vhost", "queue")
TIME_FILTERS: Final = ("since", "until")
FLAG_FILTERS: Final = ("related", "routine")


async def events(api: Api, request: Request) -> Response:
    """List the newest events that the user may see, newest first."""
    _check_parameters(request, (*TEXT_FILTERS, *TIME_FILTERS, *FLAG_FILTERS, "count"))
    user, query = request.user, request.query
    where: Item = {name: query[name] for name in TEXT_FILTERS if name in query}
    where |= {f"{name}_ms": request.number(name, 0, 1000 * TIME_S_MAX) for name in TIME_FILTERS}
    for name in filter(query.__contains__, FLAG_FILTERS):
        if query[name] not in ("true", "false"):
            raise bad_request(f"{name} must be true or false, not '{query[name][:40]}'")
        where[name] = request.flag(name)
    if not has_tag(user):
        where["tags"] = [tag for tag in TAGS if tag == MANAGEMENT or has_tag(user, tag)]
        where["vhosts"] = api.visible_vhosts(request)
    count = request.number("count", 100, EVENTS_MAX)
    found: list[Item] = []
    while len(found) < count:
        page = await api.rows("list_events", where=where, count=count)
        shown = [_without_unreadable(each, user) for each in page]
        # A match in a hidden detail would reveal that detail.
        found += [each for each in shown if contains_text(each, query.get("text", ""))]
        if len(page) < count:
            break
        where["before"] = page[-1]["id"]
    del found[count:]
    # As in the list of connections, the addresses of other users need the monitoring tag.
    if not has_tag(user, MONITORING):
        found = [each if each["user"] == user.name else {**each, "address": ""} for each in found]
    return Response(found)


def _without_unreadable(event: Item, user: User) -> Item:
    """Omit the details that describe messages, unless the user may read those messages."""
    details, vhost = event["details"], event["vhost"]
    withheld = [name for name in MESSAGE_DETAILS if name in details]
    kind = "queue" if event["queues"] else "exchange"
    if not withheld or (
        user.may_access_vhost(vhost) and user.has_permission("read", kind, event["name"], vhost)
    ):
        return event
    shown = {name: value for name, value in details.items() if name not in withheld}
    return {**event, "details": {**shown, "withheld": withheld}}


async def history(api: Api, request: Request) -> Response:
    """Return the stored charts of a queue, a virtual host, or everything that the user may see."""
    _check_parameters(request, ("age", "step", "end"))
    vhosts: list[str] | None = None
    if request.path_param("vhost"):
        vhosts = [request.path_param("vhost")]
    elif not has_tag(request.user, MONITORING):
        vhosts = [name for name in api.broker.vhosts if request.user.may_access_vhost(name)]
    points = await api.rows(
        "list_history",
        vhosts=vhosts,
        name=request.path_param("name"),
        age_s=request.number("age", 3600, AGE_S_MAX),
        step_s=request.number("step", 0, AGE_S_MAX),
        end_s=request.number("end", 0, TIME_S_MAX),
    )
    return Response(points)


def _check_parameters(request: Request, known: tuple[str, ...]) -> None:
    for name in request.query:
        if name not in known:
            raise bad_request(f"unknown parameter '{name[:40]}': use {', '.join(known)}")
