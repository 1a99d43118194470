"""Finds the commands that remove the objects which a definitions document no longer declares.

Queues, exchanges, policies and links match the pattern by their names, and a binding by the name of
its destination. Users, permissions, virtual hosts, limits and operator policies are never removed.

This works like a garbage collector. Whatever is in use or is no candidate survives, and so does all
that a survivor leads to (management/route_graph.py), as far as traffic.py finds it needed.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import Final, NamedTuple, final

from amqbroker.auth.permissions import CONFIGURE
from amqbroker.core.events.audit import POLICYMAKER
from amqbroker.core.names import RESERVED_PREFIX
from amqbroker.core.topology.partitions import PARTITION_OF_ARGUMENT, partitions_of
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination, Exchange
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.link_index import Link, link_index_of
from amqbroker.management.parameters import COMPONENTS
from amqbroker.management.plans.deployment import Deployment, destination_of
from amqbroker.management.plans.losses import Loss, Threat
from amqbroker.management.plans.plan import Item, Place, Step, identity_of
from amqbroker.management.plans.planned_graph import PlannedGraph
from amqbroker.management.plans.route_keys import RouteKeys
from amqbroker.management.plans.traffic import ANY_KEY, Traffic
from amqbroker.management.route_graph import NOUNS, Route, RouteKind
from amqbroker.management.values import table_to_json
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.policies import Policy
from amqbroker.text.patterns import Pattern, PatternError
from amqbroker.transfer.link_ends import OWN
from amqbroker.transfer.shovels.own_queue import is_shovel_queue

type Losses = Mapping[Place, Loss | None]
HAS_BINDINGS: Final = "it has bindings that remain"


class _Removal(NamedTuple):
    """`subject` is a `Destination`, a `Link`, the name of a policy, or a source and a `Binding`."""

    section: str
    name: str
    subject: object
    step: Step


@final
class Pruning:
    """Call `find_candidates`, and count the losses of `threats` and `delayed_exchanges`. Pass them
    to `mark`, with the routes that the document and `policy_steps` would leave. Then take `steps`.
    """

    def __init__(self, deployment: Deployment, pattern: str, allow_message_loss: bool) -> None:
        try:
            self.pattern = Pattern(pattern) if pattern else None
        except (PatternError, UnicodeError) as error:
            raise ManagementError(BAD_ARGUMENT, f"invalid pattern for pruning: {error}") from None
        self.deployment = deployment
        self.allows_loss = allow_message_loss
        self.threats: dict[Place, Threat] = {}
        self.delayed_exchanges: list[Place] = []
        self.queue_losses: Losses = {}
        self.exchange_losses: Losses = {}
        # The shovels that may have a backlog in another broker. Set this before `mark`.
        self.stopped_links: list[Link] = []
        self._vhosts: dict[str, _VhostPruning] = {}

    def find_candidates(self) -> Iterator[None]:
        deployment = self.deployment
        for name in deployment.vhosts if self.pattern else ():
            if (vhost := deployment.broker.vhosts.get(name)) is not None:
                self._vhosts[name] = _VhostPruning(self, vhost)
        for identity, item in deployment.declared.items() if self._vhosts else ():
            if identity[1] in self._vhosts:
                self._vhosts[identity[1]].declare(str(identity[0]), item)
            yield None
        for each in self._vhosts.values():
            yield from each.find_candidates()
        self._vhosts = {name: each for name, each in self._vhosts.items() if each.removals}

    def vhosts(self) -> list[str]:
        """Return the virtual hosts that have candidates."""
        return list(self._vhosts)

    def links(self) -> list[Link]:
        removals = (x for each in self._vhosts.values() for x in each.removals)
        return [each.subject for each in removals if isinstance(each.subject, Link)]

    def policy_steps(self) -> list[Step]:
        removals = (x for each in self._vhosts.values() for x in each.removals)
        return [each.step for each in removals if each.section == "policies"]

    def mark(
        self, graphs: Mapping[str, PlannedGraph], queues: Losses, exchanges: Losses
    ) -> Iterator[None]:
        self.queue_losses, self.exchange_losses = queues, exchanges
        removed: set[Link] = set()
        for each in self._vhosts.values():
            removed.update(each.removed_links())
            yield None
        for name, each in self._vhosts.items():
            yield from each.mark(graphs[name], removed)

    def steps(self) -> Iterator[Step | None]:
        """Yield the removals. Those that `spare` withdraws meanwhile are omitted."""
        for each in self._vhosts.values():
            yield from (None if x.subject in each.reasons else x.step for x in each.removals)

    def spare(self, step: Step, reason: str) -> Iterator[None]:
        """Keep a queue or an exchange that has come into use, and all that it leads to."""
        kind = QUEUE if step.command == "delete_queue" else EXCHANGE
        pruning = self._vhosts[step.arguments["vhost"]]
        yield from pruning.keep([(Destination(kind, step.arguments["name"]), reason)])

    def spared(self) -> Iterator[Item | None]:
        for vhost, each in self._vhosts.items():
            for section, name, subject, _ in each.removals:
                item = {"section": section, "vhost": vhost, "name": name}
                yield item | {"reason": why} if (why := each.reasons.get(subject)) else None

    def why_busy(self, losses: Losses, place: Place, has_own_consumer: bool = False) -> str:
        loss = losses.get(place, Loss())
        if loss is None:
            return "may be in use, and its node did not answer"
        if loss.consumers and not has_own_consumer:
            return "has consumers"
        return "has messages" if loss.messages() and not self.allows_loss else ""


@final
class _VhostPruning:
    """`removals` has the candidates in their order, and `reasons` says why some of them stay."""

    _graph: PlannedGraph
    _traffic: Traffic
    _keys: RouteKeys

    def __init__(self, pruning: Pruning, vhost: VirtualHost) -> None:
        self._pruning, self._deployment, self._vhost = pruning, pruning.deployment, vhost
        self.removals: list[_Removal] = []
        self.reasons: dict[object, str] = {}
        self._candidates: set[Destination] = set()
        self._kept: set[Destination] = set()
        # The queues and exchanges that the document declares or binds.
        self._declared: dict[Destination, None] = {}
        # Its bindings by source, and with their sources by destination.
        self._bindings: dict[str, list[Binding]] = {}
        self._inputs: dict[Destination, list[tuple[str, Binding]]] = {}
        # The undeclared bindings to those objects, by source.
        self._stale: dict[str, dict[Binding, None]] = {}

    def declare(self, section: str, item: Item) -> None:
        if section == "bindings":
            source, end = item["source"], destination_of(item)
            binding = Binding(end, item["routing_key"], item["arguments"])
            self._bindings.setdefault(source, []).append(binding)
            self._inputs.setdefault(end, []).append((source, binding))
            self._declared |= dict.fromkeys([Destination(EXCHANGE, source), end])
        elif section in ("queues", "exchanges"):
            kind = QUEUE if section == "queues" else EXCHANGE
            self._declared[Destination(kind, item["name"])] = None

    # The candidates. An object is removed before those that feed it or that it dead-letters to.

    def find_candidates(self) -> Iterator[None]:
        vhost, is_policymaker = self._vhost, self._deployment.has_tag(POLICYMAKER)
        for component, name in list(vhost.parameters) if is_policymaker else ():
            link = Link(vhost.name, component, name)
            if component in COMPONENTS and self._is_omitted("parameters", link._asdict()):
                self._add("parameters", name, link, Step("clear_parameter", link._asdict()))
                self._pruning.threats |= {
                    x: {"delete": [False, False]} for x in self._queues_of(link)
                }
            yield None
        yield from self._find_queues()
        yield from self._find_bindings()
        yield from self._find_exchanges()
        # With the lowest priority first, no removed policy ever takes over.
        for policy in reversed(vhost.policies.ranked() if is_policymaker else []):
            named = {"vhost": vhost.name, "name": policy.name}
            if self._is_omitted("policies", named):
                self._add("policies", policy.name, policy.name, Step("clear_policy", named))

    def _add(self, section: str, name: str, subject: object, step: Step) -> None:
        self.removals.append(_Removal(section, name, subject, step))

    def _matches(self, name: str) -> bool:
        return self._pruning.pattern is not None and self._pruning.pattern.matches(name)

    def _is_omitted(self, section: str, item: Item) -> bool:
        is_declared = identity_of(section, item) in self._deployment.declared
        return not is_declared and self._matches(item["name"])

    def _may_remove(self, target: Destination) -> bool:
        user, noun = self._deployment.user, NOUNS[target.kind]
        return self._matches(target.name) and (
            not user or user.has_permission(CONFIGURE, noun, target.name, self._vhost.name)
        )

    def _is_candidate(self, target: Destination, found: Queue | Exchange) -> bool:
        """Return false for objects that end by themselves, too."""
        is_generated = found.name.startswith(RESERVED_PREFIX) or not found.name
        if is_generated or "x-expires" in found.arguments or found.auto_delete or not found.durable:
            return False
        return target not in self._declared and self._may_remove(target)

    def _owner_of(self, queue: Queue) -> Exchange | None:
        """Return the exchange to which a queue belongs as a partition."""
        name = queue.arguments.get(PARTITION_OF_ARGUMENT)
        return self._vhost.exchanges.get(name) if isinstance(name, str) else None

    def _queues_of(self, link: Link) -> list[Place]:
        found = link_index_of(self._deployment.broker).own_queues(link)
        return [(each.vhost, each.name) for each in found]

    def _find_queues(self) -> Iterator[None]:
        vhost = self._vhost.name
        last: list[_Removal] = []
        for name, queue in list(self._vhost.queues.items()):
            target = Destination(QUEUE, name)
            is_owned = queue.owner or self._owner_of(queue) or is_shovel_queue(queue.arguments)
            if not is_owned and self._is_candidate(target, queue):
                self._candidates.add(target)
                self._pruning.threats[vhost, name] = {"delete": [False, False]}
                conditions = {"if_empty": not self._pruning.allows_loss, "if_unused": True}
                step = Step("delete_queue", {"vhost": vhost, "name": name, **conditions})
                removal = _Removal("queues", name, target, step)
                (last if queue.rules.dead_letter_exchange is None else self.removals).append(
                    removal
                )
            yield None
        self.removals += last

    def _find_bindings(self) -> Iterator[None]:
        vhost = self._vhost
        for end in self._declared:
            queue = vhost.queues.get(end.name) if end.kind == QUEUE else None
            owner = queue and self._owner_of(queue)
            for source, binding in vhost.bindings_to(end) if self._may_remove(end) else ():
                item = {"vhost": vhost.name, "source": source, "destination": end.name}
                item |= {"destination_type": NOUNS[end.kind], "routing_key": binding.key}
                entry: Item = item | {"arguments": table_to_json(binding.arguments)}
                is_declared = identity_of("bindings", entry) in self._deployment.declared
                if not is_declared and not (owner and owner.name == source):
                    self._stale.setdefault(source, {})[binding] = None
                    step = self._deployment.binding_step("unbind", entry)
                    self._add("bindings", end.name, (source, binding), step)
                yield None
            yield None

    def _find_exchanges(self) -> Iterator[None]:
        vhost, found = self._vhost, {}
        for name, exchange in list(vhost.exchanges.items()):
            if exchange.delays:
                self._pruning.delayed_exchanges.append((vhost.name, name))
            if self._is_candidate(target := Destination(EXCHANGE, name), exchange):
                found[target] = exchange
            yield None
        order: TopologicalSorter[Destination] = TopologicalSorter()
        for target, exchange in found.items():
            order.add(target)
            self._candidates.add(target)
            for queue in partitions_of(vhost, exchange):
                self._candidates.add(Destination(QUEUE, queue.name))
                self._pruning.threats[vhost.name, queue.name] = {"delete": [False, False]}
            for binding in exchange.bindings():
                order.add(target, *filter(found.__contains__, [binding.destination]))
                yield None
        with suppress(CycleError):
            order.prepare()
        ordered: dict[Destination, None] = {}
        while ready := order.get_ready():
            order.done(*ready)
            ordered |= dict.fromkeys(ready)
        for target in ordered | dict.fromkeys(found):
            named = {"vhost": vhost.name, "name": target.name, "if_unused": True}
            step = self._deployment.step("delete_exchange", **named)
            self._add("exchanges", target.name, target, step)
            # The bindings of a cycle keep each other.
            self.reasons |= {} if target in ordered else {target: HAS_BINDINGS}
            yield None

    # The survivors.

    def removed_links(self) -> Iterator[Link]:
        """Yield the links that go. The others have messages in their own queues."""
        pruning = self._pruning
        for link in (x.subject for x in self.removals if isinstance(x.subject, Link)):
            reasons = (
                pruning.why_busy(pruning.queue_losses, x, True) for x in self._queues_of(link)
            )
            if reason := next(filter(None, reasons), ""):
                self.reasons[link] = f"its queue {reason}, and stays bound"
            elif link in pruning.stopped_links and not pruning.allows_loss:
                self.reasons[link] = "its queue in another broker may have messages"
            else:
                yield link

    def mark(self, graph: PlannedGraph, removed_links: set[Link]) -> Iterator[None]:
        self._graph, vhost = graph, self._vhost
        self._traffic = Traffic(graph, self._bindings, self._is_optional)
        self._keys = RouteKeys(graph, self._inputs_of, self._candidates)
        busy: list[tuple[Destination, str]] = []
        roots = [(each, "") for each in self._declared]
        for kind, names in (QUEUE, list(vhost.queues)), (EXCHANGE, list(vhost.exchanges)):
            for target in (Destination(kind, name) for name in names):
                uses = graph.link_ends.get(target, ())
                if target in self._candidates:
                    busy += [(target, why)] if (why := self._why_busy(target)) else []
                elif not any(link in removed_links and each.role == OWN for link, each in uses):
                    roots.append((target, ""))
                yield None
        for end, uses in list(graph.link_ends.items()):
            for link, each in uses:
                if link not in removed_links:
                    title = graph.title_of(link)
                    roots.append((end, f"{title} uses it"))
                    for route in graph.routes_of_link(each):
                        self._traffic.add(
                            route, self._keys.of_link(link), f"{route.kind} of {title} may need it"
                        )
                yield None
        yield from self.keep(busy + roots)

    def _why_busy(self, target: Destination) -> str:
        pruning, place = self._pruning, (self._vhost.name, target.name)
        if target.kind == EXCHANGE:
            reason = pruning.why_busy(pruning.exchange_losses, place)
            return "delayed messages may need it" if reason else self.reasons.get(target, "")
        queue = self._vhost.queues.get(target.name)
        if queue and self._owner_of(queue) and place in pruning.queue_losses:
            return "it is in use"
        return f"it {reason}" if (reason := pruning.why_busy(pruning.queue_losses, place)) else ""

    def keep(self, pending: list[tuple[Destination, str]]) -> Iterator[None]:
        """Keep some objects, each for a reason, and all that they need."""
        traffic = self._traffic
        while pending or traffic.changed:
            for target, reason in pending:
                if target not in self._kept:
                    self._kept.add(target)
                    self.reasons |= {target: reason} if target in self._candidates else {}
                    yield from self._add_needs(target, pending)
                yield None
            pending = []
            for name in list(traffic.changed):
                for need in traffic.needs(name):
                    if need is not None:
                        pending.append(self._use(name, *need))
                    yield None

    def _use(
        self, source: str, binding: Binding | None, reason: str, is_last: bool
    ) -> tuple[Destination, str]:
        """Keep a binding that a route passes, unless the document replaces it. Return its end."""
        if binding is None:
            return Destination(EXCHANGE, source), reason
        if is_last and binding in self._stale.get(source, ()):
            self.reasons[source, binding] = f"{reason} (from '{source}', with key '{binding.key}')"
        return binding.destination, reason

    def _is_optional(self, source: str, binding: Binding) -> bool:
        return binding.destination in self._candidates or binding in self._stale.get(source, ())

    def _add_needs(
        self, target: Destination, needs: list[tuple[Destination, str]]
    ) -> Iterator[None]:
        vhost, name = self._vhost, target.name
        for source, _ in self._inputs_of(target):
            needs.append((Destination(EXCHANGE, source), HAS_BINDINGS))
            yield None
        if target.kind == QUEUE and (queue := vhost.queues.get(name)):
            if owner := self._owner_of(queue):
                needs.append((Destination(EXCHANGE, owner.name), "its partitions are in use"))
            policy = queue.rules.policy
        else:
            exchange = vhost.exchanges.get(name) if target.kind == EXCHANGE else None
            partitions = [] if exchange is None else partitions_of(vhost, exchange)
            needs += [(Destination(QUEUE, each.name), "its exchange stays") for each in partitions]
            policy = vhost.policies.for_exchange(name) if exchange and exchange.alternate else None
        title, routes = f"{NOUNS[target.kind]} '{name}'", self._graph.routes_from(target)
        if target in self._candidates:
            # Its policy stays, so it may keep the routes that it has.
            routes += self._graph.before.routes_from(target)
            if policy and policy.name not in self.reasons:
                yield from self._keep_policy(policy, f"{title} needs it")
        for route in routes:
            reason = f"{route.kind} of {title} may need it"
            if route.kind == RouteKind.DELAYED:
                yield from self._keep_delayed(route, reason, needs)
                continue
            is_queue = target.kind == QUEUE
            patterns = (yield from self._keys.of_queue(name, route)) if is_queue else [ANY_KEY]
            if route.exchange != DEFAULT_EXCHANGE:
                self._traffic.add(route, patterns, reason)
            elif is_queue:
                names = patterns if route.key is None else [route.key]
                needs += [(Destination(QUEUE, each), reason) for each in names]

    def _inputs_of(self, target: Destination) -> list[tuple[str, Binding]]:
        """Return the bindings that lead to an object that survives, with their sources."""
        real = self._vhost.bindings_to(target)
        kept = [(source, x) for source, x in real if x not in self._stale.get(source, ())]
        return kept + self._inputs.get(target, [])

    def _keep_policy(self, policy: Policy, reason: str) -> Iterator[None]:
        """Keep a policy, unless the document has a queue that must do without it."""
        for each in self._declared:
            if each.kind == QUEUE and policy.matches_name(each.name):
                return
            yield None
        self.reasons[policy.name] = reason

    def _keep_delayed(
        self, route: Route, reason: str, needs: list[tuple[Destination, str]]
    ) -> Iterator[None]:
        """Keep all that follows a delayed exchange, if it has messages."""
        pruning = self._pruning
        if pruning.why_busy(pruning.exchange_losses, (self._vhost.name, route.exchange)):
            reach = yield from self._graph.reach(route)
            needs += [(Destination(QUEUE, name), reason) for name in reach.queues]
            for name in reach.exchanges:
                needs.append((Destination(EXCHANGE, name), reason))
                self.reasons |= {(name, each): reason for each in self._stale.get(name, ())}
                yield None
