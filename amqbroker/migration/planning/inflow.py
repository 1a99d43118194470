"""Finds the queues that the source itself can fill after all publishers have left it.

Links, delayed exchanges and dead-lettering keep delivering until the last run. The migration's
shovels restart between two runs, and RabbitMQ does not report the messages that overflow in that
time. Routing keys are ignored: an exchange counts as feeding everything that is bound to it.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from amqbroker.migration.objects.link_values import local_vhosts, running_links, value_of
from amqbroker.migration.objects.policies import PolicyTable
from amqbroker.migration.objects.queues import QueueKey, enables_federation, key_of
from amqbroker.migration.planning.plan import DELAYED_TYPE, Plan

_QUEUE: Final = "queue"
_EXCHANGE: Final = "exchange"
_ALTERNATE: Final = "alternate-exchange"

# The kind and the key of a queue or an exchange.
type _Target = tuple[str, QueueKey]


def overflowing_queues(plan: Plan) -> set[QueueKey]:
    """Return the queues whose length limit would drop such messages while nobody reads them."""
    policies = PolicyTable(plan.definitions.get("policies", []), [])
    edges: defaultdict[_Target, set[_Target]] = defaultdict(set)
    for key in plan.source_queues:
        edges[_exchange(key.vhost, "")].add((_QUEUE, key))
    for route in plan.routes:
        edges[_EXCHANGE, route.exchange].add((route.kind, route.target))
    linked, internal = set(_shovel_targets(plan)), set(_dead_letter_targets(plan))
    declared = {key_of(item): item for item in plan.definitions["exchanges"]}
    for key in {*declared, *(route.exchange for route in plan.routes if route.exchange.name)}:
        item = declared.get(key, {})
        options = {**policies.exchange_definition(key), **(item.get("arguments") or {})}
        if _ALTERNATE in options:
            edges[_EXCHANGE, key].add(_exchange(key.vhost, options[_ALTERNATE]))
        if enables_federation(options):
            linked.add((_EXCHANGE, key))
        if item.get("type") == DELAYED_TYPE:
            internal.add((_EXCHANGE, key))
    linked, internal = _reachable(linked, edges), _reachable(internal, edges)
    return {
        key
        for key, queue in plan.source_queues.items()
        if queue.has_any(*queue.reachable_limits) and not queue.is_stream
        # Only a link sends a rejected message again.
        if (_QUEUE, key) in internal or ((_QUEUE, key) in linked and queue.overflows)
    }


def _exchange(vhost: str, name: object) -> _Target:
    return _EXCHANGE, QueueKey(vhost, str(name))


def _target(vhost: str, exchange: str, routing_key: str | None) -> _Target:
    if exchange or routing_key is None:
        return _exchange(vhost, exchange)
    return _QUEUE, QueueKey(vhost, routing_key)


def _shovel_targets(plan: Plan) -> Iterator[_Target]:
    for link in (*running_links(plan.definitions), *plan.other_links):
        value = value_of(link)
        for vhost in local_vhosts(link, ("dest-uri",)):
            # Without either key, a message keeps its exchange, and can reach any queue.
            yield _target(vhost, value.get("dest-exchange", ""), value.get("dest-queue"))


def _dead_letter_targets(plan: Plan) -> Iterator[_Target]:
    for key, queue in plan.source_queues.items():
        if exchanges := queue.names("dead-letter-exchange"):
            routing_key = next(iter(queue.names("dead-letter-routing-key")), None)
            yield _target(key.vhost, exchanges[0], routing_key)


def _reachable(
    starts: Iterable[_Target], edges: defaultdict[_Target, set[_Target]]
) -> set[_Target]:
    found = set(starts)
    waiting = list(found)
    while waiting:
        new = edges[waiting.pop()] - found
        found |= new
        waiting += new
    return found
