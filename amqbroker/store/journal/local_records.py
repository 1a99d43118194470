"""Node-local records: definitions that belong to one node, and are never sent to the others."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.store.journal.journal import Journal

# The first byte of a node-local record's key. core/definitions/encoding.py lists the other kinds of
# keys.
LOCAL_KIND: Final = b"n"


def local_key(name: str) -> bytes:
    """Return the journal key of the node-local record with this name."""
    encoded = name.encode()
    return LOCAL_KIND + bytes([len(encoded)]) + encoded


def local_records(definitions: Mapping[bytes, bytes]) -> dict[str, bytes]:
    """Return the node-local records among a journal's definitions, by name."""
    return {
        key[2 : 2 + key[1]].decode("utf-8", "surrogateescape"): value
        for key, value in definitions.items()
        if key[:1] == LOCAL_KIND
    }


def write_local_record(
    journal: Journal, name: str, value: bytes | None, *, can_wait: bool = False
) -> i64:
    """Write a record, or delete it if `value` is None, and return the position to wait for.

    With `can_wait`, the record does not cause a disk write of its own.
    """
    return journal.define_local(local_key(name), value, can_wait=can_wait)


def sync_settlements(journal: Journal) -> None:
    """Make the next batch write and sync the pending settlements, and count as a position.

    Settlements alone do neither, so this adds the deletion of a record that never exists.
    """
    write_local_record(journal, "sync", None)
