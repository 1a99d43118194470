"""The plan of an import, built up while the document is validated.

All sections share one plan, because later entries refer to objects from earlier ones.
"""

from collections.abc import Callable, Iterator
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.definitions.losses import RetentionWarnings
from amqbroker.management.definitions.reader import EntryReader, Item
from amqbroker.rabbitmq_versions import Version
from amqbroker.text.spelling import did_you_mean

# The reserved name prefix. Clients cannot declare such names, and RabbitMQ does not import them.
RESERVED_NAME_PREFIX: Final = "amq."
NO_QUEUE_TYPE: Final = "undefined"
# Suggestions are slow, and further errors are only counted.
HINTS_MAX: Final = 100

# A function that applies one change of an import and returns the journal position to wait for.
type Step = Callable[[], int]


@final
class ImportPlan:
    """The outcome of validating an import: the planned objects, the steps, errors and notes."""

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        # The virtual host whose entries are imported into another one, if any.
        self.copied_vhost = ""
        # The RabbitMQ that exported the document. Some settings mean something else there.
        self.rabbitmq_version: Version | None = None
        self.is_own_export = False
        self.is_foreign_export = False
        self.predates_priorities = False  # If set, a quorum queue has them only if it says so.
        # Whether new and changed shovels and federation upstreams are stored paused.
        self.pauses_links = False
        self.skips_links = False
        # Whether the broker must match the document afterwards (management/plans/deployment.py).
        # The plan then also has the section and the entry of each step, and the arguments to
        # change in existing queues.
        self.is_deployment = False
        self.entries: list[tuple[str, Item]] = []
        self._last_entry_path = ""
        self.queue_changes: dict[tuple[str, str], Item] = {}
        self.problems: list[str] = []
        self.notes: list[str] = []
        self.losses = RetentionWarnings()
        self.steps: list[tuple[str, Step]] = []
        self.users = dict.fromkeys(broker.users.users, True)
        # The type of each queue in the document, by (virtual host, queue name).
        self.queues: dict[tuple[str, str], str] = {}
        # Skipped exchanges and queues, whose bindings must be skipped too.
        self.skipped_objects: dict[tuple[int, str, str], bool] = {}
        self.vhosts: dict[str, VirtualHost] = {}

    def add_step(self, reader: EntryReader, step: Step) -> None:
        """Add an import step, labelled with the JSON path of the reader's entry."""
        self.steps.append((reader.path, step))
        self.add_entry(reader)

    def add_entry(self, reader: EntryReader, **fields: object) -> None:
        """Keep an entry for a deployment, once. `fields` are its values with their defaults."""
        if self.is_deployment and reader.path != self._last_entry_path:
            self._last_entry_path = reader.path
            self.entries.append((reader.path.partition("[")[0], reader.item | fields))

    def add_defect(self, reader: EntryReader, text: str, before: str = "", after: str = "") -> None:
        """Record a mistake that an import works around, but a deployment refuses."""
        if self.is_deployment:
            reader.add_error("", text)
        else:
            self.add_note(reader, before + text + after)

    def add_unknown(self, reader: EntryReader, text: str, after: str = "") -> None:
        """Record a defect, unless it may be a feature of the broker that exported the document."""
        if self.is_foreign_export:
            self.add_note(reader, text + after)
        else:
            self.add_defect(reader, text, after=after)

    def check_keys(
        self, reader: EntryReader, known: tuple[str, ...], ignored: tuple[str, ...] = ()
    ) -> None:
        """Report unknown keys. A deployment would remove the settings that they stand for."""
        for key in reader.item:
            if key not in known and key not in ignored:
                unused = (name for name in known if name not in reader.item)
                is_hinted = self.is_deployment and len(self.problems) < HINTS_MAX
                hint = did_you_mean(key[:64], unused) if is_hinted else ""
                self.add_defect(reader, f"{key} is unknown{hint}", after="; skipped")

    def add_note(self, reader: EntryReader, text: str) -> None:
        """Record a note about an unsupported or ignored part of an entry."""
        self.notes.append(f"{reader.path}: {text}")

    def vhost_of(self, reader: EntryReader) -> str:
        """Return the name of an entry's virtual host.

        Record an error if that virtual host will not exist after the import.
        """
        name = reader.text("vhost")
        if self.vhost(name) is None and (name or reader.item.get("vhost") == ""):
            reader.add_error("vhost", f"there is no virtual host '{name}': add it to vhosts")
        return name

    def vhost(self, name: str) -> VirtualHost | None:
        """Return the virtual host as it will be after the import, without its queues, or None."""
        existing = self.broker.vhosts.get(name)
        if name not in self.vhosts and existing is not None:
            planned = self.add_vhost(name)
            planned.default_queue_type = existing.default_queue_type
            planned.exchanges.update(existing.exchanges)
            for policy in existing.policies.ranked():
                planned.policies.put(policy)
            for policy in existing.operator_policies.ranked():
                planned.operator_policies.put(policy)
        return self.vhosts.get(name)

    def add_vhost(self, name: str) -> VirtualHost:
        """Add an empty virtual host to the plan."""
        planned = VirtualHost(name, None)
        planned.default_queue_type = self.broker.config.default_queue_type
        self.vhosts[name] = planned
        return planned

    def has_queue(self, vhost: str, name: str) -> bool:
        """Return whether the queue will exist after the import."""
        existing = self.broker.vhosts.get(vhost)
        return (vhost, name) in self.queues or (existing is not None and name in existing.queues)

    def queues_of(self, vhost: str) -> Iterator[tuple[str, str]]:
        """Yield the name and type of each queue in the virtual host after the import."""
        existing = self.broker.vhosts.get(vhost)
        known = {} if existing is None else dict(existing.queues)
        for queue in known.values():
            yield queue.name, queue.type.name
        for (queue_vhost, name), kind in self.queues.items():
            if queue_vhost == vhost and name not in known:
                yield name, kind
