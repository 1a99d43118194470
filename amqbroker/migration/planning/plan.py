"""Decides which queues are moved, and explains the risks."""

import math
import re
from collections.abc import Sequence, Set
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final

from amqbroker.exchanges.registry import CONSISTENT_HASH, MODULUS_HASH
from amqbroker.migration.objects.link_values import running_links
from amqbroker.migration.objects.policies import PolicyTable
from amqbroker.migration.objects.queues import Item, QueueKey, Queues, QueueState, key_of
from amqbroker.migration.objects.routes import Route, shovel_queues
from amqbroker.text.formats import format_count, format_duration

DELAYED_TYPE: Final = "x-delayed-message"
_QUEUE_TYPES: Final = ("classic", "quorum", "stream")
_TRIMMED: Final = (
    "message retention will differ in {}: RabbitMQ exceeds max-length-bytes by up to a segment "
    "(500 MB by default), and amqbroker does not. Raise the limit first to keep all messages"
)
_UNLIMITED: Final = (
    "message retention will differ in {}: amqbroker has no default delivery limit. Set the policy "
    "key delivery-limit to keep RabbitMQ's"
)
_BLOCKING: Final = (
    "a message that is always requeued blocks {} in amqbroker, where it keeps its position. Set "
    "the policy keys delivery-limit and dead-letter-exchange, or delayed-retry-type and "
    "delayed-retry-min"
)
_REHASHED: Final = (
    "exchange '{}' in vhost '{}' maps keys to other queues at the destination, so new messages can "
    "overtake a key's backlog. If order matters, stop the publishers and let its queues drain first"
)
_RESTARTED: Final = (
    "a run without --follow restarts the countdowns in {}, which then end up to {} late"
)
_FULL: Final = "not all messages fit into {} at the destination until its consumers make room"


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The state of both brokers before messages are moved, and the conclusions from it."""

    definitions: Item
    source_queues: Queues
    destination_queues: Queues
    # The user as which the shovels read the source; "" if no restriction is known.
    user: str
    # The exchange types that the destination lacks.
    missing_types: Set[str] = frozenset()
    # All bindings of the source, also those of temporary queues.
    routes: Set[Route] = frozenset()
    # The running links of the virtual hosts that are not migrated.
    other_links: Sequence[Item] = ()
    # Whether the destination creates queues that are not durable.
    keeps_transient_queues: bool = True
    force: bool = False
    follow: bool = False
    clients_stopped: bool = False
    # Whether warnings name all of their queues.
    is_verbose: bool = False

    @cached_property
    def _shovel_queues(self) -> dict[QueueKey, str]:
        return shovel_queues(self.source_queues, self.routes, running_links(self.definitions))

    def obstacle(self, key: QueueKey) -> str:
        """Return the reason why a queue is not moved, or "" if it is."""
        queue = self.source_queues[key]
        if queue.delayed_exchange:
            lacks_plugin = DELAYED_TYPE in self.missing_types
            return "RabbitMQ lacks the plugin for delayed messages" if lacks_plugin else ""
        if (queue.is_exclusive or queue.belongs_to_shovel) and key in self._shovel_queues:
            shovel = self._shovel_queues[key]
            return f"it is the backlog of shovel '{shovel}'; let that catch up at the source"
        if queue.is_exclusive:
            return "it is exclusive"
        if queue.belongs_to_shovel:
            return "it is the backlog of a shovel that is paused, or runs in another broker"
        if queue.is_auto_delete:
            return "it is auto-delete, so a shovel would delete it; let its consumers empty it"
        if not self.can_import(key):
            return "it cannot be imported; let its consumers empty it, or delete it with its data"
        if self.must_be_durable(key):
            return (
                "the destination creates only durable queues; make it durable, or declare it there"
            )
        if queue.is_paused:
            return "it is paused; resume_queue lets it be moved"
        if not self.may_read(key):
            return f"user '{self.user}' has no permission to read it"
        if self.force:
            return ""
        copy = self.destination_queues.get(key, queue)
        if copy.is_stricter_than(queue, "expires"):
            return "it would expire earlier at the destination; --force moves it"
        # Without clients, the original would expire no later than its copy.
        if copy.has_any("expires") and (self.follow or not self.clients_stopped):
            return (
                "it would expire with its messages while it has no consumer; --clients-stopped or "
                "--force moves it"
            )
        destination = self.destination_queues.get(key)
        if destination and destination.is_stricter_than(queue, "message-ttl"):
            return "the destination would expire messages earlier; --force moves it"
        if (
            (destination or queue.scheduled)
            and not copy.rejects_overflow
            and self._exceeds_limit(key)
        ):
            return (
                "the destination would drop messages at its length limit; raise it, or use --force"
            )
        if queue.delivery_limit == 0:
            return "with a delivery limit of 0, any interruption drops messages; --force moves it"
        return ""

    def can_import(self, key: QueueKey) -> bool:
        """Return whether the destination accepts the name and the type of a queue."""
        queue = self.source_queues[key]
        is_reserved = key.name.startswith("amq.") and not queue.delayed_exchange
        return queue.type in _QUEUE_TYPES and not is_reserved

    def must_be_durable(self, key: QueueKey) -> bool:
        """Return whether the destination would omit a queue because it is not durable."""
        is_created = self.keeps_transient_queues or self.source_queues[key].is_durable
        return not is_created and key not in self.destination_queues

    def after_import(self, policies: PolicyTable) -> Plan:
        """Return the plan with the queues that the destination will have, under these policies."""
        expected = dict(self.destination_queues)
        for key, queue in self.source_queues.items():
            if not (queue.is_temporary or queue.delayed_exchange or self.must_be_durable(key)):
                copy = expected.get(key) or QueueState(queue.type, arguments=queue.arguments)
                policy = policies.definition_for(key._asdict() | {"type": copy.type})
                expected[key] = replace(copy, policy=policy)
        return replace(self, destination_queues=expected)

    def warnings(self) -> list[str]:
        """Return the consequences that an operator should know before messages are moved."""
        queues = self.source_queues
        occupied = [key for key in queues if queues[key].messages != 0]
        lines = [
            f"{queues[key].describe(key)} is not moved: {reason}"
            for key in occupied
            if (reason := self.obstacle(key))
        ]
        movable = [key for key in queues if not self.obstacle(key)]
        lines += self._limit_warnings(movable) + self._hash_warnings()
        streams = [key for key in movable if queues[key].is_stream]
        movable = [key for key in movable if not queues[key].is_stream]
        limited: dict[int, list[QueueKey]] = {}
        for key in movable:
            if (limit := queues[key].delivery_limit) is not None:
                limited.setdefault(limit, []).append(key)
        lines += [
            f"the delivery limit is {limit} in {self._name(keys)}. A crash or a lost connection "
            "costs the messages in flight one attempt; the command stops before it exceeds the "
            "limit, but cannot protect a message whose consumers have used up its attempts"
            for limit, keys in sorted(limited.items())
        ]
        expiring = [
            key for key in occupied if key in movable and queues[key].has_any("message-ttl")
        ]
        consumed = [key for key in movable if queues[key].is_read]
        dropping = [
            key
            for key in movable
            if self.follow and (queues[key].can_drop or not queues[key].are_consumers_known)
        ]
        retrying = [key for key in movable if queues[key].waiting_retries]
        scheduled = [key for key in movable if queues[key].scheduled]
        throttled = [
            key for key in movable if queues[key].has_any("delivery-rate", "group-delivery-rate")
        ]
        provided = {*map(key_of, self.definitions.get("queues", []))} & {
            key for key in queues if queues[key].awaits_consumer
        }
        provided.update(self._shovel_queues)
        rivalry = "consumers at the source compete with the migration in"
        if self.follow:
            rivalry = "messages stay with the source's consumers until the destination has one in"
        for keys, text in (
            (streams, "stored offsets become invalid, because offsets and ages change in"),
            (expiring, "the message TTL starts again in"),
            (consumed, rivalry),
            (
                retrying,
                "messages that wait for a retry are moved only when due, or after retry_now, in",
            ),
            (scheduled, "scheduled messages are moved only when due, or after deliver_now, in"),
            (throttled, "a delivery rate limit also applies to the migration in"),
            (dropping, "--follow moves nothing until the destination has a consumer in"),
            (
                [key for key in queues if queues[key].is_temporary and key not in provided],
                "subscribers miss messages during their switch, and must themselves declare",
            ),
        ):
            if keys:
                lines.append(f"{text} {self._name(keys)}")
        return lines + countdown_warnings({key: queues[key] for key in expiring})

    def _name(self, keys: list[QueueKey]) -> str:
        return ", ".join(map(str, keys)) if self.is_verbose else name_some(keys)

    def _hash_warnings(self) -> list[str]:
        return [
            _REHASHED.format(item.get("name"), item.get("vhost"))
            for item in self.definitions["exchanges"]
            if (item.get("arguments") or {}).get("x-delayed-type", item.get("type"))
            in (CONSISTENT_HASH, MODULUS_HASH)
        ]

    def _limit_warnings(self, keys: list[QueueKey]) -> list[str]:
        """Name the queues whose limits will work differently at the destination."""
        queues = {key: self.source_queues[key] for key in keys}
        trimmed = [
            key
            for key, queue in queues.items()
            # Only RabbitMQ has no ledger, and only it keeps more than its limit.
            if queue.is_stream and queue.has_any("max-length-bytes") and queue.ledger is None
        ]
        unlimited = [
            key
            for key, queue in queues.items()
            if queue.delivery_limit is not None
            and not queue.has_any("delivery-limit")
            and not self.destination_queues.get(key, queue).has_any("delivery-limit")
        ]
        full = [
            key
            for key, queue in queues.items()
            if self.destination_queues.get(key, queue).rejects_overflow and self._exceeds_limit(key)
        ]
        blocking = [
            key
            for key, queue in queues.items()
            if queue.type == "quorum"
            and queue.ledger is None
            and not any(
                each.limit("delivery-limit") is not None or each.has_any("delayed-retry-min")
                for each in (queue, self.destination_queues.get(key, queue))
            )
        ]
        texts = {_TRIMMED: trimmed, _UNLIMITED: unlimited, _BLOCKING: blocking, _FULL: full}
        return [text.format(self._name(found)) for text, found in texts.items() if found]

    def may_read(self, key: QueueKey) -> bool:
        """Return False if the permissions are known to forbid consuming from a queue."""
        if not self.user:
            return True
        for item in self.definitions["permissions"]:
            if (item.get("user"), item.get("vhost")) == (self.user, key.vhost):
                try:
                    return re.search(str(item.get("read") or "^$"), key.name) is not None
                except re.error:
                    return True
        return False

    def _exceeds_limit(self, key: QueueKey) -> bool:
        """Return whether the messages of both brokers together exceed the destination's limit."""
        queue = self.source_queues[key]
        if queue.is_stream:
            return False
        destination = self.destination_queues.get(key, replace(queue, messages=0, size_bytes=0))
        totals = {
            "max-length": (destination.messages or 0) + (queue.messages or 0),
            "max-length-bytes": _size_bound(destination) + _size_bound(queue),
        }
        limits = {option: destination.limit(option) for option in totals}
        return any(limit is not None and totals[key] > limit for key, limit in limits.items())


def _size_bound(queue: QueueState) -> float:
    """Return the size of a queue's messages, or if it is not reported, the most that it can be."""
    if queue.size_bytes is not None or queue.messages == 0:
        return queue.size_bytes or 0
    return queue.limit("max-length-bytes") or math.inf


def countdown_warnings(queues: Queues) -> list[str]:
    """Say how late the messages of the delay queues among `queues` can be after a move."""
    delays = {
        key: math.ceil(ttl_ms / 1000)
        for key, queue in queues.items()
        if (ttl_ms := queue.limit("message-ttl"))
        if queue.has_any("dead-letter-exchange") and not queue.is_read
    }
    keys = sorted(delays, key=lambda key: -delays[key])
    return [_RESTARTED.format(name_some(keys), format_duration(delays[keys[0]]))] if keys else []


def name_some(keys: list[QueueKey]) -> str:
    """Return the name of the first queue, followed by the number of other queues."""
    return str(keys[0]) + (f" and {format_count(len(keys) - 1, 'other')}" if keys[1:] else "")
