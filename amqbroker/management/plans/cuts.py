"""Names the routes that a change cuts, or that it creates although they end nowhere."""

from collections.abc import Collection, Iterator

from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.management.plans.codes import CUT_ROUTE, DEAD_END
from amqbroker.management.plans.planned_graph import PlannedGraph
from amqbroker.management.route_graph import NOUNS, Paced, Reach, Route, RouteGraph, RouteKind
from amqbroker.text.formats import format_names

# The queues that a change takes from a reach, which many routes may share.
type _Losses = dict[tuple[Reach | None, Reach], list[str]]


def find_cuts(
    after: PlannedGraph, sources: list[Destination], expiring: Collection[str]
) -> Iterator[tuple[str, str] | None]:
    """Yield the code and the text of each cut. The queues in `expiring` will delete themselves."""
    groups: dict[tuple[str, Route | None, Route | None], list[str]] = {}
    for source in sources:
        if after.has(source) and not (source.kind == QUEUE and source.name in expiring):
            noun = NOUNS[source.kind]
            old, new = ({x.kind: x for x in y.routes_from(source)} for y in (after.before, after))
            for kind in old | new:
                if kind in new or not (yield from _is_loop(after.before, source, old[kind])):
                    groups.setdefault((noun, old.get(kind), new.get(kind)), []).append(source.name)
        yield None
    losses: _Losses = {}
    place = f"in vhost '{after.vhost.name}'"
    for (noun, was, route), names in groups.items():
        code, effect = yield from _effect(after, was, route, expiring, losses)
        if code and (named := route or was):
            yield code, f"{named.kind} of {format_names(noun, names)} {place} {effect}"
    for end in dict.fromkeys([*after.deleted, *sources]):
        for link, use in after.link_ends.get(end, ()):
            title = after.title_of(link)
            if end in after.deleted:
                lost = f"{use.role} {NOUNS[end.kind]} '{end.name}'"
                yield CUT_ROUTE, f"{title} loses its {lost} {place}"
                continue
            for route in after.routes_of_link(use):
                code, effect = yield from _effect(after, route, route, expiring, losses)
                yield (code, f"{route.kind} of {title} {place} {effect}") if code else None
        yield None


def _is_loop(graph: RouteGraph, source: Destination, route: Route) -> Paced[bool]:
    """Return whether a policy leads an object back to itself, as a policy for all names does."""
    if source.kind != QUEUE:
        return route.exchange == source.name
    queue = graph.vhost.queues.get(source.name)
    is_chosen = queue is not None and "x-dead-letter-exchange" in queue.arguments
    return not is_chosen and source.name in (yield from graph.reach(route)).queues


def _effect(
    after: PlannedGraph,
    old: Route | None,
    new: Route | None,
    expiring: Collection[str],
    losses: _Losses,
) -> Paced[tuple[str, str]]:
    was = None if old is None else (yield from after.before.reach(old))
    before = {} if was is None else was.queues
    if new is None:
        return (DEAD_END, "lose their route, and will be dropped") if before else ("", "")
    reach = yield from after.reach(new)
    reached = reach.queues
    if (was, reach) not in losses:
        losses[was, reach] = [name for name in before if name not in reached or name in expiring]
    lost = losses[was, reach]
    # The consumers of a delayed exchange may bind their queues while the messages wait.
    is_new_dead_end = old != new and new.kind != RouteKind.DELAYED
    if all(name in expiring for name in reached) and (before or is_new_dead_end):
        code = CUT_ROUTE if new.kind == RouteKind.DELAYED else DEAD_END
        if reached:
            return code, f"go only to {format_names('queue', list(reached))}, which will expire"
        return code, f"go to {after.describe_dead_end(new, 'would be')}"
    if old == new and lost:
        return CUT_ROUTE, f"can no longer reach {format_names('queue', lost)}"
    return "", ""
