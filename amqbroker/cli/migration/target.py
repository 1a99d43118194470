"""The operations that a migration performs on the local broker, through its control socket."""

from __future__ import annotations

from hashlib import blake2b
from time import monotonic, sleep
from typing import Final, final
from urllib.parse import SplitResult, quote

from amqbroker.cli.client import Response, request, request_long_running, request_rows
from amqbroker.cli.migration.source import Item, QueueKey

SHOVEL_PREFIX: Final = "migrate: "
# The start of the name of a probe (stream_end.py), and of the temporary stream that it fills.
_PROBE_PREFIX: Final = "migrate probe: "
# A probe's messages go to a stream, because a policy could make a queue dead-letter them.
_PROBE_STREAM_ARGUMENTS: Final = {
    "x-queue-type": "stream",
    "x-max-length-bytes": 1 << 20,
    "x-stream-max-segment-size-bytes": 1 << 20,
}
# A shovel stops within 7 s, even if its confirms never arrive.
_PAUSE_TIMEOUT_S: Final = 8.0
_PAUSE_POLL_S: Final = 0.05
# Longer queue names are replaced by a digest, because the name of a shovel is limited too.
_QUEUE_NAME_BYTES_MAX: Final = 200
_CONSUMER_TAG: Final = "amqbroker-migrate"
# The global parameter that holds the first offset that has not been copied, by virtual host and
# stream. Reading a stream does not change it, so the source has no record of the position.
OFFSETS_PARAMETER: Final = "migrated_streams"


def shovel_name(queue: QueueKey) -> str:
    """Return the name of the shovel that moves a queue."""
    return SHOVEL_PREFIX + _short_name(queue)


def probe_name(stream: QueueKey, start: str) -> str:
    """Return the name of the probe that subscribes to a stream at `start`."""
    return f"{_PROBE_PREFIX}{start} of {_short_name(stream)}"


def _short_name(queue: QueueKey) -> str:
    encoded = queue.name.encode("utf-8", "replace")
    is_usable = len(encoded) <= _QUEUE_NAME_BYTES_MAX and queue.name.isprintable()
    return queue.name if is_usable else blake2b(encoded, digest_size=8).hexdigest()


@final
class Target:
    """The broker that receives the messages. Its methods raise `BrokerError`."""

    def __init__(self, source_url: SplitResult) -> None:
        """Use `source_url` as the AMQP URI of the source, ignoring its virtual host."""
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
            if row["name"].startswith((SHOVEL_PREFIX, _PROBE_PREFIX))
        }

    def start_shovel(self, queue: QueueKey, stream_offset: int | None = None) -> None:
        """Create the shovel for a queue, or for a stream if `stream_offset` is given.

        An existing shovel keeps running if only its offset differs.
        """
        value: Item = {
            "dest-queue": queue.name,
            "dest-predeclared": True,
            "dest-keep-address": True,
            "reconnect-delay": 1,
        }
        if stream_offset is not None:
            value["src-consumer-args"] = {"x-stream-offset": "first"}
            value["src-resume-offset"] = stream_offset
        self._set_shovel(queue, shovel_name(queue), value)

    def start_probe(self, stream: QueueKey, start: str) -> None:
        """Create a shovel whose status reveals an offset at or after `start`."""
        name = probe_name(stream, start)
        value: Item = {
            "src-consumer-args": {"x-stream-offset": start},
            "src-prefetch-count": 100,
            "dest-queue": name,
            "dest-queue-args": _PROBE_STREAM_ARGUMENTS,
            # After a reconnect, `next` becomes a time, which may select older messages.
            "reconnect-delay": 0,
        }
        self._set_shovel(stream, name, value)

    def pause_stream_shovel(self, stream: QueueKey) -> Item | None:
        """Pause the shovel of a stream, and return its final status, or None if that is lost."""
        name = shovel_name(stream)
        request("pause_link", vhost=stream.vhost, component="shovel", name=name)
        deadline = monotonic() + _PAUSE_TIMEOUT_S
        while (status := self.shovels().get((stream.vhost, name))) and monotonic() < deadline:
            if status["state"] == "paused" and status["offset"] is not None:
                return status
            sleep(_PAUSE_POLL_S)
        return None

    def delete_shovel(self, vhost: str, name: str) -> None:
        """Delete a shovel, which first finishes the messages that it has sent."""
        request("clear_parameter", vhost=vhost, component="shovel", name=name)
        if name.startswith(_PROBE_PREFIX) and QueueKey(vhost, name) in self.queues():
            request("delete_queue", vhost=vhost, name=name)

    def is_own_source(self) -> bool:
        """Return whether the shovels have connected to this broker instead of the source."""
        consumers = _rows("list_consumers", columns=["consumer_tag"])
        return any(row["consumer_tag"] == _CONSUMER_TAG for row in consumers)

    def stream_offset(self, stream: QueueKey) -> int:
        """Return the first offset of a source stream that has not been copied."""
        return int(_stream_offsets().get(stream.vhost, {}).get(stream.name, 0))

    def save_stream_offset(self, stream: QueueKey, offset: int) -> None:
        """Record the progress of a stream for later runs."""
        offsets = _stream_offsets()
        offsets.setdefault(stream.vhost, {})[stream.name] = offset
        request("set_global_parameter", name=OFFSETS_PARAMETER, value=offsets)

    def _set_shovel(self, queue: QueueKey, name: str, settings: Item) -> None:
        """Create or update a shovel from a queue of the source to the same virtual host here."""
        path = f"/{quote(queue.vhost, safe='')}"
        value = {
            "src-uri": self._source_url._replace(path=path).geturl(),
            "src-queue": queue.name,
            "src-predeclared": True,
            "src-consumer-name": _CONSUMER_TAG,
            "dest-uri": f"amqp://{path}",
            **settings,
        }
        request("set_parameter", vhost=queue.vhost, component="shovel", name=name, value=value)


def _stream_offsets() -> Item:
    rows = _rows("list_global_parameters", columns=["name", "value"])
    return next((row["value"] for row in rows if row["name"] == OFFSETS_PARAMETER), {})


def _rows(command: str, **arguments: object) -> list[Item]:
    columns, rows = request_rows(command, **arguments)
    return [dict(zip(columns, row, strict=True)) for row in rows]
