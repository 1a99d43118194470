"""Decides what becomes of dead letters after a change: who takes them, and which are dropped.

This predicts core/dead_letters/router.py. tests/operator/aftermath.py compares the two.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple, final

from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.management.plans.letters import DUE, OVERFLOW, WAITING, Letters
from amqbroker.management.plans.losses import Loss, Stake
from amqbroker.management.plans.planned_graph import PlannedGraph
from amqbroker.management.route_graph import (
    DEAD_LETTERS,
    Paced,
    Route,
    RouteGraph,
    dead_letter_routes,
    passes_on,
)
from amqbroker.queues.rules.effective import DROP_HEAD, NO_LIMIT, Rules


class _Flow(NamedTuple):
    """Some dead letters, with the queues that they reach without the change and with it."""

    loss: Loss
    letters: Letters
    old: Rules
    new: Rules
    old_targets: list[str]
    targets: list[str]


@final
class Fates:
    """The dead letters of one virtual host. `add` each source, ask the leaders of the
    `limited_targets`, and then call `settle`, which corrects the losses.

    The queues in `expiring` will delete themselves.
    """

    def __init__(self, after: PlannedGraph, expiring: Collection[str]) -> None:
        self._after = after
        self._expiring = expiring
        self._flows: list[_Flow] = []
        self.limited_targets: dict[str, Rules] = {}
        # The losses of the targets. They are None if they depend on the sizes or on further routes.
        self.displaced: dict[str, Loss | None] = {}

    def add(self, stake: Stake, old: Rules, new: Rules) -> Iterator[None]:
        """Route the dead letters of a queue, given its rules before and after the change."""
        groups = [Letters(*each) for each in stake.letters]
        if stake.length is None and stake.loss.dead_lettered:
            route = new.dead_letter_exchange, new.dead_letter_key
            groups.append(Letters(stake.loss.dead_lettered, OVERFLOW, *route))
        for letters in groups:
            old_targets, targets = [], []
            if letters.cause in (DUE, WAITING):
                route = old.dead_letter_exchange, old.dead_letter_key
                old_targets = yield from _targets(self._after.before, letters, *route)
                route = new.dead_letter_exchange, new.dead_letter_key
            else:
                route = letters.exchange, letters.key
            targets = yield from _targets(self._after, letters, *route)
            if letters.awaited:
                # They keep their targets, and are routed again only by a restart.
                old_targets = [*letters.awaited]
                alive = [x for x in old_targets if self._after.has(Destination(QUEUE, x))]
                if new.keeps_dead_letters:
                    targets = alive or targets
                elif not (alive and new.at_most_once):
                    targets = alive if targets else []
            self._flows.append(_Flow(stake.loss, letters, old, new, old_targets, targets))
            for name in targets:
                if (rules := self._after.rules(name)) and rules.has_length_limit():
                    self.limited_targets[name] = rules
            yield None

    def settle(self, stakes: Mapping[str, Stake | None]) -> Iterator[None]:
        """`stakes` has the answers of the limited targets that exist already."""
        arrivals: Counter[str] = Counter()
        anyway: Counter[str] = Counter()
        lengths = {x: each.length if each else None for x, each in stakes.items()}
        for flow in self._flows:
            number = flow.letters.number
            taken = {x: self._room(x, number, lengths, arrivals) for x in flow.targets}
            arrivals.update(taken)
            anyway.update(dict.fromkeys(flow.old_targets, number))
            lasting = [name for name in flow.targets if name not in self._expiring]
            self._book(flow, max(taken.values(), default=0), lasting)
            yield None
        for name, rules in self.limited_targets.items():
            if rules.overflow == DROP_HEAD and name not in self._expiring:
                self._displace(name, rules, lengths.get(name, 0), arrivals[name], anyway[name])
            yield None
        doubted = [name for name, loss in self.displaced.items() if loss is None]
        for name in doubted:
            for route in self._after.routes_from(Destination(QUEUE, name)):
                for target in (yield from self._after.reach(route)).queues:
                    found = self._after.rules(target)
                    if found and found.has_length_limit() and self.displaced.get(target, True):
                        self._doubt(target)
                        doubted.append(target)
                    yield None

    def _room(
        self, name: str, number: int, lengths: Mapping[str, int | None], arrivals: Counter[str]
    ) -> int:
        """Return how many of some dead letters a queue accepts."""
        rules, length = self.limited_targets.get(name), lengths.get(name, 0)
        if rules is None or rules.overflow == DROP_HEAD:
            return number
        if length is None or rules.max_length_bytes != NO_LIMIT or rules.dead_letters_refusals():
            self._doubt(name)
            return number
        return max(min(number, rules.max_length - length - arrivals[name]), 0)

    def _book(self, flow: _Flow, taken: int, lasting: list[str]) -> None:
        loss, letters, old, new, old_targets, targets = flow
        refused = letters.number - taken
        if lasting:
            waits = letters.cause != OVERFLOW and not new.at_most_once
        else:
            # Dead letters outlive the policy that named their exchange.
            has_no_route = new.dead_letter_exchange is None and not letters.awaited
            waits = letters.cause == WAITING and has_no_route
        waits = waits or new.keeps_dead_letters
        dropped = (0 if waits else refused) + (0 if lasting else taken)
        if letters.cause not in (DUE, WAITING):
            loss.dead_lettered -= letters.number - (taken if lasting else 0)
            loss.waiting += refused if waits else 0
            loss.dropped += dropped
        elif letters.cause == WAITING or old.keeps_dead_letters or old_targets:
            # Without the change, an `at-most-once` queue drops what its target refuses too.
            is_as_before = old.at_most_once and targets == old_targets == lasting
            loss.dropped += 0 if is_as_before else dropped
            loss.later += dropped if letters.cause == DUE and not is_as_before else 0

    def _displace(
        self, name: str, rules: Rules, length: int | None, arrivals: int, anyway: int
    ) -> None:
        """Count the messages that dead letters push out of a full `drop-head` queue."""
        old = self._after.before.rules(name)
        limits = rules.max_length, rules.max_length_bytes, rules.overflow
        if old is None or limits != (old.max_length, old.max_length_bytes, old.overflow):
            anyway = 0
        if arrivals <= anyway or rules.queue_type.retains_messages:
            return
        if length is None or rules.max_length_bytes != NO_LIMIT:
            self._doubt(name)
        elif (excess := min(length + arrivals - rules.max_length, arrivals - anyway)) > 0:
            if rules.dead_letter_exchange is None:
                self.displaced[name] = Loss(excess)
            else:
                self._doubt(name)

    def _doubt(self, name: str) -> None:
        self.displaced[name] = None


def _targets(
    graph: RouteGraph, letters: Letters, exchange: str | None, key: str | None
) -> Paced[list[str]]:
    """Return the queues that take dead letters, except those whose TTL leads them nowhere."""
    if exchange is None:
        return []
    keys, headers = letters.keys if key is None else [key], letters.headers()
    reach = yield from graph.follow(Route(DEAD_LETTERS, exchange), keys, headers)
    found = []
    for first in (name for name in reach.queues if name not in letters.died_in):
        pending, seen = [(first, keys)], {first, *letters.died_in}
        for name, own_keys in pending:
            rules = graph.rules(name)
            if rules is None or not passes_on(rules) or rules.keeps_dead_letters:
                found.append(first)
                break
            (route,) = dead_letter_routes(rules)
            onward = (yield from graph.follow(route, own_keys, None)).queues.keys() - seen
            seen |= onward
            pending += [(x, own_keys if route.key is None else [route.key]) for x in sorted(onward)]
    return found
