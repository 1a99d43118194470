"""Adapts an import to a controller of release 0.10, during a rolling upgrade."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from amqbroker.config.hashes import stored_hash
from amqbroker.management.definitions.export import (
    NATIVE_HASH_FIELD,
    SECTIONS,
    VHOST_SECTIONS,
    has_native_hash,
)
from amqbroker.management.errors import REFUSED, ManagementError


def for_older_controller(document: Mapping[str, Any], vhost: str) -> dict[str, Any]:
    """Return a document that has the same effect there, or raise ManagementError.

    That release imports each entry into the virtual host that it names, and has a field of its own
    for argon2id hashes.
    """
    if vhost and any(_is_outside(vhost, *each) for each in _entries(document)):
        raise ManagementError(
            REFUSED,
            f"the definitions describe more than the virtual host '{vhost}', and the controller's "
            "release would change that too: finish the upgrade, or remove the other entries and "
            "the fields `vhost`",
        )
    users = document.get("users")
    if not isinstance(users, list):
        return dict(document)
    return {**document, "users": list(map(_with_native_field, users))}


def _entries(document: Mapping[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for section in SECTIONS:
        if isinstance(entries := document.get(section), list):
            yield from ((section, each) for each in entries if isinstance(each, dict))


def _is_outside(vhost: str, section: str, entry: dict[str, Any]) -> bool:
    default = vhost if section in VHOST_SECTIONS else None
    return bool(entry.get("name" if section == "vhosts" else "vhost", default) != vhost)


def _with_native_field(user: object) -> object:
    if not isinstance(user, dict) or not has_native_hash(user):
        return user
    return user | {"password_hash": "", NATIVE_HASH_FIELD: stored_hash(user["password_hash"])}
