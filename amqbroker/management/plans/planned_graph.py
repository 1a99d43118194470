"""The routes of a virtual host after a change: those of a draft, laid over the broker's."""

from collections import Counter
from collections.abc import Iterator
from typing import final, override

from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination, Exchange
from amqbroker.exchanges.registry import make_exchange
from amqbroker.management.link_index import LinkIndex
from amqbroker.management.plans.draft import Copies
from amqbroker.management.route_graph import Paced, RouteGraph, key_of, passes_on, upstream_of
from amqbroker.queues.rules.effective import Rules
from amqbroker.transfer.link_ends import OWN


@final
class PlannedGraph(RouteGraph):
    """`planned` is the draft's virtual host. Call `compare` once the commands have run on it.

    `new_rules` has the rules of the broker's queues that a changed policy matches, or whose
    arguments change.
    """

    def __init__(
        self,
        before: RouteGraph,
        planned: VirtualHost,
        copies: Copies,
        new_rules: dict[str, Rules],
        links: LinkIndex,
    ) -> None:
        super().__init__(before.vhost, links)
        self.before = before
        self.deleted: dict[Destination, None] = {}
        self._planned, self._copies, self._new_rules = planned, copies, new_rules
        # For each exchange, the bindings that it loses, and the number that were copied.
        self._unbound: dict[str, list[Binding]] = {}
        self._copied_counts: Counter[str] = Counter()
        self._rebound: dict[str, Exchange] = {}
        self._has_new_policies = planned.policies.ranked() != self.vhost.policies.ranked()

    def compare(self) -> Iterator[None]:
        planned = self._planned
        for each in self._copies.objects:
            if not planned.has_destination(each):
                self.deleted[each] = None
            yield None
        for name, binding in self._copies.bindings:
            source = planned.exchanges.get(name)
            self._copied_counts[name] += 1
            if source and self._is_left_by_its_link(name, binding):
                source.unbind(binding.destination, binding.key, binding.arguments)
            if not (source and source.find(binding.destination, binding.key, binding.arguments)):
                self._unbound.setdefault(name, []).append(binding)
            yield None

    def _is_left_by_its_link(self, source: str, binding: Binding) -> bool:
        """Return whether a shovel will remove this binding of its queue after an edit."""
        end = Destination(EXCHANGE, source)
        return any(
            (link, binding.key) in [(x, use.key) for x, use in self.before.link_ends.get(end, ())]
            and (link, binding.key) not in [(x, use.key) for x, use in self.link_ends.get(end, ())]
            for link, own in self.link_ends.get(binding.destination, ())
            if own.role == OWN
        )

    @override
    def rules(self, name: str) -> Rules | None:
        if Destination(QUEUE, name) in self.deleted:
            return None
        if (copy := self._planned.queues.get(name)) is not None:
            return copy.rules
        return self._new_rules.get(name) or super().rules(name)

    @override
    def exchange(self, name: str) -> Exchange | None:
        if Destination(EXCHANGE, name) in self.deleted:
            return None
        return self._planned.exchanges.get(name) or super().exchange(name)

    @override
    def alternate(self, exchange: Exchange) -> str | None:
        return self._planned.alternate_name(exchange)

    @override
    def with_bindings(self, exchange: Exchange) -> Paced[Exchange]:
        name = exchange.name
        real, copy = super().exchange(name), self._planned.exchanges.get(name)
        if real is None or copy is None:
            return exchange
        if copy.binding_count() == self._copied_counts[name] and name not in self._unbound:
            return real
        if name not in self._rebound:
            merged = make_exchange(name, copy.type_name, True, False, False, copy.arguments)
            for each in real.bindings() if real.type_name == copy.type_name else ():
                merged.bind(each.destination, each.key, each.arguments)
                yield None
            for each in self._unbound.get(name, ()):
                merged.unbind(each.destination, each.key, each.arguments)
                yield None
            for each in copy.bindings():
                merged.bind(each.destination, each.key, each.arguments)
                yield None
            self._rebound[name] = merged
        return self._rebound[name]

    def changed_sources(self, queues: list[str]) -> Iterator[Destination | None]:
        """Yield the objects whose routes may have changed, or may lead to one of these queues."""
        real = self.vhost
        changed: list[tuple[Destination, str | None]] = [(each, None) for each in self.deleted]
        changed += [(Destination(QUEUE, name), None) for name in queues]
        for name, bindings in self._unbound.items():
            for each in bindings if name in real.exchanges else ():
                changed.append(
                    (Destination(EXCHANGE, name), key_of(real.exchanges[name], each.key))
                )
                yield None
        for name in [*self._new_rules, *self._planned.queues]:
            source = Destination(QUEUE, name)
            is_rerouted = self.routes_from(source) != self.before.routes_from(source)
            if is_rerouted and (rules := self.before.rules(name)) and passes_on(rules):
                changed.append((source, None))
            yield source if is_rerouted else None
        for name in [*self._planned.exchanges, *(real.exchanges if self._has_new_policies else ())]:
            source = Destination(EXCHANGE, name)
            if self.routes_from(source) != self.before.routes_from(source):
                changed.append((source, None))
                yield source
            yield None
        yield from upstream_of(self, changed)
