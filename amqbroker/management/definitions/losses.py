"""Queues that will keep or refuse other messages than an imported document says.

Most of what an import cannot honour harms nobody. This may: whoever relies on a limit, on a dead
letter or on a route should hear of it last, and by the names of the queues.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, final

from amqbroker.queue_options import DEFAULT_CACHE_TTL_MS, OPTIONS
from amqbroker.queues.arguments import format_value

# The options that determine which messages a queue keeps, without the `x-` prefix.
DECIDING: Final = tuple(
    sorted(name for name, option in OPTIONS.items() if option.affects_retention)
)
# Besides arguments: what is not durable ends with the process.
_DECIDING_KEYS: Final = ("type", "durable", "alternate-exchange", *(f"x-{key}" for key in DECIDING))


@final
class Losses:
    """Resources that lose something that decides about messages, with the reasons."""

    def __init__(self) -> None:
        self._reasons: dict[str, list[str]] = {}

    def add(self, resource: str, reason: str) -> None:
        """One more reason."""
        self._reasons.setdefault(resource, []).append(reason)

    def lines(self) -> list[str]:
        """A line for each resource."""
        return [
            f"other messages are kept or refused: {resource}: {'; '.join(reasons)}"
            for resource, reasons in self._reasons.items()
        ]


def differences(there: Mapping[str, object], wanted: Mapping[str, object]) -> list[str]:
    """The differences that decide about messages between an object that is there and the wanted
    one."""
    return [
        f"{key} stays {format_value(there.get(key, 'unset'))} "
        f"and is not {format_value(wanted.get(key, 'unset'))}"
        for key in _DECIDING_KEYS
        if there.get(key) != wanted.get(key)
    ]


def ids_stay_longer(arguments: Mapping[str, object]) -> str:
    """The reason for a queue that was deduplicated by RabbitMQ's plug-in."""
    ttl_ms = arguments.get("x-cache-ttl", DEFAULT_CACHE_TTL_MS)
    return (
        "RabbitMQ's deduplication plug-in forgets an id when its message leaves the queue, but "
        f"here the id is remembered for {ttl_ms} ms "
        "(x-cache-ttl), and later messages with it are dropped"
    )
