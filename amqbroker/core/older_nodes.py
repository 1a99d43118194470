"""Prevents a cluster from using features that one of its nodes is too old to support.

A node ignores features that its release does not support, so it could lead a queue without
enforcing one of its rules. A feature is therefore refused while such a node is a member or may
rejoin, and such a node is refused while the feature is in use. A definition that uses a new feature
has a `needs` field with the first release that supports it.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.encoding import REQUIRED_RELEASE_FIELD, KeyReader
from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Exchange, Table
from amqbroker.releases import release_for, release_for_argument
from amqbroker.wire.tables import decode_table

if TYPE_CHECKING:
    from amqbroker.core.cluster_api import ClusterApi

# The `needs` field name as encoded in a field table, for searching definitions without decoding.
_ENCODED_NEEDS_FIELD: Final = b"\x05needs"
_KIND_NAMES: Final = {
    encoding.EXCHANGE_KIND: "exchange",
    encoding.QUEUE_KIND: "queue",
    encoding.POLICY_KIND: "policy",
    encoding.OPERATOR_POLICY_KIND: "operator policy",
}


def first_unsupported_feature(cluster: ClusterApi | None, names: Iterable[str]) -> tuple[str, str]:
    """Return the first feature in `names` that some node may not support, and the reason.

    Return two empty strings if every node supports every feature.
    """
    for name in names:
        reason = unsupported_reason(cluster, release_for([name]))
        if reason:
            return name, reason
    return "", ""


def check_arguments(cluster: ClusterApi | None, resource: str, arguments: Table) -> None:
    """Raise 406 for a queue argument that some cluster node may not support."""
    for name, value in arguments.items():
        reason = unsupported_reason(cluster, release_for_argument(name, value))
        if reason:
            raise precondition_failed(
                f"invalid arg '{name}' for {resource}: {reason}", f"{resource}: {name}: {reason}"
            )


def check_exchange_type(cluster: ClusterApi | None, exchange: Exchange) -> None:
    """Raise 406 for an exchange whose type some cluster node may not support."""
    reason = unsupported_reason(cluster, exchange.first_release)
    if reason:
        raise precondition_failed(f"unsupported exchange type '{exchange.type_name}': {reason}")


def unsupported_reason(cluster: ClusterApi | None, release: int) -> str:
    if cluster is None or release == 0:
        return ""
    return cluster.why_too_old(release, include_stopped=True)


def first_unsupported_definition(stored: Iterable[tuple[bytes, bytes]], release: int) -> str:
    """Describe the first stored definition that `release` does not support, or return ""."""
    for key, value in stored:
        if _ENCODED_NEEDS_FIELD in value:
            needed = decode_table(value, 0).get(REQUIRED_RELEASE_FIELD)
            if isinstance(needed, int) and needed > release:
                return _describe_definition(key)
    return ""


def _describe_definition(key: bytes) -> str:
    reader = KeyReader(key)
    name = reader.name()
    if reader.kind == encoding.PARAMETER_KIND:
        return f"{reader.name()} '{reader.name()}' in vhost '{name}'"
    if reader.kind in _KIND_NAMES:
        return f"{_KIND_NAMES[reader.kind]} '{reader.name()}' in vhost '{name}'"
    return f"{'user' if reader.kind == encoding.USER_KIND else 'vhost'} '{name}'"
