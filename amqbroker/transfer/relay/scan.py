"""Derives the links from the definitions, incrementally over several turns."""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.transfer.relay.spec import LinkProvider, LinkSpec


@final
class DefinitionScan:
    """One pass over the definitions of the virtual hosts that have parameters."""

    def __init__(
        self, broker: Broker, providers: Sequence[LinkProvider], only_vhost: str = ""
    ) -> None:
        self._broker = broker
        self._definitions_version = broker.link_definitions_version
        found = map(broker.vhosts.get, [only_vhost] if only_vhost else broker.vhosts)
        self.vhosts = [vhost for vhost in found if vhost is not None and vhost.parameters]
        # The routing version of each virtual host when the scan began.
        self.versions = {vhost.name: vhost.routing_version for vhost in self.vhosts}
        self._found: list[LinkSpec] = []
        self._items = _items_of(broker, providers, self.vhosts)

    def is_outdated(self) -> bool:
        """Return whether a parameter or a policy has changed since the scan began."""
        return self._definitions_version != self._broker.link_definitions_version

    def advance(self, count_max: int | None = None) -> bool:
        """Derive up to `count_max` more links, or all. Return whether the scan is complete."""
        items = list(islice(self._items, count_max))
        self._found += [spec for spec in items if spec is not None]
        return count_max is None or len(items) < count_max

    def specs(self) -> list[LinkSpec]:
        """Return the links found so far, sorted by id."""
        return sorted(self._found, key=lambda spec: spec.id)


def _items_of(
    broker: Broker, providers: Sequence[LinkProvider], vhosts: list[VirtualHost]
) -> Iterator[LinkSpec | None]:
    for vhost in vhosts:
        for provider in providers:
            yield from provider.links(broker, vhost)
