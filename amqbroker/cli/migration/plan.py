"""Decides which definitions are imported and which queues are moved, and explains the risks."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from amqbroker.cli.common import format_count
from amqbroker.cli.migration.source import Item, QueueKey, SourceQueue
from amqbroker.cli.migration.target import OFFSETS_PARAMETER

_LINK_COMPONENTS: Final = ("shovel", "federation-upstream")
_QUEUE_TYPES: Final = ("classic", "quorum", "stream")


def select_definitions(document: Item, vhost: str) -> Item:
    """Return the definitions to import: all, or those of one virtual host and its users."""
    users = {item.get("user") for item in document["permissions"] if item.get("vhost") == vhost}

    def is_selected(section: str, item: Item) -> bool:
        if section == "global_parameters":
            # An earlier rollback may have copied the target's stream offsets to the source.
            return not vhost and item.get("name") != OFFSETS_PARAMETER
        if section == "users":
            return not vhost or item.get("name") in users
        return vhost in ("", item.get("name" if section == "vhosts" else "vhost"))

    return {
        section: [
            item for item in value if not isinstance(item, dict) or is_selected(section, item)
        ]
        if isinstance(value, list)
        else value
        for section, value in document.items()
    }


def topology_of(definitions: Item) -> Item:
    """Return only the virtual hosts, exchanges, queues and bindings of the definitions."""
    sections = ("vhosts", "exchanges", "queues", "bindings")
    return {section: definitions.get(section, []) for section in sections}


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The state of both brokers before messages are moved, and the conclusions from it."""

    definitions: Item
    source_queues: Mapping[QueueKey, SourceQueue]
    # The rows of `Source.queue_statistics` and `Target.queues`.
    source_statistics: Mapping[QueueKey, Item]
    target_queues: Mapping[QueueKey, Item]
    # The user as which the shovels log in.
    user: str
    force: bool = False
    _arguments: dict[QueueKey, Item] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for item in self.definitions["queues"]:
            key = QueueKey(str(item.get("vhost")), str(item.get("name")))
            self._arguments[key] = item.get("arguments") or {}

    def obstacle(self, key: QueueKey) -> str:
        """Return the reason why a queue is not moved, or "" if it is."""
        queue = self.source_queues[key]
        if queue.is_exclusive:
            return "it is exclusive"
        if queue.is_auto_delete:
            return "it is auto-delete, so an interrupted shovel would delete it"
        if queue.type not in _QUEUE_TYPES or key.name.startswith("amq."):
            return "it cannot be imported"
        if not self._may_read(key):
            return f"user '{self.user}' has no permission to read it"
        if not self.force and self._settings(key, "expires"):
            return "it would expire with its messages while it has no consumer; --force moves it"
        if not self.force and self._would_overflow(key):
            return "the queue here would drop messages at its length limit; --force moves it"
        return ""

    def warnings(self) -> list[str]:
        """Return the consequences that an operator should know before messages are moved."""
        occupied = [key for key, queue in self.source_queues.items() if queue.messages != 0]
        obstacles = {key: self.obstacle(key) for key in occupied}
        moved = [key for key in occupied if not obstacles[key]]
        lines = [f"{key} is not moved: {reason}" for key, reason in obstacles.items() if reason]
        lines += [
            f"the messages waiting in delayed exchange '{item.get('name')}' in vhost "
            f"'{item.get('vhost')}' cannot be moved until they are due"
            for item in self.definitions["exchanges"]
            if item.get("type") == "x-delayed-message"
        ]
        lines += [
            f"{item['component']} '{item.get('name')}' in vhost '{item.get('vhost')}' is imported "
            "paused: start it with resume_link once the source no longer runs it"
            for item in self.definitions["parameters"]
            if item.get("component") in _LINK_COMPONENTS
        ]
        streams = [key for key in moved if self.source_queues[key].is_stream]
        queues = [key for key in moved if not self.source_queues[key].is_stream]
        expiring = [key for key in queues if self._settings(key, "message-ttl")]
        consumed = [key for key in queues if self.source_statistics.get(key, {}).get("consumers")]
        for keys, text in (
            (streams, "stored offsets become invalid, because offsets and ages change in"),
            (expiring, "the message TTL starts again in"),
            (consumed, "consumers at the source compete with the migration in"),
        ):
            if keys:
                lines.append(f"{text} {_name_some(keys)}")
        return lines

    def _may_read(self, key: QueueKey) -> bool:
        """Return False if the permissions are known to forbid consuming from a queue."""
        if all(item.get("name") != self.user for item in self.definitions["users"]):
            # The user comes from an external back end, so the permissions are unknown.
            return True
        for item in self.definitions["permissions"]:
            if (item.get("user"), item.get("vhost")) == (self.user, key.vhost):
                try:
                    return re.search(str(item.get("read") or "^$"), key.name) is not None
                except re.error:
                    return True
        return False

    def _settings(self, key: QueueKey, option: str) -> list[object]:
        """Return the values that an option has in a queue's arguments and policy, once imported."""
        row = self.target_queues.get(key) or {
            **self.source_statistics.get(key, {}),
            "arguments": self._arguments.get(key, {}),
        }
        policy = row.get("effective_policy_definition") or {}
        values = (row["arguments"].get(f"x-{option}"), policy.get(option))
        return [value for value in values if value is not None]

    def _would_overflow(self, key: QueueKey) -> bool:
        """Return whether the messages of both brokers together exceed a limit that drops some."""
        target, queue = self.target_queues.get(key), self.source_queues[key]
        if target is None or queue.is_stream:
            return False
        if set(self._settings(key, "overflow")) == {"reject-publish"}:
            return False
        source_bytes = self.source_statistics.get(key, {}).get("message_bytes")
        totals = {
            "max-length": (target["messages"] or 0) + (queue.messages or 0),
            "max-length-bytes": (target["message_bytes"] or 0) + (source_bytes or 0),
        }
        return any(
            isinstance(limit, int) and total > limit
            for option, total in totals.items()
            for limit in self._settings(key, option)
        )


def _name_some(keys: list[QueueKey]) -> str:
    """Return the name of the first queue, followed by the number of other queues."""
    return str(keys[0]) + (f" and {format_count(len(keys) - 1, 'other')}" if keys[1:] else "")
