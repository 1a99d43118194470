"""Finds the links that use a queue or an exchange, without visiting the other links."""

import json
from typing import NamedTuple, final, override

from amqbroker.core.broker import Broker
from amqbroker.core.definitions.parameters import LinkDirectory, Parameter
from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.transfer.link_ends import OWN, LinkObject, has_remote_queue, link_objects


class Link(NamedTuple):
    """The parameter that defines a shovel or an upstream."""

    vhost: str
    component: str
    name: str


type Uses = dict[Destination, tuple[tuple[Link, LinkObject], ...]]


@final
class LinkIndex(LinkDirectory):
    """The objects that links use."""

    def __init__(self) -> None:
        # By the virtual host of the object, which need not be that of the link.
        self.uses: dict[str, Uses] = {}
        # The shovels whose own queue is in another broker.
        self.remote: set[Link] = set()
        self._objects: dict[Link, list[LinkObject]] = {}
        # The virtual hosts whose `uses` no copy shares.
        self._owned: set[str] = set()

    @override
    def put(self, vhost: str, key: tuple[str, str], parameter: Parameter | None) -> None:
        link = Link(vhost, *key)
        old = self._objects.pop(link, [])
        value = {} if parameter is None else json.loads(parameter.text)
        new = link_objects(*link, value)
        (self.remote.add if has_remote_queue(*key, value) else self.remote.discard)(link)
        if new:
            self._objects[link] = new
        for each in old + new:
            if each.vhost not in self._owned:
                self._owned.add(each.vhost)
                self.uses[each.vhost] = dict(self.uses.get(each.vhost, {}))
            uses, end = self.uses[each.vhost], Destination(each.kind, each.name)
            others = [use for use in uses.pop(end, ()) if use[0] != link]
            own = [(link, x) for x in new if x[:3] == each[:3]]
            uses.update({end: (*others, *own)} if others or own else {})

    @override
    def owns_queue(self, vhost: str, name: str) -> bool:
        uses = self.uses.get(vhost, {}).get(Destination(QUEUE, name), ())
        return any(each.role == OWN for _, each in uses)

    def copy(self) -> LinkIndex:
        other = LinkIndex()
        other.uses, other._objects = dict(self.uses), dict(self._objects)
        other.remote = set(self.remote)
        self._owned.clear()
        return other

    def objects(self, link: Link) -> list[LinkObject]:
        return self._objects.get(link, [])

    def own_queues(self, link: Link) -> list[LinkObject]:
        """Return the queues that end with a link."""
        return [each for each in self.objects(link) if each.role == OWN]


def link_index_of(broker: Broker) -> LinkIndex:
    index = broker.links
    assert isinstance(index, LinkIndex), index
    return index
