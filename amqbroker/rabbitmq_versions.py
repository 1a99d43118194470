"""The differences between the versions of RabbitMQ that matter to imports, links and migrations.

interop/rabbitmq_versions checks these tables against real servers. The entries for 4.4 come from
its source. A version after NEWEST_VERSION is taken to behave like that one.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from amqbroker.queue_options import CLASSIC, QUORUM, STREAM

# A major and a minor version number.
type Version = tuple[int, int]

OLDEST_VERSION: Final[Version] = (3, 10)
NEWEST_VERSION: Final[Version] = (4, 4)
# The global parameter in which `migrate` records what it has imported, by virtual host.
MIGRATED_PARAMETER: Final = "migrated_definitions"


class Span(NamedTuple):
    """The versions from `since` on, up to but not including `before`."""

    since: Version = (0, 0)
    before: Version = (1000, 0)

    def has(self, version: Version) -> bool:
        return self.since <= version < self.before


def parse_version(text: object) -> Version | None:
    """Return the version with which a text starts, or None."""
    found = re.match(r"([0-9]{1,3})\.([0-9]{1,3})(?![0-9])", str(text))
    return (int(found[1]), int(found[2])) if found else None


def _each(names: str, span: Span) -> dict[str, Span]:
    return dict.fromkeys(names.split(), span)


ALL_VERSIONS: Final = Span()

# A quorum queue has a default delivery limit, and priorities.
LIMITS_DELIVERIES: Final = Span(since=(4, 0))
HAS_QUORUM_PRIORITIES: Final = Span(since=(4, 0))
# Classic queues may store their acks late.
DELAYS_ACKS: Final = Span(before=(4, 0))
# An error that names a character beyond Latin-1 closes the connection instead.
QUOTES_ONLY_LATIN_1: Final = Span(before=(4, 0))
# A policy's `apply-to` can name a queue type.
HAS_TYPED_POLICIES: Final = Span(since=(3, 12))
PROTECTS_VHOSTS: Final = Span(since=(4, 0))
# The exchange type x-modulus-hash needs no plugin.
HAS_MODULUS_HASH: Final = Span(since=(4, 3))
READS_PBKDF2: Final = Span(since=(4, 4))
# By default, a queue may be neither durable nor exclusive.
HAS_TRANSIENT_QUEUES: Final = Span(before=(4, 3))
# Connections are listed even if statistics are disabled.
ALWAYS_LISTS_CONNECTIONS: Final = Span(before=(4, 3))

_MIRRORING: Final = "ha-mode ha-params ha-sync-mode ha-promote-on-shutdown ha-promote-on-failure"
_RETRIES: Final = "delayed-retry-type delayed-retry-min delayed-retry-max"

# In the following tables, `KEY=VALUE` stands for one value of a key.

# The versions that reject a key of a policy or a parameter.
REJECTED_KEYS: Final[dict[str, Span]] = {
    **_each("consumer-timeout", Span(before=(3, 12))),
    **_each("target-group-size stream-filter-size-bytes", Span(before=(3, 13))),
    **_each("delivery-limit=-1 src-predeclared dest-predeclared", Span(before=(4, 0))),
    **_each("internal internal_owner", Span(before=(4, 1))),
    **_each("src-protocol=local dest-protocol=local", Span(before=(4, 2))),
    **_each(f"{_RETRIES} consumer-disconnected-timeout src-consumer-name", Span(before=(4, 3))),
    **_each(f"{_MIRRORING} ha-sync-batch-size", Span(since=(4, 0))),
    **_each("queue-master-locator", Span(since=(4, 3))),
}
# The versions that reject further keys in an operator policy.
REJECTED_OPERATOR_KEYS: Final[dict[str, Span]] = _each(
    f"{_MIRRORING} queue-version overflow", Span(before=(3, 12))
)

_ONLY_FOR_QUORUM_QUEUES: Final = _each(
    f"{_RETRIES} consumer-timeout consumer-disconnected-timeout", Span(since=(4, 3))
)
# The versions that reject a queue for an argument, without its `x-`. Unknown ones are ignored.
REJECTED_ARGUMENTS: Final[dict[str, dict[str, Span]]] = {
    CLASSIC: {
        **_each("delivery-limit", ALL_VERSIONS),
        **_each("queue-leader-locator", Span(before=(4, 0))),
        **_each("queue-master-locator queue-version=1", Span(since=(4, 3))),
        **_ONLY_FOR_QUORUM_QUEUES,
    },
    QUORUM: {},
    STREAM: _ONLY_FOR_QUORUM_QUEUES,
}

_ONLY_FOR_STREAMS: Final = "max-age stream-max-segment-size-bytes initial-cluster-size"
_IN_MEMORY: Final = "max-in-memory-length max-in-memory-bytes"
# The versions in which a queue type passes over a policy that has a key, and takes the next one.
# Source: `unsupported_policies` in the `capabilities` of each type.
UNSUPPORTED_POLICY_KEYS: Final[dict[str, dict[str, Span]]] = {
    CLASSIC: {
        **_each(f"{_ONLY_FOR_STREAMS} delivery-limit dead-letter-strategy", ALL_VERSIONS),
        **_each(f"{_IN_MEMORY} target-group-size", Span(since=(3, 12))),
        **_each("queue-leader-locator", Span(before=(4, 0))),
    },
    QUORUM: _each(
        f"{_ONLY_FOR_STREAMS} {_MIRRORING} queue-mode queue-master-locator", ALL_VERSIONS
    ),
    STREAM: _each(
        f"{_MIRRORING} {_IN_MEMORY} expires message-ttl dead-letter-exchange max-length overflow"
        " dead-letter-routing-key dead-letter-strategy delivery-limit queue-mode"
        " queue-master-locator target-group-size",
        ALL_VERSIONS,
    ),
}


def is_listed(table: Mapping[str, Span], version: Version, key: str, value: object) -> bool:
    """Return whether a table has a key, or this value of the key, for a version."""
    span = table.get(key) or table.get(f"{key}={value}")
    return span is not None and span.has(version)
