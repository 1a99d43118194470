"""Prevents a cluster from using features that one of its nodes is too old to support.

A node ignores features that its release does not support, so it could lead a queue without
enforcing one of its rules. A feature is therefore refused while such a node is a member, and such a
node is refused while the feature is in use. A definition that uses a new feature has a `needs`
field with the first release that supports it.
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

# The encoded field name, for a quick search without decoding the definition.
_FIELD: Final = b"\x05needs"
_KINDS: Final = {
    definitions.EXCHANGE_KIND: "exchange",
    definitions.QUEUE_KIND: "queue",
    definitions.POLICY_KIND: "policy",
    definitions.OPERATOR_POLICY_KIND: "operator policy",
}


def first_unsupported_feature(cluster: ClusterApi | None, names: Iterable[str]) -> tuple[str, str]:
    """Return the first of these features (releases.py) that a node may not support, and why.

    Return two empty strings if all nodes support all of them.
    """
    for name in names:
        reason = _unsupported_reason(cluster, release_for([name]))
        if reason:
            return name, reason
    return "", ""


def check_arguments(cluster: ClusterApi | None, resource: str, arguments: Table) -> None:
    """Raise 406 for a queue argument that some cluster node may not support."""
    for name, value in arguments.items():
        reason = _unsupported_reason(cluster, release_for_argument(name, value))
        if reason:
            raise precondition_failed(
                f"invalid arg '{name}' for {resource}: {reason}", f"{resource}: {name}: {reason}"
            )


def _unsupported_reason(cluster: ClusterApi | None, release: int) -> str:
    return cluster.why_unsupported(release) if cluster is not None and release > 0 else ""


def first_unsupported_definition(stored: Iterable[tuple[bytes, bytes]], release: int) -> str:
    """Describe the first of these definitions that `release` does not support; "" if none."""
    for key, value in stored:
        if _FIELD in value:
            needed = decode_table(value, 0).get(NEEDS)
            if isinstance(needed, int) and needed > release:
                return _describe(key)
    return ""


def _describe(key: bytes) -> str:
    reader = KeyReader(key)
    name = reader.name()
    if reader.kind in _KINDS:
        return f"{_KINDS[reader.kind]} '{reader.name()}' in vhost '{name}'"
    return f"{'user' if reader.kind == definitions.USER_KIND else 'vhost'} '{name}'"
