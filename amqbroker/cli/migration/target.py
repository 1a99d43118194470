"""The operations that a migration performs on the local broker, through its control socket."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, final
from urllib.parse import SplitResult, quote

from amqbroker.cli.client import Response, request, request_long_running, request_rows
from amqbroker.cli.migration.source import Item, QueueKey

SHOVEL_PREFIX: Final = "migrate: "
# Longer queue names are replaced by a digest, because the name of a shovel is limited too.
_QUEUE_NAME_BYTES_MAX: Final = 200
_CONSUMER_TAG: Final = "amqbroker-migrate"
# The global parameter that holds the first offset that has not been copied, by virtual host and
# stream. Reading a stream does not change it, so the source cannot tell where to resume.
OFFSETS_PARAMETER: Final = "migrated_streams"


def shovel_name(queue: QueueKey) -> str:
    """Return the name of the shovel that moves a queue."""
    encoded = queue.name.encode("utf-8", "replace")
    is_usable = len(encoded) <= _QUEUE_NAME_BYTES_MAX and queue.name.isprintable()
    return SHOVEL_PREFIX + (
        queue.name if is_usable else blake2b(encoded, digest_size=8).hexdigest()
    )


@final
class Target:
    """The broker that receives the messages. Its methods raise `BrokerError`."""

    def __init__(self, source_url: SplitResult) -> None:
        """`source_url` is the AMQP URI of the source. Its virtual host is ignored."""
        self._source_url = source_url

    def import_definitions(self, document: Item, *, dry_run: bool = False) -> Response:
        """Import definitions. Their links are paused, because the source still runs them."""
        return request_long_running(
            "import_definitions", definitions=document, dry_run=dry_run, pause_links=True
        )

    def queues(self) -> dict[QueueKey, Item]:
        """Return the settings and the size of every queue."""
        columns = ["vhost", "name", "messages", "message_bytes", "arguments"]
        rows = _rows("list_queues", columns=[*columns, "effective_policy_definition"])
        return {QueueKey(row["vhost"], row["name"]): row for row in rows}

    def shovels(self) -> dict[tuple[str, str], Item]:
        """Return the status of the migration's shovels, by virtual host and shovel name."""
        return {
            (row["vhost"], row["name"]): row
            for row in _rows("list_links", kind="shovel")
            if row["name"].startswith(SHOVEL_PREFIX)
        }

    def start_shovel(self, queue: QueueKey, stream_offset: int | None = None) -> None:
        """Create the shovel for a queue, or for a stream if `stream_offset` is given.

        An existing shovel keeps running if only its offset differs.
        """
        path = f"/{quote(queue.vhost, safe='')}"
        value: Item = {
            "src-uri": self._source_url._replace(path=path).geturl(),
            "src-queue": queue.name,
            "src-predeclared": True,
            "src-consumer-name": _CONSUMER_TAG,
            "dest-uri": f"amqp://{path}",
            "dest-queue": queue.name,
            "dest-predeclared": True,
            "dest-keep-address": True,
            "reconnect-delay": 1,
        }
        if stream_offset is not None:
            value["src-consumer-args"] = {"x-stream-offset": "first"}
            value["src-resume-offset"] = stream_offset
        name = shovel_name(queue)
        request("set_parameter", vhost=queue.vhost, component="shovel", name=name, value=value)

    def delete_shovel(self, vhost: str, name: str) -> None:
        """Delete a shovel, which first finishes the messages that it has sent."""
        request("clear_parameter", vhost=vhost, component="shovel", name=name)

    def is_own_source(self) -> bool:
        """Return whether the shovels have connected to this broker instead of the source."""
        consumers = _rows("list_consumers", columns=["consumer_tag"])
        return any(row["consumer_tag"] == _CONSUMER_TAG for row in consumers)

    def stream_offset(self, stream: QueueKey) -> int:
        """Return the first offset of a source stream that has not been copied."""
        return int(_stream_offsets().get(stream.vhost, {}).get(stream.name, 0))

    def save_stream_offset(self, stream: QueueKey, offset: int) -> None:
        """Record the progress of a stream, both for later runs and for its current shovel."""
        offsets = _stream_offsets()
        offsets.setdefault(stream.vhost, {})[stream.name] = offset
        request("set_global_parameter", name=OFFSETS_PARAMETER, value=offsets)
        self.start_shovel(stream, offset)


def _stream_offsets() -> Item:
    rows = _rows("list_global_parameters", columns=["name", "value"])
    return next((row["value"] for row in rows if row["name"] == OFFSETS_PARAMETER), {})


def _rows(command: str, **arguments: object) -> list[Item]:
    columns, rows = request_rows(command, **arguments)
    return [dict(zip(columns, row, strict=True)) for row in rows]
