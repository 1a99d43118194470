"""Creates, lists and deletes the shovels of a migration in the local broker."""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Final, final
from urllib.parse import SplitResult, quote

from amqbroker.console.client import request
from amqbroker.migration.brokers import local
from amqbroker.migration.brokers.clients import CONSUMER_TAG
from amqbroker.migration.objects.link_values import in_vhost
from amqbroker.migration.objects.queues import Item, QueueKey, QueueState

SHOVEL_PREFIX: Final = "migrate: "
ROLLBACK_PREFIX: Final = "rollback: "
# The start of the name of a probe (stream_end.py), and of the temporary stream that it fills.
PROBE_PREFIX: Final = "migrate probe: "
PREFIXES: Final = (SHOVEL_PREFIX, ROLLBACK_PREFIX, PROBE_PREFIX)
# A crash repeats the messages in flight, and a shovel whose source rests has this many.
PREFETCH_COUNT: Final = 250
# Each standing shovel (mover.py) has its own connection to RabbitMQ.
STANDING_SHOVELS_MAX: Final = 1000
# A probe's messages go to a stream, because a policy could make a queue dead-letter them.
_PROBE_STREAM_ARGUMENTS: Final = {
    "x-queue-type": "stream",
    "x-max-length-bytes": 1 << 20,
    "x-stream-max-segment-size-bytes": 1 << 20,
}
# Longer queue names are replaced by a digest, because the name of a shovel is limited too.
_QUEUE_NAME_BYTES_MAX: Final = 200
# Until a shovel notices a new consumer, it gets only the messages that the consumer cannot take.
_YIELDING_PRIORITY: Final = -10


def probe_name(stream: QueueKey, start: str) -> str:
    """Return the name of the probe that subscribes to a stream at `start`."""
    return f"{PROBE_PREFIX}{start} of {_short_name(stream)}"


def local_uri(vhost: str) -> str:
    """Return the URI of a virtual host of the local broker."""
    return f"amqp:///{quote(vhost, safe='')}"


def _short_name(queue: QueueKey) -> str:
    encoded = queue.name.encode("utf-8", "replace")
    is_usable = len(encoded) <= _QUEUE_NAME_BYTES_MAX and queue.name.isprintable()
    return queue.name if is_usable else blake2b(encoded, digest_size=8).hexdigest()


@final
class Shovels:
    """The shovels in one direction. The methods raise `BrokerError`."""

    def __init__(self, rabbitmq_url: SplitResult, is_rollback: bool, vhost: str) -> None:
        """Connect to `rabbitmq_url`, ignoring its virtual host. `vhost` restricts the listing."""
        self.is_rollback = is_rollback
        self._rabbitmq_url = rabbitmq_url
        self._vhost = vhost

    def name_of(self, queue: QueueKey) -> str:
        """Return the name of the shovel that moves a queue."""
        return (ROLLBACK_PREFIX if self.is_rollback else SHOVEL_PREFIX) + _short_name(queue)

    def identity(self, queue: QueueKey) -> tuple[str, str]:
        """Return the key of a queue's shovel in `statuses`."""
        return queue.vhost, self.name_of(queue)

    def statuses(self) -> dict[tuple[str, str], Item]:
        """Return the shovels of both directions and the probes, by virtual host and name."""
        return {
            (row["vhost"], row["name"]): row
            for row in local.rows("list_links", kind="shovel")
            if row["name"].startswith(PREFIXES) and self._vhost in ("", row["vhost"])
        }

    def reversed_vhosts(self, standing: Mapping[QueueKey, str]) -> set[str]:
        """Return the virtual hosts that have `standing` shovels of the other direction."""
        statuses = self.statuses()
        return {
            key.vhost
            for key, name in standing.items()
            if name != self.name_of(key) and (key.vhost, name) in statuses
        }

    def start(self, key: QueueKey, source: QueueState, yields: bool, keys: Item) -> None:
        """Create the shovel for a queue, with further keys such as the position in a stream."""
        value: Item = {"dest-queue": key.name, "dest-predeclared": True}
        if source.delayed_exchange:
            value = {"dest-exchange": source.delayed_exchange}
        elif self.is_rollback:
            value["dest-via-exchange"] = self.name_of(key)
        else:
            value["dest-keep-address"] = True
        # If reconnecting costs delivery attempts, the command has to count them.
        value["reconnect-delay"] = 1 if source.delivery_limit is None else 0
        if source.is_stream:
            value["src-consumer-args"] = {"x-stream-offset": "first"}
        elif yields:
            value |= {"src-consumer-args": {"x-priority": _YIELDING_PRIORITY}, "src-yield": True}
        value["dest-uri"] = self._uri(key.vhost, is_local=not self.is_rollback)
        self._set(key, self.name_of(key), value | keys)

    def start_probe(self, stream: QueueKey, start: str) -> None:
        """Create a shovel whose status reveals an offset at or after `start`."""
        name = probe_name(stream, start)
        value: Item = {
            "src-consumer-args": {"x-stream-offset": start},
            "src-prefetch-count": 100,
            "dest-uri": local_uri(stream.vhost),
            "dest-queue": name,
            "dest-queue-args": _PROBE_STREAM_ARGUMENTS,
            # After a reconnect, `next` becomes a time, which may select older messages.
            "reconnect-delay": 0,
        }
        self._set(stream, name, value)

    def pause(self, vhost: str, name: str) -> None:
        """Let a shovel finish its messages and stop. Its status then has its final counts."""
        request("pause_link", vhost=vhost, component="shovel", name=name)

    def delete(self, vhost: str, name: str) -> None:
        """Delete a shovel, and the stream that a probe has filled."""
        request("clear_parameter", vhost=vhost, component="shovel", name=name)
        if name.startswith(PROBE_PREFIX) and QueueKey(vhost, name) in local.queues():
            request("delete_queue", vhost=vhost, name=name)

    def _uri(self, vhost: str, is_local: bool) -> str:
        if is_local:
            return local_uri(vhost)
        return in_vhost(self._rabbitmq_url, vhost).geturl()

    def _set(self, queue: QueueKey, name: str, settings: Item) -> None:
        value = {
            "src-uri": self._uri(queue.vhost, is_local=self.is_rollback),
            "src-queue": queue.name,
            "src-predeclared": True,
            "src-consumer-name": CONSUMER_TAG,
            "src-prefetch-count": PREFETCH_COUNT,
            **settings,
        }
        request("set_parameter", vhost=queue.vhost, component="shovel", name=name, value=value)
