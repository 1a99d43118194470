"""The plan of an import: all objects that it will make, so far as its document was checked.

The checks of all sections share it: what comes later in a document names what came before.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.definitions.losses import Losses
from amqbroker.management.definitions.reader import Reader

# Names that clients may not give, and that RabbitMQ imports neither.
RESERVED: Final = "amq."

# A change that the import makes; the journal position to wait for.
Step = Callable[[], int]


@final
class Plan:
    """The objects that there will be, the steps to make them, and the problems and notes."""

    def __init__(self, broker: Broker, default_vhost: str) -> None:
        """The default virtual host is that of everything which names none."""
        self.broker = broker
        self.default_vhost = default_vhost
        # Whether RabbitMQ wrote the document: some settings mean something else there.
        self.is_from_rabbitmq = False
        self.problems: list[str] = []
        self.notes: list[str] = []
        self.losses = Losses()
        self.steps: list[tuple[str, Step]] = []
        self.users = dict.fromkeys(broker.users.users, True)
        # The types of the document's queues, by virtual host and name.
        self.queues: dict[tuple[str, str], str] = {}
        # Exchanges and queues that were left out, so that their bindings are left out too.
        self.left_out: dict[tuple[int, str, str], bool] = {}
        self._vhosts: dict[str, VirtualHost] = {}

    def will(self, reader: Reader, step: Step) -> None:
        """Add a step."""
        self.steps.append((reader.path, step))

    def note(self, reader: Reader, text: str) -> None:
        """Name something that is not honoured."""
        self.notes.append(f"{reader.path}: {text}")

    def vhost_of(self, reader: Reader) -> str:
        """The name of the virtual host that an entry is in."""
        name = reader.text("vhost", self.default_vhost or None)
        if self.vhost(name) is None and (name or reader.item.get("vhost") == ""):
            reader.wrong("vhost", f"there is no virtual host '{name}': it must be among vhosts")
        return name

    def vhost(self, name: str) -> VirtualHost | None:
        """A virtual host as it will be, with exchanges and policies, but without queues."""
        there = self.broker.vhosts.get(name)
        if name not in self._vhosts and there is not None:
            planned = self.add_vhost(name)
            planned.default_queue_type = there.default_queue_type
            planned.exchanges.update(there.exchanges)
            for policy in there.policies.ranked():
                planned.policies.put(policy)
            for policy in there.operator_policies.ranked():
                planned.operator_policies.put(policy)
        return self._vhosts.get(name)

    def add_vhost(self, name: str) -> VirtualHost:
        """One that there is not yet."""
        planned = VirtualHost(name, None)
        self._vhosts[name] = planned
        return planned

    def has_queue(self, vhost: str, name: str) -> bool:
        """Whether there will be such a queue."""
        there = self.broker.vhosts.get(vhost)
        return (vhost, name) in self.queues or (there is not None and name in there.queues)

    def queues_of(self, vhost: str) -> Iterator[tuple[str, str]]:
        """The names and types of all queues that there will be in a virtual host."""
        there = self.broker.vhosts.get(vhost)
        known = {} if there is None else dict(there.queues)
        for queue in known.values():
            yield queue.name, queue.type.name
        for (place, name), kind in self.queues.items():
            if place == vhost and name not in known:
                yield name, kind
