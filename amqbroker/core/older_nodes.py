"""Nodes of earlier releases in a cluster, and the features that they do not know.

A node ignores what its release does not know: it would lead a queue without one of its rules. So a
feature is refused while such a node is in the cluster, and such a node while the feature is used.
The definition that uses it says so: its field `needs` is the first release that knows the feature.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from amqbroker.core import definitions
from amqbroker.core.definitions import NEEDS, KeyReader
from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Table
from amqbroker.releases import release_for, release_for_argument
from amqbroker.wire.tables import decode_table

if TYPE_CHECKING:
    from amqbroker.core.cluster_api import ClusterApi

# The name of the field as it stands in a definition.
_FIELD: Final = b"\x05needs"
_KINDS: Final = {
    definitions.EXCHANGE_KIND: "exchange",
    definitions.QUEUE_KIND: "queue",
    definitions.POLICY_KIND: "policy",
    definitions.OPERATOR_POLICY_KIND: "operator policy",
}


def first_refused(others: ClusterApi | None, names: Iterable[str]) -> tuple[str, str]:
    """The first of these (releases.py) that a node of the cluster may not know, and why; two empty
    texts if all do."""
    for name in names:
        reason = _lacks(others, release_for([name]))
        if reason:
            return name, reason
    return "", ""


def check_arguments(others: ClusterApi | None, resource: str, arguments: Table) -> None:
    """Raise 406 for an argument of a queue that a node of the cluster may not know."""
    for name, value in arguments.items():
        reason = _lacks(others, release_for_argument(name, value))
        if reason:
            raise precondition_failed(
                f"invalid arg '{name}' for {resource}: {reason}", f"{resource}: {name}: {reason}"
            )


def _lacks(others: ClusterApi | None, release: int) -> str:
    return others.lacks_release(release) if others is not None and release > 0 else ""


def first_unknown(found: Iterable[tuple[bytes, bytes]], release: int) -> str:
    """The first of these definitions, keys and values, that a node of this release would not carry
    out, in words; empty if there is none."""
    for key, value in found:
        if _FIELD in value:
            needed = decode_table(value, 0).get(NEEDS)
            if isinstance(needed, int) and needed > release:
                return _words(key)
    return ""


def _words(key: bytes) -> str:
    reader = KeyReader(key)
    name = reader.name()
    if reader.kind in _KINDS:
        return f"{_KINDS[reader.kind]} '{reader.name()}' in vhost '{name}'"
    return f"{'user' if reader.kind == definitions.USER_KIND else 'vhost'} '{name}'"
