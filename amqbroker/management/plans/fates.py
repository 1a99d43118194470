"""Decides what becomes of dead letters after a change: who takes them, and which are dropped.

This predicts core/dead_letters/router.py. tests/operator/aftermath.py compares the two.
"""

from collections.abc import Collection, Iterator, Mapping
from math import inf
from typing import NamedTuple, final

from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.management.plans.letters import DUE, OVERFLOW, WAITING, Letters
from amqbroker.management.plans.losses import Loss, Stake
from amqbroker.management.plans.planned_graph import PlannedGraph
from amqbroker.management.route_graph import (
    Paced,
    Route,
    RouteGraph,
    RouteKind,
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
class _Target:
    """A queue with a length limit, and the dead letters that it accepts."""

    def __init__(self, rules: Rules, stake: Stake | None) -> None:
        self._rules = rules
        self._length = stake.length if stake else None
        self._bytes: float = stake.body_bytes if stake else 0
        self._arrivals = self._later = 0
        # Those that would arrive without the change too.
        self.arrivals_anyway = 0
        self._is_unknown = False

    def offer(self, letters: Letters) -> int:
        """Return how many of some dead letters the queue accepts."""
        rules, taken = self._rules, letters.number
        self._bytes += inf if letters.body_bytes is None else letters.body_bytes
        if self._length is None or NO_LIMIT < int(rules.max_length_bytes) < self._bytes:
            self._is_unknown = True
        elif rules.overflow != DROP_HEAD and rules.max_length != NO_LIMIT:
            taken = max(min(taken, rules.max_length - self._length - self._arrivals), 0)
            self._is_unknown |= taken < letters.number and rules.dead_letters_refusals()
        self._arrivals += taken
        self._later += taken if letters.cause == DUE else 0
        return taken

    def loss(self, old: Rules | None) -> Loss | None:
        """Count the messages that the arrivals push out. Return None if that is unknown."""
        rules, added = self._rules, self._arrivals
        limits = rules.max_length, rules.max_length_bytes, rules.overflow
        if old is not None and limits == (old.max_length, old.max_length_bytes, old.overflow):
            added -= self.arrivals_anyway
        if rules.queue_type.retains_messages or (added <= 0 and rules.overflow == DROP_HEAD):
            return Loss()
        if self._is_unknown or self._length is None:
            return None
        excess = min(self._length + self._arrivals - rules.max_length, added)
        if excess <= 0 or rules.overflow != DROP_HEAD or rules.max_length == NO_LIMIT:
            return Loss()
        is_last = rules.dead_letter_exchange is None
        return Loss(excess, later=min(excess, self._later)) if is_last else None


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
        targets = {
            name: _Target(rules, stakes.get(name, Stake(Loss(), 0)))
            for name, rules in self.limited_targets.items()
        }
        for flow in self._flows:
            number = flow.letters.number
            taken = [
                targets[x].offer(flow.letters) if x in targets else number for x in flow.targets
            ]
            for name in flow.old_targets:
                if name in targets:
                    targets[name].arrivals_anyway += number
            lasting = [name for name in flow.targets if name not in self._expiring]
            self._book(flow, max(taken, default=0), lasting)
            yield None
        for name, target in targets.items():
            loss = target.loss(self._after.before.rules(name))
            if loss != Loss() and name not in self._expiring:
                self.displaced[name] = loss
            yield None
        doubted = [name for name, loss in self.displaced.items() if loss is None]
        for name in doubted:
            for route in self._after.routes_from(Destination(QUEUE, name)):
                for each in (yield from self._after.reach(route)).queues:
                    found = self._after.rules(each)
                    if found and found.has_length_limit() and self.displaced.get(each, True):
                        self.displaced[each] = None
                        doubted.append(each)
                    yield None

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


def _targets(
    graph: RouteGraph, letters: Letters, exchange: str | None, key: str | None
) -> Paced[list[str]]:
    """Return the queues that take dead letters, except those whose TTL leads them nowhere."""
    if exchange is None:
        return []
    keys, headers = letters.keys if key is None else [key], letters.headers()
    reach = yield from graph.follow(Route(RouteKind.DEAD_LETTERS, exchange), keys, headers)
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
