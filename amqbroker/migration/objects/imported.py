"""Keeps a later import from undoing the changes that an operator has made since an earlier one.

After an import, each imported entry's digest is recorded as the destination exports it. An entry
that no longer has this digest has been changed or deleted there, and is left alone. All others
follow the source.

Queues and exchanges need no digests: an import never changes one, and the source's messages need a
missing one. That gets its bindings and policies back, and a missing virtual host gets all of its
entries and users. So does a deleted link, which the source still runs.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Final, final

from amqbroker.management.definitions.export import AUTHOR_FIELD, PAUSED_FIELD
from amqbroker.management.definitions.fields import IDENTITY_KEYS
from amqbroker.management.definitions.policy_targets import (
    OPERATOR_POLICY,
    policy_of,
)
from amqbroker.migration.objects.link_values import links_in
from amqbroker.migration.objects.queues import Item, QueueKey, key_of
from amqbroker.rabbitmq_versions import MIGRATED_PARAMETER
from amqbroker.text.patterns import Pattern, PatternError

_SECTIONS: Final = tuple(each for each in IDENTITY_KEYS if each not in ("queues", "exchanges"))
# The migration itself changes these fields and settings of a link.
_VOLATILE: Final = (AUTHOR_FIELD, PAUSED_FIELD, "resource-cleanup-mode")
_DIGEST_LENGTH: Final = 12

# The digests of entries' contents, by virtual host and digest of the identity.
type Digests = dict[QueueKey, str]


@final
class LocalChanges:
    """The entries of the destination that differ from their last import."""

    def __init__(self, imported: Mapping[QueueKey, str], destination: Item) -> None:
        self._imported = imported
        self._present = _digests(destination)
        self._vhosts = {"", *(item["name"] for item in destination["vhosts"])}
        self._objects = {
            (kind, key_of(item))
            for kind in ("queue", "exchange")
            for item in destination[f"{kind}s"]
        }

    def spare(self, definitions: Item) -> tuple[Item, list[str]]:
        """Return the definitions that may be imported, and a warning for each of the others."""
        spared, warnings = dict(definitions), []
        links = links_in({"parameters": [], **definitions})
        missing = [
            item
            for kind in ("queue", "exchange")
            for item in definitions.get(f"{kind}s", [])
            if (kind, key_of(item)) not in self._objects
        ]
        needed_users = {
            each.get("user")
            for each in definitions.get("permissions", [])
            if each.get("vhost") not in self._vhosts
        }
        deleted_users = set()
        for section in filter(definitions.__contains__, _SECTIONS):
            spared[section] = []
            for index, item in enumerate(definitions[section]):
                change = self._change_of(section, item)
                if change == "deleted" and (
                    item in links
                    or (section == "users" and item["name"] in needed_users)
                    or _governs(section, item, missing)
                ):
                    change = ""
                if change == "deleted" and section == "users":
                    deleted_users.add(item["name"])
                if item.get("user") in deleted_users:
                    continue
                if not change:
                    spared[section].append(item)
                else:
                    warnings.append(
                        f"{section}[{index}] was {change} here, and is not imported again"
                    )
        if warnings:
            warnings.append(
                f"to import everything again, run `amqbroker ctl clear_global_parameter "
                f"{MIGRATED_PARAMETER}`, and repeat this command"
            )
        return spared, warnings

    def _change_of(self, section: str, item: Item) -> str:
        key = _identity(section, item)
        imported, present = self._imported.get(key), self._present.get(key)
        if imported in (None, present) or key.vhost not in self._vhosts:
            return ""
        if present is not None:
            return "" if present == _content(item) else "changed"
        return "deleted" if section != "bindings" or self._has_both_ends(item) else ""

    def _has_both_ends(self, binding: Item) -> bool:
        ends = [
            ("exchange", binding["source"]),
            (binding["destination_type"], binding["destination"]),
        ]
        # Exports omit the predeclared exchanges.
        return all(
            name.startswith("amq.") or (kind, QueueKey(binding["vhost"], name)) in self._objects
            for kind, name in ends
        )


def digests_after(imported: Item, destination: Item) -> Digests:
    """Return the digests that the entries of an import have at the destination."""
    keys = identities(imported)
    return {key: digest for key, digest in _digests(destination).items() if key in keys}


def identities(definitions: Item) -> set[QueueKey]:
    """Return the keys of the entries' digests."""
    return {_identity(*entry) for entry in _entries(definitions)}


def _as_policy(section: str, item: Item) -> Item:
    """Return the policy or operator policy that an entry holds, or an empty table."""
    if item.get("component") == OPERATOR_POLICY and isinstance(item.get("value"), dict):
        return policy_of(item)
    return item if section == "policies" else {}


def _governs(section: str, item: Item, objects: list[Item]) -> bool:
    """Return whether an entry is a policy that matches one of these queues or exchanges."""
    if policy := _as_policy(section, item):
        with suppress(PatternError):
            pattern = Pattern(policy.get("pattern", ""))
            return any(x["vhost"] == item["vhost"] and pattern.matches(x["name"]) for x in objects)
    return False


def _entries(definitions: Item) -> Iterator[tuple[str, Item]]:
    return ((section, item) for section in _SECTIONS for item in definitions.get(section, []))


def _digests(definitions: Item) -> Digests:
    return {_identity(section, item): _content(item) for section, item in _entries(definitions)}


def _identity(section: str, item: Item) -> QueueKey:
    vhost = item.get("name" if section == "vhosts" else "vhost", "")
    return QueueKey(vhost, _digest([section, *(item.get(x) or "" for x in IDENTITY_KEYS[section])]))


def _content(item: Item) -> str:
    def stable(table: Item) -> Item:
        return {key: value for key, value in table.items() if key not in _VOLATILE}

    value = item.get("value")
    return _digest(stable(item) | {"value": stable(value) if isinstance(value, dict) else value})


def _digest(value: object) -> str:
    return sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:_DIGEST_LENGTH]
