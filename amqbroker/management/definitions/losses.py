"""Queues that will keep or refuse other messages than an imported document says.

Most of what an import cannot honour harms nobody. This may: whoever relies on a limit, on a dead
letter or on a route should hear of it last, and by the names of the queues.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, final

from amqbroker.queues.arguments import flag
from amqbroker.queues.rules import CACHE_TTL_MS

# What decides which messages a queue has. As arguments, they begin with `x-`.
DECIDING: Final = (
    "alternate-exchange",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
    "delivery-limit",
    "expires",
    "max-length",
    "max-length-bytes",
    "message-deduplication",
    "message-ttl",
    "overflow",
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
        f"{key} stays {flag(there.get(key, 'unset'))} and is not {flag(wanted.get(key, 'unset'))}"
        for key in _DECIDING_KEYS
        if there.get(key) != wanted.get(key)
    ]


def ids_stay_longer(arguments: Mapping[str, object]) -> str:
    """The reason for a queue that was deduplicated by RabbitMQ's plug-in."""
    return (
        "RabbitMQ's deduplication plug-in forgets an id when its message leaves the queue, but "
        f"here the id is remembered for {arguments.get('x-cache-ttl', CACHE_TTL_MS)} ms "
        "(x-cache-ttl), and later messages with it are dropped"
    )
