"""The queues and exchanges of this broker that a link's parameter uses."""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from amqbroker.auth import permissions
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.parameters import Parameter
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE
from amqbroker.transfer.federation.upstreams import UPSTREAM, parse_upstream
from amqbroker.transfer.relay.rights import is_administrator, is_same_user
from amqbroker.transfer.relay.spec import InvalidLinkError, LinkId
from amqbroker.transfer.relay.uris import Uri
from amqbroker.transfer.shovels.own_queue import SHOVEL, is_shovel_queue, own_queue_name
from amqbroker.transfer.shovels.settings import ShovelSettings, read_settings

SOURCE: Final = "source"
DESTINATION: Final = "destination"
OWN: Final = "own"
# The number of former bindings that a shovel remembers.
FORMER_BINDINGS_MAX: Final = 100


class LinkObject(NamedTuple):
    """A queue or an exchange that a link uses. It need not exist."""

    vhost: str
    # QUEUE or EXCHANGE.
    kind: int
    name: str
    # SOURCE, DESTINATION, or OWN for the queue of a shovel from an exchange.
    role: str
    # The key with which an exchange is published to or bound. None if it is each message's own.
    key: str | None = None


def link_objects(
    vhost: str, component: str, name: str, value: Mapping[str, object]
) -> list[LinkObject]:
    """Return the objects that a parameter's value determines, or none if it is invalid.

    The destinations of an upstream depend on policies, and are not included.
    """
    try:
        if component == SHOVEL:
            return _shovel_objects(LinkId(SHOVEL, vhost, name), read_settings(name, value))
        if component == UPSTREAM:
            upstream = parse_upstream(vhost, name, value)
            named = {EXCHANGE: upstream.settings.exchange, QUEUE: upstream.settings.queue}
            return [
                LinkObject(each, kind, source, SOURCE)
                for each in _local_vhosts(upstream.uris)
                for kind, source in named.items()
                if source
            ]
    except InvalidLinkError:
        pass
    return []


def has_remote_queue(component: str, name: str, value: object) -> bool:
    """Return whether a parameter's value gives a shovel a queue of its own in another broker."""
    try:
        source = read_settings(name, value).source if component == SHOVEL else None
    except InvalidLinkError:
        return False
    if source is None or source.exchange is None:
        return False
    return any(not uri.is_local for uri in source.spec.uris)


def _shovel_objects(link: LinkId, settings: ShovelSettings) -> list[LinkObject]:
    source, destination = settings.source, settings.destination
    found = []
    for vhost in _local_vhosts(source.spec.uris):
        if source.exchange is None:
            found.append(LinkObject(vhost, QUEUE, source.spec.queue, SOURCE))
        else:
            key = source.routing_key or ""
            found.append(LinkObject(vhost, EXCHANGE, source.exchange, SOURCE, key))
            found.append(LinkObject(vhost, QUEUE, own_queue_name(link), OWN))
    for vhost in _local_vhosts(destination.spec.uris):
        if destination.spec.queue:
            found.append(LinkObject(vhost, QUEUE, destination.spec.queue, DESTINATION))
            if via := settings.migration.via_exchange:
                found.append(LinkObject(vhost, EXCHANGE, via, DESTINATION))
        elif (exchange := destination.exchange) is not None:
            found.append(
                LinkObject(vhost, EXCHANGE, exchange, DESTINATION, destination.routing_key)
            )
    return found


def _local_vhosts(uris: tuple[Uri, ...]) -> list[str]:
    return list(dict.fromkeys(uri.vhost for uri in uris if uri.is_local))


def check_new_author(
    broker: Broker, vhost: VirtualHost, component: str, name: str, new: Parameter
) -> None:
    """Raise 403 if `new` would give its author a shovel's queue with messages that are not theirs.

    A link needs no permission for its OWN queue, so the author must be able to read that queue, or
    everything that it has been bound to.
    """
    old = vhost.parameters.get((component, name))
    if old is None or is_administrator(new.author) or is_same_user(old.author, new.author):
        return
    user, read = broker.authenticators.find_user(new.author), permissions.READ
    for each in link_objects(vhost.name, component, name, json.loads(new.text)):
        home = broker.vhosts.get(each.vhost)
        if user is None or each.role != OWN or home is None or each.name not in home.queues:
            continue
        if not user.has_permission(read, permissions.QUEUE, each.name, home.name):
            bindings = [*old.former_bindings, _binding_of(name, json.loads(old.text))]
            for exchange, key in filter(None, bindings):
                user.check(read, permissions.EXCHANGE, exchange, home.name)
                user.check_topic(read, exchange, key, home.name)


def hand_over_queue(
    broker: Broker, vhost: VirtualHost, component: str, name: str, new: Parameter | None
) -> None:
    """Prepare to replace a parameter by `new`, or to remove it. Call this on the controller.

    This deletes the OWN queues that only the old value lists, and notes the old binding in `new`.
    """
    old = vhost.parameters.get((component, name))
    if old is None or component != SHOVEL:
        return
    before, after = json.loads(old.text), {} if new is None else json.loads(new.text)
    kept = link_objects(vhost.name, component, name, after)
    for each in link_objects(vhost.name, component, name, before):
        if each.role == OWN and each not in kept and (home := broker.vhosts.get(each.vhost)):
            queue = home.queues.get(each.name)
            if queue is not None and is_shovel_queue(queue.arguments):
                broker.delete_queue(home, queue)
    if new is not None:
        # A binding in use is never a former one, so the list has no duplicates.
        bindings = [*old.former_bindings, _binding_of(name, before)]
        current = _binding_of(name, after)
        former = [each for each in bindings if each is not None and each != current]
        new.former_bindings = tuple(former[-FORMER_BINDINGS_MAX:])


def _binding_of(name: str, value: object) -> tuple[str, str] | None:
    try:
        source = read_settings(name, value).source
    except InvalidLinkError:
        return None
    # Nothing can be bound to the default exchange.
    return (source.exchange, source.routing_key or "") if source.exchange else None
