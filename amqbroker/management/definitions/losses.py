"""Warnings about queues that will retain or reject messages differently after an import.

Most unsupported features are harmless, but an application may rely on a length limit, a dead-letter
exchange or a route. These warnings are therefore shown last, and name the affected queues.
"""

from collections.abc import Mapping
from typing import Final, final

from amqbroker.queue_options import DEFAULT_CACHE_TTL_MS, OPTIONS, UNTIL_FINISHED_MODE
from amqbroker.queues.rules.arguments import format_value

# The options that determine which messages a queue keeps, without the `x-` prefix.
RETENTION_OPTIONS: Final = tuple(
    sorted(name for name, option in OPTIONS.items() if option.affects_retention)
)
# The properties and arguments that affect message retention. `durable` is included because a
# transient object is lost at a restart.
_RETENTION_KEYS: Final = (
    "type",
    "durable",
    "alternate-exchange",
    *(f"x-{key}" for key in RETENTION_OPTIONS),
)


@final
class RetentionWarnings:
    """Warnings about resources that will retain messages differently than the document
    specifies.
    """

    def __init__(self) -> None:
        self._reasons: dict[str, list[str]] = {}

    def add(self, resource: str, reason: str) -> None:
        """Record a reason why the resource will retain messages differently."""
        self._reasons.setdefault(resource, []).append(reason)

    def lines(self) -> list[str]:
        """Return one warning line per resource."""
        return [
            f"message retention will differ: {resource}: {'; '.join(reasons)}"
            for resource, reasons in self._reasons.items()
        ]


def retention_differences(
    existing: Mapping[str, object], wanted: Mapping[str, object]
) -> list[str]:
    """Describe each setting that affects message retention and differs from its wanted value."""
    return [
        f"{key} remains {format_value(existing.get(key, 'unset'))} "
        f"instead of {format_value(wanted.get(key, 'unset'))}"
        for key in _RETENTION_KEYS
        if existing.get(key) != wanted.get(key)
    ]


def deduplication_warning(arguments: Mapping[str, object]) -> str:
    """Return a warning that this broker deduplicates differently from RabbitMQ's plugin."""
    ttl_ms = arguments.get("x-cache-ttl", DEFAULT_CACHE_TTL_MS)
    return (
        "RabbitMQ's deduplication plugin forgets an id when its message leaves the queue, but "
        f"here the id is remembered for {ttl_ms} ms "
        "(x-cache-ttl), and later messages with it are dropped. To keep the plugin's behaviour, "
        f"set deduplication-mode to {UNTIL_FINISHED_MODE} in a policy or an operator policy"
    )
