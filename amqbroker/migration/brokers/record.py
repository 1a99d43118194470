"""The facts that one run of the command leaves for the next, in global parameters."""

from collections.abc import Mapping, Set
from copy import deepcopy
from typing import Any, Final, final

from amqbroker.console.client import request
from amqbroker.migration.brokers import local
from amqbroker.migration.brokers.exclusion import file_lock
from amqbroker.migration.objects.queues import Item, QueueKey
from amqbroker.rabbitmq_versions import MIGRATED_PARAMETER

# For each stream of RabbitMQ, the first offset that has not been copied. Reading a stream does not
# change it, so RabbitMQ has no record of the position.
OFFSETS: Final = "migrated_streams"
# The parameter that holds all other tables.
RECORD_PARAMETER: Final = "migration_record"
# The digests of the imported entries (objects/imported.py). They are many, and change rarely.
IMPORTED: Final = MIGRATED_PARAMETER
PARAMETERS: Final = (OFFSETS, RECORD_PARAMETER, IMPORTED)

ROLLBACK_OFFSETS: Final = "rollback_offsets"
# The checksum of the last message that was copied from a stream, by the table of its offset.
CHECKSUMS: Final = {OFFSETS: "checksums", ROLLBACK_OFFSETS: "rollback_checksums"}
# The random part of the marks on the copied messages of a stream.
MARKS: Final = "marks"
# The numbers of lost messages by cause, until the operator accepts them.
LOSSES: Final = "losses"
# The number of messages that an exchange has dropped while it lacked a route of the source.
ROUTE_LOSSES: Final = "route_losses"
# The ledger up to which a queue's drops have been judged, while it has a shovel.
LEDGERS: Final = "ledgers"
# The start of the ledger and the length of each queue to which the last run has moved messages.
HOLDINGS: Final = "holdings"
# The number of times that a shovel may have returned the same messages to a queue.
INTERRUPTIONS: Final = "interruptions"
# The name of each queue's standing shovel, while consumers depend on it.
STANDING: Final = "standing"
# The links that `--move-links` has begun to move, by `COMPONENT NAME`.
MOVING_LINKS: Final = "moving_links"
# The value of an upstream's parameter, while a bridge replaces it.
BRIDGED: Final = "bridged"
# The bridges whose queues may hold the only copies of some messages.
NEEDED_BRIDGES: Final = "needed_bridges"


@final
class Record:
    """Tables with one value for each virtual host and name. Its methods raise `BrokerError`."""

    def __init__(self) -> None:
        self._tables: Item = {}
        # The entries that `save` has to store, by table and key.
        self._changes: dict[tuple[str, QueueKey], object] = {}

    def load(self) -> None:
        """Read the tables. Call this once no other run can change the entries of this one."""
        self._tables = _load()

    def get(self, table: str, key: QueueKey, default: Any = None) -> Any:
        """Return a value."""
        return self._tables.get(table, {}).get(key.vhost, {}).get(key.name, default)

    def items(self, table: str, vhost: str) -> list[tuple[QueueKey, Any]]:
        """Return the entries of one virtual host, or of all if `vhost` is empty."""
        return [
            (QueueKey(each, name), value)
            for each, values in self._tables.get(table, {}).items()
            for name, value in values.items()
            if vhost in ("", each)
        ]

    def put(self, table: str, key: QueueKey, value: object) -> None:
        """Set a value, or remove it if it is empty or 0. `save` stores the change."""
        if (value or None) != self.get(table, key):
            self._changes[table, key] = value
            _put(self._tables, table, key, value)

    def marks(self, stream: QueueKey) -> list[str]:
        """Return the marks on the messages of a stream that a cutover and a rollback copy."""
        return [f"{way} {self.get(MARKS, stream)}" for way in ("in", "out")]

    def save(self) -> None:
        """Store the changed entries, and keep those of a run for another virtual host."""
        if not self._changes:
            return
        with file_lock("record"):
            tables = _load()
            stored = _parameters(deepcopy(tables))
            for (table, key), entry in self._changes.items():
                _put(tables, table, key, entry)
            for name, value in _parameters(tables).items():
                if value and value != stored[name]:
                    request("set_global_parameter", name=name, value=value)
                elif value != stored[name]:
                    request("clear_global_parameter", name=name)
        self._changes = {}


def imported_digests() -> dict[QueueKey, str]:
    """Return the digests of the entries that cutovers have imported."""
    stored = local.global_parameter(IMPORTED)
    return {QueueKey(vhost, name): x for vhost in stored for name, x in stored[vhost].items()}


def update_digests(digests: Mapping[QueueKey, str], forgotten: Set[QueueKey] = frozenset()) -> None:
    """Store digests, after removing those of the `forgotten` entries."""
    with file_lock("record"):
        stored = imported_digests()
        kept = {key: each for key, each in stored.items() if key not in forgotten}
        tables: Item = {}
        for key, digest in (updated := {**kept, **digests}).items():
            _put(tables, IMPORTED, key, digest)
        if updated and updated != stored:
            request("set_global_parameter", name=IMPORTED, value=tables[IMPORTED])
        elif updated != stored:
            request("clear_global_parameter", name=IMPORTED)


def _load() -> Item:
    return local.global_parameter(RECORD_PARAMETER) | {OFFSETS: local.global_parameter(OFFSETS)}


def _put(tables: Item, table: str, key: QueueKey, value: object) -> None:
    if value:
        tables.setdefault(table, {}).setdefault(key.vhost, {})[key.name] = value
    else:
        tables.get(table, {}).get(key.vhost, {}).pop(key.name, None)


def _parameters(tables: Item) -> dict[str, Item]:
    used = {
        name: {vhost: values for vhost, values in table.items() if values}
        for name, table in tables.items()
    }
    offsets = used.pop(OFFSETS)
    return {RECORD_PARAMETER: {name: t for name, t in used.items() if t}, OFFSETS: offsets}
