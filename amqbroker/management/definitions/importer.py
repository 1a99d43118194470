"""Imports a definitions document exported by RabbitMQ or by this broker.

The whole document is validated before anything is changed, and each error is reported with its JSON
path (`queues[3].arguments.x-max-length`). Unsupported features are not errors: they are skipped or
stored without effect, and reported as notes.

Both phases are iterators, so that the caller can spread them over several turns:

    importer = DefinitionsImport(broker, document)
    for _ in importer.check(): ...
    if not importer.problems:
        for position in importer.apply(): ...

Source: RabbitMQ's `rabbit_definitions:apply_defs`.
"""

from collections.abc import Callable, Iterator
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.errors import AmqpError
from amqbroker.management.definitions.access import AccessChecker
from amqbroker.management.definitions.export import PRODUCT, SECTIONS
from amqbroker.management.definitions.fields import (
    ANCHORS_PREFIX,
    FOREIGN_FIELDS,
    FOREIGN_KEYS,
    IDENTITY_KEYS,
    IGNORED_FIELDS,
    OTHER_KEYS,
)
from amqbroker.management.definitions.plan import HINTS_MAX, ImportPlan
from amqbroker.management.definitions.reader import EntryReader, Item
from amqbroker.management.definitions.scope import VhostScope
from amqbroker.management.definitions.topology import TopologyChecker
from amqbroker.management.errors import ManagementError
from amqbroker.rabbitmq_versions import HAS_QUORUM_PRIORITIES, NEWEST_VERSION, parse_version
from amqbroker.text.spelling import did_you_mean

# Sections whose entries never overwrite an existing object or an earlier entry for that object.
FIRST_WINS_SECTIONS: Final = ("exchanges", "queues", "bindings")


@final
class DefinitionsImport:
    """The validation and import of one definitions document.

    `problems` lists errors with their JSON paths. `notes` lists unsupported features. `losses`
    lists the queues that will retain or reject messages differently because a feature is
    unsupported.
    """

    def __init__(
        self,
        broker: Broker,
        document: object,
        vhost: str = "",
        pause_links: bool = False,
        skip_links: bool = False,
        at_start: bool = False,
    ) -> None:
        """`vhost` confines the import to that virtual host (scope.py). With `pause_links`,
        the links of new and changed parameters do not start. `skip_links` leaves them out.
        `at_start` means that the document is `definitions.file`.
        """
        plan = self.plan = ImportPlan(broker)
        self._scope = VhostScope(plan, vhost) if vhost else None
        plan.pauses_links = pause_links
        plan.skips_links = skip_links
        self.problems = plan.problems
        self.notes = plan.notes
        self.losses: list[str] = []
        self.counts: dict[str, int] = {}
        self.failures: list[str] = []
        self._document = document
        # The path and content of each entry seen so far, by section and identifying keys.
        self._seen_entries: dict[tuple[str, ...], tuple[str, Item]] = {}
        self._access = access = AccessChecker(plan, at_start)
        self._topology = topology = TopologyChecker(plan)
        self._checks: dict[str, Callable[[EntryReader], None]] = {
            "vhosts": access.check_vhost,
            "users": access.check_user,
            "permissions": access.check_permissions,
            "topic_permissions": access.check_topic_permissions,
            "parameters": access.check_parameter,
            "global_parameters": access.check_global_parameter,
            "policies": access.check_policy,
            "exchanges": topology.check_exchange,
            "queues": topology.check_queue,
            "bindings": topology.check_binding,
        }

    def check(self) -> Iterator[None]:
        """Validate every entry, filling in `problems`, `notes` and `losses`."""
        document = self._document
        if not isinstance(document, dict):
            self.problems.append("definitions must be a JSON object with lists such as queues")
            return
        version = str(document.get("rabbit_version", document.get("rabbitmq_version", "")))
        is_own = self.plan.is_own_export = document.get("product_name") == PRODUCT
        found = parse_version(version) or NEWEST_VERSION
        self.plan.rabbitmq_version = found if version and not is_own else None
        self.plan.predates_priorities = is_own or not HAS_QUORUM_PRIORITIES.has(found)
        self.plan.is_foreign_export = not is_own and (
            bool(version) or "lavinmq_version" in document
        )
        self._check_sections(document)
        scope = self._scope
        if scope is not None:
            yield from scope.survey(document)
        for section in SECTIONS:
            entries = document.get(section, [])
            if not isinstance(entries, list):
                self.problems.append(f"{section}: must be a list")
                continue
            for index, entry in enumerate(entries):
                reader = EntryReader(entry, f"{section}[{index}]", self.problems)
                if reader.is_table and (scope is None or scope.admits(section, reader)):
                    self._note_unknown_keys(section, reader)
                    if not self._should_skip_duplicate(section, reader):
                        self._checks[section](reader)
                yield None
            self._access.add_policy_steps()
        if scope is not None:
            scope.report()
        self._topology.add_partitions()
        self._topology.check_queue_limits(self._access.vhosts_with_limits)
        yield from self._access.check_narrowed_policies()
        yield from self._access.find_losses()
        self.losses = self.plan.losses.lines()

    def vhosts(self) -> list[str]:
        """Return the virtual hosts that the checked document declares or changes."""
        return list(self.plan.vhosts)

    def _check_sections(self, document: Item) -> None:
        """Report unknown sections. A deployment would prune the objects that they describe."""
        plan = self.plan
        known = (*SECTIONS, *IGNORED_FIELDS, *(FOREIGN_FIELDS if plan.is_foreign_export else ()))
        for name, value in document.items():
            is_lavinmqs = plan.is_foreign_export and name == "mqtt_permissions"
            if name in known or name.startswith(ANCHORS_PREFIX) or (is_lavinmqs and not value):
                continue
            if plan.is_deployment and not is_lavinmqs:
                hint = did_you_mean(name[:64], SECTIONS) if len(self.problems) < HINTS_MAX else ""
                self.problems.append(f"{name}: unknown section{hint}")
            else:
                self.notes.append(f"{name}: unknown section; skipped")
        if plan.is_deployment and document.keys().isdisjoint(SECTIONS):
            self.problems.append(f"there are no definitions: expected any of {', '.join(SECTIONS)}")

    def _note_unknown_keys(self, section: str, reader: EntryReader) -> None:
        known = IDENTITY_KEYS[section] + OTHER_KEYS[section]
        self.plan.check_keys(reader, known, FOREIGN_KEYS.get(section, ()))

    def _should_skip_duplicate(self, section: str, reader: EntryReader) -> bool:
        """Return whether to skip this entry because an earlier duplicate takes precedence."""
        values = [reader.item.get(key, "") for key in IDENTITY_KEYS[section]]
        path, first = self._seen_entries.setdefault(
            (section, *map(repr, values)), (reader.path, reader.item)
        )
        if path == reader.path:
            return False
        first_wins = section in FIRST_WINS_SECTIONS
        if first != reader.item:
            which = "the first" if first_wins else "the last"
            self.plan.add_defect(reader, f"conflicts with {path}", after=f"; {which} is used")
        return first_wins

    def apply(self) -> Iterator[int]:
        """Apply the planned changes, yielding the journal position of each.

        A change can still fail if the broker's state has changed since validation. Its error is
        then added to `failures`.
        """
        assert not self.problems, self.problems
        for path, step in self.plan.steps:
            position = 0
            try:
                position = step()
            except ManagementError as error:
                self.failures.append(f"{path}: {error.plain_text}")
            except AmqpError as error:
                self.failures.append(f"{path}: {error.plain_explanation}")
            else:
                section = path.partition("[")[0]
                self.counts[section] = self.counts.get(section, 0) + 1
            yield position

    def release(self) -> Iterator[None]:
        """Free the plan piece by piece, and empty the document's sections.

        Freeing the millions of objects of a large import at once would be slow.
        """
        document = self._document if isinstance(self._document, dict) else {}
        for entries in (self.plan.steps, self.plan.entries, *map(document.get, SECTIONS)):
            while isinstance(entries, list) and entries:
                entries.pop()
                yield None
        for table in (self._seen_entries, self.plan.queues):
            while table:
                table.popitem()
                yield None
