"""The releases of the broker, and the first one that knows an argument, a limit or a command.

Nodes of several releases may be in one cluster (core/older_nodes.py), and data folders outlive the
release that wrote them (queues/settings.py). Both must know which arguments a release ignores.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

PUBLISH_LIMITS: Final = ("max-publish-rate", "max-publish-byte-rate")
# Arguments of queues without their `x-`, settings of policies, limits, and commands. All others are
# as old as the broker.
SINCE: Final[dict[str, int]] = {
    **dict.fromkeys(PUBLISH_LIMITS, 3),
    **dict.fromkeys(("delayed-retry-type", "delayed-retry-min", "delayed-retry-max"), 3),
    "delayed-retry-multiplier": 3,
    **dict.fromkeys(("message-deduplication", "deduplication-header"), 3),
    **dict.fromkeys(("cache-ttl", "cache-size"), 3),
    **dict.fromkeys(("group-header", "group-limit"), 3),
    "relaxed-checks-on-redeclaration": 3,
    **dict.fromkeys(("change_queue", "pause_queue", "resume_queue"), 3),
}


def release_of(version: str) -> int:
    """The number of a version's release: 3 for 0.3.1, and 102 for 1.2.0; 0 if it is not known."""
    numbers = version.split(".")
    if len(numbers) < 2 or not (numbers[0].isdecimal() and numbers[1].isdecimal()):
        return 0
    return 100 * int(numbers[0]) + int(numbers[1])


def release_for(names: Iterable[str]) -> int:
    """The first release that knows all of these; 0 if all do."""
    return max([SINCE.get(name.removeprefix("x-"), 0) for name in names], default=0)


def release_for_argument(name: str, value: object) -> int:
    """The first release that knows this argument of a queue with this value; 0 if all do."""
    if name == "x-deduplication-header" and isinstance(value, list):
        return 4
    return release_for([name])
