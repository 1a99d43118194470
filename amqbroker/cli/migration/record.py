"""The facts that one run of the command leaves for the next, in two global parameters."""

from __future__ import annotations

import json
from typing import Any, Final, final

from amqbroker.cli.client import request
from amqbroker.cli.migration import local
from amqbroker.cli.migration.queues import Item, QueueKey

# For each stream of RabbitMQ, the first offset that has not been copied. Reading a stream does not
# change it, so RabbitMQ has no record of the position.
OFFSETS: Final = "migrated_streams"
# The parameter that holds all other tables.
RECORD_PARAMETER: Final = "migration_record"
PARAMETERS: Final = (OFFSETS, RECORD_PARAMETER)

ROLLBACK_OFFSETS: Final = "rollback_offsets"
# The checksum of the last message that was copied from a stream, by the table of its offset.
CHECKSUMS: Final = {OFFSETS: "checksums", ROLLBACK_OFFSETS: "rollback_checksums"}
# The random part of the marks on the copied messages of a stream.
MARKS: Final = "marks"
# The numbers of lost messages by cause, until the operator accepts them.
LOSSES: Final = "losses"
# The ledger up to which a queue's drops have been judged, while it has a shovel.
LEDGERS: Final = "ledgers"
# The start of the ledger and the length of each queue to which the last run has moved messages.
HOLDINGS: Final = "holdings"
# The number of times that a shovel may have returned the same messages to a queue.
INTERRUPTIONS: Final = "interruptions"
# A random value that exists for a moment, to find out whether a URL leads to this broker.
PROBES: Final = "probes"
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
        self._tables: Item = local.global_parameter(RECORD_PARAMETER)
        self._tables[OFFSETS] = local.global_parameter(OFFSETS)
        self._saved = {name: json.dumps(value) for name, value in self._parameters().items()}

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
        if value:
            self._tables.setdefault(table, {}).setdefault(key.vhost, {})[key.name] = value
        else:
            self._tables.get(table, {}).get(key.vhost, {}).pop(key.name, None)

    def save(self) -> None:
        """Store the parameters that have changed."""
        for name, value in self._parameters().items():
            if (text := json.dumps(value)) != self._saved[name]:
                if value:
                    request("set_global_parameter", name=name, value=value)
                else:
                    request("clear_global_parameter", name=name)
                self._saved[name] = text

    def _parameters(self) -> dict[str, Item]:
        tables = {
            name: {vhost: values for vhost, values in table.items() if values}
            for name, table in self._tables.items()
        }
        offsets = tables.pop(OFFSETS)
        return {RECORD_PARAMETER: {name: t for name, t in tables.items() if t}, OFFSETS: offsets}
