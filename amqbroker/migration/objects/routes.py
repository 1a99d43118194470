"""Finds the routes that only the source has, and counts the messages that are lost for lack of one.

The import copies all other routes. Two kinds are missing at the destination: those to the temporary
queues of subscribers, and, until the next look, those that applications add during a run.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Set
from typing import NamedTuple, final, override

from amqbroker.core.unroutable import needs_no_listener
from amqbroker.migration.objects.link_values import local_source, value_of
from amqbroker.migration.objects.queues import Item, QueueKey, Queues
from amqbroker.queues.frameworks import CELERY_CONTROL_SUFFIX, CELERY_EVENT_EXCHANGE


class Route(NamedTuple):
    """A binding, in a form that compares equal between the brokers."""

    exchange: QueueKey
    kind: str
    target: QueueKey
    key: str
    arguments: str

    @property
    def queue(self) -> QueueKey | None:
        return self.target if self.kind == "queue" else None

    @override
    def __str__(self) -> str:
        return (
            f"the binding from exchange '{self.exchange.name}' to {self.kind} '{self.target.name}' "
            f"with key '{self.key}' in vhost '{self.target.vhost}'"
        )


def routes_of(bindings: Iterable[Item]) -> set[Route]:
    """Convert bindings in the format of exported definitions."""
    return {
        Route(
            QueueKey(str(item.get("vhost")), str(item.get("source"))),
            str(item.get("destination_type")),
            QueueKey(str(item.get("vhost")), str(item.get("destination"))),
            str(item.get("routing_key")),
            json.dumps(item.get("arguments") or {}, sort_keys=True),
        )
        for item in bindings
    }


def shovel_queues(queues: Queues, routes: Set[Route], links: list[Item]) -> dict[QueueKey, str]:
    """Map the queues through which shovels read the source's exchanges to the shovels.

    A queue does not name its shovel, so each shovel accounts for one queue with its binding.
    """
    expected = defaultdict(list)
    for link in links:
        binding = (local_source(link, "exchange"), value_of(link).get("src-exchange-key", ""))
        expected[binding].append(str(link.get("name")))
    found = {}
    for key, (route, *others) in _temporary_routes(queues, routes).items():
        is_anonymous = queues[key].is_exclusive and key.name.startswith("amq.gen")
        is_own = is_anonymous or queues[key].belongs_to_shovel
        if is_own and not others and expected[route.exchange, route.key]:
            found[key] = expected[route.exchange, route.key].pop()
    return found


def subscriber_queues(queues: Queues, routes: Set[Route], links: list[Item]) -> set[QueueKey]:
    """Return the temporary queues that may miss messages which an application needs."""
    bound = _temporary_routes(queues, routes)

    def is_needed(key: QueueKey) -> bool:
        if key in bound:
            return not all(needs_no_listener(each.exchange.name, each.key) for each in bound[key])
        # A listing can catch Celery's queues before they are bound, or after they are unbound.
        if key.name.startswith(f"{CELERY_EVENT_EXCHANGE}.") or key.name.endswith(
            CELERY_CONTROL_SUFFIX
        ):
            return False
        return queues[key].may_have_consumers or not queues[key].awaits_consumer

    needed = {key for key, queue in queues.items() if queue.is_temporary and is_needed(key)}
    return needed - shovel_queues(queues, routes, links).keys()


def _temporary_routes(queues: Queues, routes: Set[Route]) -> dict[QueueKey, list[Route]]:
    found = defaultdict(list)
    for route in sorted(routes):
        if route.exchange.name and route.queue in queues and queues[route.target].is_temporary:
            found[route.target].append(route)
    return found


@final
class RouteWatch:
    """The routes of the source during one run."""

    def __init__(self, imported: Set[Route], links: list[Item]) -> None:
        # The routes that the destination may have lacked at some time.
        self.gaps: set[Route] = set()
        # The number of messages that the source's exchange shovels have yet to forward.
        self.shovel_backlog = 0
        self._imported = set(imported)
        self._links = links
        self._open_gaps: set[Route] = set()
        self._unroutable: Mapping[QueueKey, int] | None = None

    def added(self, queues: Queues, routes: Set[Route]) -> set[Route]:
        """Return the routes that have to be imported."""
        return {
            route
            for route in routes - self._imported
            if route.queue is None
            or (route.target in queues and not queues[route.target].is_temporary)
        }

    def update(
        self, queues: Queues, routes: Set[Route], unroutable: Mapping[QueueKey, int]
    ) -> Counter[QueueKey]:
        """Return the number of new losses by exchange. Call this after importing `added`.

        `unroutable` has the destination's totals. They do not tell which binding a message would
        have matched, so every message that an exchange drops while it lacks one counts.
        """
        added = self.added(queues, routes)
        subscribers = subscriber_queues(queues, routes, self._links)
        temporary = {route for route in routes if route.queue in subscribers}
        gaps = added | temporary | self._open_gaps
        before = unroutable if self._unroutable is None else self._unroutable
        self._imported |= added
        self.gaps |= gaps
        self._open_gaps, self._unroutable = temporary, unroutable
        feeding = shovel_queues(queues, routes, self._links)
        self.shovel_backlog = sum(queues[key].messages or 0 for key in feeding)
        exchanges = {route.exchange for route in gaps}
        return +Counter({key: unroutable.get(key, 0) - before.get(key, 0) for key in exchanges})
