"""Imports exchanges, queues and bindings. Existing ones are left unchanged.

Source: RabbitMQ's `rabbit_definitions`, `add_exchange`, `add_queue` and `add_binding`.
"""

from functools import partial
from typing import Final, final

from amqbroker.auth.users import NO_LIMIT
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.settings_changes import change_settings
from amqbroker.core.names import exchange_resource, queue_resource
from amqbroker.core.older_nodes import check_arguments, check_exchange_type
from amqbroker.core.topology import delay_queues
from amqbroker.core.topology.checks import add_queue_type
from amqbroker.core.topology.partitions import (
    PARTITION_OF_ARGUMENT,
    make_partitions,
    partition_names,
)
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import AmqpError
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination, Exchange, Table
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE, EXCHANGE_TYPES, make_exchange
from amqbroker.management.definitions.export import (
    EARLIER_ARGUMENTS_FIELD,
    PREDECLARED_NAMES,
    PRIORITIES_FIELD,
)
from amqbroker.management.definitions.losses import (
    RETENTION_OPTIONS,
    deduplication_warning,
    retention_differences,
)
from amqbroker.management.definitions.plan import NO_QUEUE_TYPE, RESERVED_NAME_PREFIX, ImportPlan
from amqbroker.management.definitions.reader import EntryReader
from amqbroker.management.listed_bindings import ListedBindings
from amqbroker.management.values import table_to_json
from amqbroker.queue_options import ARGUMENTS, CLASSIC, UNTIL_FINISHED_MODE
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.arguments import (
    MISSPELLING_SIMILARITY,
    argument_error,
    check_queue_arguments,
    describe_invalid,
    drop_max_priority,
    queue_type,
    same_value,
    without_unobtainable,
)
from amqbroker.queues.rules.policies import (
    ALTERNATE_EXCHANGE,
    effective_definition,
    effective_value,
)
from amqbroker.queues.rules.settings import Settings
from amqbroker.queues.types import is_registered, type_of
from amqbroker.text.spelling import did_you_mean

SKIPPED_WITH_BINDINGS: Final = "skipped with its bindings"


@final
class TopologyChecker:
    """Validates and plans the import of exchanges, queues and bindings."""

    def __init__(self, plan: ImportPlan) -> None:
        self._plan = plan
        self._broker = plan.broker
        self._partitioned_exchanges: list[tuple[str, Exchange]] = []
        # The number of new queues per virtual host.
        self._new_queue_counts: dict[str, int] = {}
        self._listed_bindings: dict[tuple[str, str, Destination], ListedBindings] = {}

    def check_exchange(self, reader: EntryReader) -> None:
        """Validate an exchange and plan its import."""
        plan = self._plan
        if reader.item.get("type") == "x-delayed-exchange":  # LavinMQ exports this name.
            reader.item["type"] = "x-delayed-message"
        vhost, name, kind = (
            plan.vhost_of(reader),
            self._exchange_name(reader, "name"),
            reader.text("type"),
        )
        durable, auto_delete = reader.flag("durable", True), reader.flag("auto_delete", False)
        internal, arguments = reader.flag("internal", False), reader.field_table("arguments")
        resource = exchange_resource(name, vhost)
        if name in PREDECLARED_NAMES or self._skip_if_reserved(reader, EXCHANGE, vhost, name):
            return
        if kind not in EXCHANGE_TYPES:
            plan.skipped_objects[(EXCHANGE, vhost, name)] = True
            text = f"{resource} has the unsupported type '{kind}'"
            plan.add_defect(reader, text, after=f"; {SKIPPED_WITH_BINDINGS}")
            return
        if not isinstance(arguments.get("alternate-exchange", ""), str):
            reader.add_error("arguments.alternate-exchange", "must be a string")
        self._check_spelling(reader, vhost, name, arguments)
        try:
            exchange = make_exchange(name, kind, durable, auto_delete, internal, arguments)
            check_exchange_type(self._broker.cluster, exchange)
            check_queue_arguments(resource, exchange.partition_arguments)
            check_arguments(self._broker.cluster, resource, exchange.partition_arguments)
        except AmqpError as error:
            reader.add_error("arguments", error.plain_explanation)
            return
        planned = plan.vhost(vhost)
        if planned is None:
            return
        existing = planned.exchanges.setdefault(name, exchange)
        flags = {"durable": durable, "auto_delete": auto_delete, "internal": internal}
        plan.add_entry(reader, **flags, arguments=arguments)
        if existing is exchange:
            plan.add_step(reader, partial(_add_exchange, self._broker, vhost, exchange))
            if exchange.partitions:
                self._partitioned_exchanges.append((vhost, exchange))
        elif _properties(existing) != _properties(exchange):
            self._note_conflict(reader, resource, _properties(existing), _properties(exchange))
            for difference in retention_differences(_properties(existing), _properties(exchange)):
                plan.losses.add(resource, difference)

    def _exchange_name(self, reader: EntryReader, key: str) -> str:
        """Read an exchange's name. In an import, no name means the default exchange."""
        if self._plan.is_deployment and reader.item.get(key) is None:
            reader.add_error(key, "is missing")
        return reader.object_name(key, "")

    def _check_spelling(self, reader: EntryReader, vhost: str, name: str, arguments: Table) -> None:
        """Report the arguments of a new exchange that only resemble `alternate-exchange`."""
        plan, found = self._plan, self._broker.vhosts.get(vhost)
        for key in arguments if found is None or name not in found.exchanges else ():
            hint = did_you_mean(_bare(key), [ALTERNATE_EXCHANGE], MISSPELLING_SIMILARITY)
            if hint and key != ALTERNATE_EXCHANGE:
                text = f"argument {key} of {exchange_resource(name, vhost)} has no effect{hint}"
                (plan.add_note if plan.is_own_export else plan.add_unknown)(reader, text)

    def _note_conflict(self, reader: EntryReader, resource: str, old: Table, new: Table) -> None:
        if not self._plan.is_deployment:
            text = f"{resource} already exists with different settings; left unchanged"
            self._plan.add_note(reader, text)
        elif keys := [key for key in old | new if old.get(key) != new.get(key)]:
            text = f"{', '.join(keys)} of {resource} cannot be changed: declare it under a new name"
            reader.add_error("", text)

    def _skip_if_reserved(self, reader: EntryReader, kind: int, vhost: str, name: str) -> bool:
        """Return whether the name is reserved for the broker; if so, mark the entry as skipped."""
        if not name.startswith(RESERVED_NAME_PREFIX):
            return False
        self._plan.skipped_objects[(kind, vhost, name)] = True
        self._plan.add_note(
            reader, f"names that begin with {RESERVED_NAME_PREFIX} are reserved; skipped"
        )
        return True

    def check_queue(self, reader: EntryReader) -> None:
        """Validate a queue and plan its import."""
        plan = self._plan
        vhost, name = plan.vhost_of(reader), reader.object_name("name")
        durable, auto_delete = reader.flag("durable", True), reader.flag("auto_delete", False)
        arguments = reader.field_table("arguments")
        planned = plan.vhost(vhost)
        found = self._broker.vhosts.get(vhost)
        existing = None if found is None else found.queues.get(name)
        if not self._read_type(reader, arguments):
            if plan.is_deployment and existing is not None:
                if existing.type.name != CLASSIC:
                    arguments["x-queue-type"] = existing.type.name
            elif planned is not None:
                add_queue_type(planned, arguments, durable, False, auto_delete)
        drop_max_priority(arguments)
        resource = queue_resource(name, vhost)
        if self._skip_if_reserved(reader, QUEUE, vhost, name):
            return
        kind = queue_type(arguments)
        if not is_registered(kind):
            plan.skipped_objects[(QUEUE, vhost, name)] = True
            text = f"{resource} has the unsupported type '{kind}'"
            plan.add_defect(reader, text, after=f"; {SKIPPED_WITH_BINDINGS}")
            plan.losses.add(resource, f"skipped because its type '{kind}' is unsupported")
            return
        stored = {} if existing is None else existing.arguments
        self._check_arguments(reader, resource, durable, auto_delete, arguments, stored)
        earlier = self._earlier_arguments(reader)
        uses_plugin = plan.rabbitmq_version and arguments.get("x-message-deduplication") is True
        if uses_plugin and not _holds_ids_until_finished(planned, name, arguments):
            plan.losses.add(resource, deduplication_warning(arguments))
        plan.queues[(vhost, name)] = kind
        flags: Table = {"durable": durable, "auto_delete": auto_delete}
        plan.add_entry(reader, **flags, type=kind, arguments=arguments)
        if existing is None:
            self._new_queue_counts[vhost] = self._new_queue_counts.get(vhost, 0) + 1
            default = reader.flag(PRIORITIES_FIELD, not plan.predates_priorities)
            settings = Settings(arguments, history=tuple(earlier), default_priorities=default)
            step = partial(_add_queue, self._broker, vhost, name, durable, auto_delete, settings)
            plan.add_step(reader, step)
        elif plan.is_deployment:
            old_flags: Table = {"durable": existing.durable, "auto_delete": existing.auto_delete}
            old_flags |= {"exclusive": True} if existing.owner else {}
            self._note_conflict(reader, resource, old_flags, flags)
            wanted = without_unobtainable(arguments, existing.arguments)
            for key in arguments.keys() - wanted.keys():
                text = f"argument {key} of {resource} has no effect: only a new queue can have it"
                plan.add_note(reader, text)
            if changes := _argument_changes(existing, wanted):
                plan.queue_changes[vhost, name] = changes
        elif (existing.durable, existing.auto_delete) != (durable, auto_delete) or not same_value(
            table_to_json(existing.arguments), arguments
        ):
            self._note_conflict(reader, resource, {}, {})
            old = {**existing.arguments, "type": existing.type.name, "durable": existing.durable}
            for difference in retention_differences(
                old, {**arguments, "type": kind, "durable": durable}
            ):
                plan.losses.add(resource, difference)

    def _read_type(self, reader: EntryReader, arguments: Table) -> bool:
        """Put the queue's type into its arguments. Return whether the entry states a type."""
        # RabbitMQ exports this name for the queues of a virtual host without a default type.
        if arguments.get("x-queue-type") == NO_QUEUE_TYPE:
            del arguments["x-queue-type"]
            reader.item["type"] = reader.item.get("type", CLASSIC)
        if reader.item.get("type") == NO_QUEUE_TYPE:
            reader.item["type"] = CLASSIC
        stated = reader.item.get("type")
        if stated not in (None, CLASSIC, arguments.get("x-queue-type", stated)):
            self._plan.add_unknown(
                reader, "type differs from the argument x-queue-type", ", which is used"
            )
        is_stated_once = "type" in reader.item and "x-queue-type" not in arguments
        if is_stated_once and (kind := reader.text("type")) != CLASSIC:
            arguments["x-queue-type"] = kind
        return "type" in reader.item or "x-queue-type" in arguments

    def _earlier_arguments(self, reader: EntryReader) -> list[Table]:
        """Read the argument tables that the queue had before `change_queue` was used.

        Applications may still declare the queue with any of these tables.
        """
        earlier = reader.field_tables(EARLIER_ARGUMENTS_FIELD)
        for index, arguments in enumerate(earlier):
            kind = arguments.get("x-queue-type", CLASSIC)
            if not is_registered(kind):
                reader.add_error(
                    f"{EARLIER_ARGUMENTS_FIELD}[{index}]", describe_invalid("x-queue-type", kind)
                )
        return earlier

    def _check_arguments(
        self,
        reader: EntryReader,
        resource: str,
        durable: bool,
        auto_delete: bool,
        arguments: Table,
        stored: Table,
    ) -> None:
        kind = type_of(arguments)
        accepted = kind.arguments
        for key in arguments:
            invalid = argument_error(key, arguments)
            if invalid is not None:
                reader.add_error("arguments", invalid[1])
            elif key in ARGUMENTS and key not in accepted:
                reader.add_error(f"arguments.{key}", f"not valid for queues of type {kind.name}")
            elif key not in (PARTITION_OF_ARGUMENT, *ARGUMENTS) and (
                key.startswith("x-") or f"x-{_bare(key)}" in ARGUMENTS
            ):
                hint = did_you_mean(f"x-{_bare(key)}", ARGUMENTS, MISSPELLING_SIMILARITY)
                text = f"argument {key} of {resource} is stored but has no effect{hint}"
                # A deployment would remove the argument that was meant.
                is_misspelt = hint and not self._plan.is_own_export and key not in stored
                (self._plan.add_unknown if is_misspelt else self._plan.add_note)(reader, text)
                if key.removeprefix("x-") in RETENTION_OPTIONS:
                    self._plan.losses.add(resource, f"{key} has no effect")
        try:
            kind.check_arguments(resource, arguments)
            check_arguments(self._broker.cluster, resource, arguments)
        except AmqpError as error:
            reader.add_error("arguments", error.plain_explanation)
        if not isinstance(arguments.get("x-dead-letter-exchange", ""), str):
            reader.add_error("arguments.x-dead-letter-exchange", "must be a string")
        if kind.invalid_property(durable, False, auto_delete):
            reader.add_error("", f"a {kind.name} queue must be durable and not auto_delete")

    def check_binding(self, reader: EntryReader) -> None:
        """Validate a binding and plan its import."""
        plan = self._plan
        vhost, source = plan.vhost_of(reader), self._exchange_name(reader, "source")
        name, key = reader.object_name("destination"), reader.amqp_name("routing_key", "")
        kind = {"queue": QUEUE, "exchange": EXCHANGE}.get(reader.text("destination_type"))
        arguments = reader.field_table("arguments")
        planned = plan.vhost(vhost)
        if kind is None:
            reader.add_error("destination_type", "must be queue or exchange")
            return
        if source == DEFAULT_EXCHANGE or planned is None:
            return
        exchange = planned.exchanges.get(source)
        exists = plan.has_queue(vhost, name) if kind == QUEUE else name in planned.exchanges
        resource = queue_resource(name, vhost) if kind == QUEUE else exchange_resource(name, vhost)
        if exchange is None and exists and kind == QUEUE:
            # RabbitMQ exports the bindings of internal exchanges, but not the exchanges themselves.
            plan.losses.add(resource, f"its source exchange '{source}' does not exist")
        if (EXCHANGE, vhost, source) in plan.skipped_objects or (
            kind,
            vhost,
            name,
        ) in plan.skipped_objects:
            return
        if exchange is None or not exists:
            missing = exchange_resource(source, vhost) if exchange is None else resource
            plan.add_defect(reader, f"there is no {missing}", after="; skipped")
            return
        try:
            exchange.check_binding(key, arguments)
        except AmqpError as error:
            reader.add_error("arguments", error.plain_explanation)
        destination = Destination(kind, name)
        plan.add_entry(reader, routing_key=key, arguments=arguments)
        if arguments:
            listed = ListedBindings(exchange, destination)
            listed = self._listed_bindings.setdefault((vhost, source, destination), listed)
            arguments = listed.arguments_for(key, arguments)
        binding = Binding(destination, key, arguments)
        plan.add_step(reader, partial(_bind, self._broker, vhost, source, binding))

    def add_partitions(self) -> None:
        """Plan to create the partition queues of new exchanges that the document does not list."""
        for index, (vhost, exchange) in enumerate(self._partitioned_exchanges):
            names = partition_names(exchange)
            missing = [name for name in names if not self._plan.has_queue(vhost, name)]
            if missing:
                self._new_queue_counts[vhost] = self._new_queue_counts.get(vhost, 0) + len(missing)
                step = partial(_make_partitions, self._broker, vhost, exchange.name)
                self._plan.steps.append((f"partitions[{index}]", step))

    def check_queue_limits(self, limited: dict[str, bool]) -> None:
        """Record an error for each virtual host in which the new queues would exceed `max-queues`.

        Virtual hosts in `limited` are not checked, because the document replaces their limits.
        """
        for name, count in self._new_queue_counts.items():
            vhost = self._broker.vhosts.get(name)
            if vhost is None or name in limited or vhost.max_queues == NO_LIMIT:
                continue
            if len(vhost.queues) + count > vhost.max_queues:
                self._plan.problems.append(
                    f"queues: adding {count} to virtual host '{name}', which has "
                    f"{len(vhost.queues)}, would exceed its limit of {vhost.max_queues}"
                )


def _bare(key: str) -> str:
    """Return an argument's name without its prefix, and with hyphens."""
    return key.lower().replace("_", "-").removeprefix("x-")


def _properties(exchange: Exchange) -> dict[str, object]:
    """Return the properties of an exchange, without its name and bindings."""
    return {
        **table_to_json(exchange.arguments),
        "type": exchange.type_name,
        "durable": exchange.durable,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
    }


def _argument_changes(queue: Queue, wanted: Table) -> Table:
    """Return the argument of `change_queue` that gives a queue these arguments."""
    # A classic queue need not state its type.
    old = {"x-queue-type": CLASSIC} | table_to_json(queue.arguments)
    new = {"x-queue-type": CLASSIC} | wanted
    return {key: wanted.get(key) for key in old | new if not same_value(old.get(key), new.get(key))}


def _add_exchange(broker: Broker, vhost: str, exchange: Exchange) -> int:
    found = broker.vhosts[vhost]
    if exchange.name in found.exchanges:
        return 0
    return max(
        found.add_exchange(exchange),
        delay_queues.create_shared_delay_queues(broker, found, exchange),
    )


def _make_partitions(broker: Broker, vhost: str, name: str) -> int:
    found = broker.vhosts[vhost]
    return make_partitions(broker, found, found.exchange(name))


def _holds_ids_until_finished(vhost: VirtualHost | None, name: str, arguments: Table) -> bool:
    """Return whether a queue will deduplicate as RabbitMQ's plugin does, after the import."""
    kind = type_of(arguments)
    definition: Table = {}
    if vhost is not None:
        definition = effective_definition(
            vhost.policies.for_queue(name, kind), vhost.operator_policies.for_queue(name, kind)
        )
    return effective_value("deduplication-mode", arguments, definition, kind) == UNTIL_FINISHED_MODE


def _add_queue(
    broker: Broker, vhost: str, name: str, durable: bool, auto_delete: bool, settings: Settings
) -> int:
    found = broker.vhosts[vhost]
    if name in found.queues:
        return 0
    flags, default = (durable, auto_delete, 0), settings.default_priorities
    queue, position = broker.create_queue(found, name, *flags, settings.arguments, "", default)
    if settings.history:
        changed = queue.settings()._replace(history=settings.history)
        position = max(position, change_settings(broker, queue, changed))
    return position


def _bind(broker: Broker, vhost: str, source: str, binding: Binding) -> int:
    found = broker.vhosts[vhost]
    if binding.destination.kind == QUEUE:
        found.queue(binding.destination.name)
    else:
        found.exchange(binding.destination.name)
    return found.bind(found.exchange(source), binding)
