"""Converts the rows of `list_queues` to the JSON objects of the HTTP API.

An object has some sixty fields, most of which are equal for similar queues. The list of all queues
formats and encodes each combination of these fields once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final, final

from amqbroker.api.api import Api
from amqbroker.api.handlers.topology import normalize_row
from amqbroker.api.http import Item, Raw, Request, encode_json
from amqbroker.management.listings.down_queues import DOWN, LEADER_ONLY_COLUMNS
from amqbroker.management.listings.queue_columns import QUEUE_COLUMNS, STREAM_COLUMNS
from amqbroker.management.listings.row_templates import TEMPLATES_MAX
from amqbroker.queue_options import STREAM
from amqbroker.queues.statistics.name_index import merged
from amqbroker.queues.types import type_named
from amqbroker.server.loop.time_slices import LARGE_CHUNK_SIZE, chunks_of

INDIVIDUAL_COLUMNS: Final = frozenset(each.name for each in QUEUE_COLUMNS if each.is_individual)


def format_queue(row: Item) -> Item:
    """Convert a row of `list_queues` to the API's object. The row may be modified."""
    if row["state"] == DOWN:
        row = {name: row[name] for name in row if name not in LEADER_ONLY_COLUMNS}
    if row["type"] != STREAM:
        for column in STREAM_COLUMNS:
            row.pop(column.name, None)
    node = row.pop("leader")
    row["node"] = node
    members, online = row.pop("members"), row.pop("online")
    mirrors, synchronised = row.pop("slave_pids"), row.pop("synchronised_slave_pids")
    in_sync = row["in_sync"]
    if not in_sync:
        del row["in_sync"]
    if type_named(row["type"]).has_members:
        row.update(leader=node, members=members, online=online)
    elif in_sync:
        row.update(slave_nodes=mirrors, synchronised_slave_nodes=synchronised)
        row["recoverable_slaves"] = [each for each in in_sync if each != node]
    if "message_bytes" in row:
        unacked = row["messages_unacknowledged"]
        row["messages_ready_ram"] = row["messages_ram"] - unacked
        row["messages_unacknowledged_ram"] = unacked
        row["message_bytes_ready"] = row["message_bytes"]
        row["message_bytes_paged_out"] = row["message_bytes"] - row["message_bytes_ram"]
    return normalize_row(row)


@final
class QueueEncoder:
    """Encodes rows that have `self.columns`, and keeps the results by virtual host and name."""

    def __init__(self, columns: Sequence[str]) -> None:
        self._individual = [name for name in columns if name in INDIVIDUAL_COLUMNS]
        self._common = [name for name in columns if name not in INDIVIDUAL_COLUMNS]
        self.columns = [*self._individual, *self._common]
        self._vhost_at = self.columns.index("vhost")
        self._state_at = self.columns.index("state")
        # The encoded common fields with the closing brace, by the encoded list of their values.
        self._endings: dict[bytes, bytes] = {}
        self._latest_values: list[object] = []
        self._latest_ending = b""
        self.encoded: dict[str, dict[str, bytes]] = defaultdict(dict)

    def add(self, row: list[Any]) -> None:
        """Encode one queue."""
        fields = {name: row[at] for at, name in enumerate(self._individual)}
        if row[self._state_at] == DOWN:
            text = encode_json(format_queue(dict(zip(self.columns, row, strict=True))))
        else:
            if not fields.get("message_stats", True):
                del fields["message_stats"]
            values = row[len(self._individual) :]
            if values != self._latest_values:
                self._latest_values, self._latest_ending = values, self._ending(values)
            text = encode_json(fields)[:-1] + self._latest_ending
        self.encoded[row[self._vhost_at]][fields["name"]] = text

    def _ending(self, values: list[object]) -> bytes:
        key = encode_json(values)
        ending = self._endings.get(key)
        if ending is None:
            fields = format_queue(dict(zip(self._common, values, strict=True)))
            ending = b"," + encode_json(fields)[1:]
            if len(self._endings) < TEMPLATES_MAX:
                self._endings[key] = ending
        return ending


async def all_queues(api: Api, request: Request, columns: Sequence[str]) -> list[Raw]:
    """Return the encoded objects of all visible queues, sorted by virtual host and name."""
    encoder = QueueEncoder(columns)
    rows = await api.iter_visible_lists("list_queues", request, columns=encoder.columns)
    await api.pacer.collect_response(map(encoder.add, rows))
    found: list[Raw] = []
    for _, by_name in sorted(encoder.encoded.items()):
        await api.pacer.collect(_move_in_order(by_name, found))
    return found


def _move_in_order(by_name: dict[str, bytes], target: list[Raw]) -> Iterator[None]:
    """Append the values to `target` in the order of their names. Yields after each small step."""
    names: list[str] = []
    for part in chunks_of(list(by_name), LARGE_CHUNK_SIZE):
        names = merged(names, sorted(part))
        yield None
    for part in chunks_of(names, LARGE_CHUNK_SIZE):
        target.extend([Raw(by_name.pop(name)) for name in part])
        yield None
