"""Release numbers, and the first release that supports each option and limit.

A cluster can mix releases (core/older_nodes.py), and a data directory outlives the release that
wrote it (queues/rules/settings.py). Both cases need to know which features an older release
ignores.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from amqbroker.queue_options import ARGUMENTS, OPTIONS, STREAM

STREAMS_RELEASE: Final = 4
# The first release that compares disks after a restart (cluster/membership/witnesses.py).
WITNESS_RELEASE: Final = 5
# The first release that saves the progress of links (transfer/relay/progress.py).
LINK_PROGRESS_RELEASE: Final = 5
# The first release that finishes interrupted deletions (core/topology/deletions.py).
DELETION_INTENTS_RELEASE: Final = 5
PUBLISH_LIMITS: Final = ("max-publish-rate", "max-publish-byte-rate")
# Maps each feature to the first release that supports it. Queue arguments appear without their `x-`
# prefix. Features that are not listed exist in every release.
FIRST_RELEASE_BY_FEATURE: Final[dict[str, int]] = {
    **{name: option.first_release for name, option in OPTIONS.items() if option.first_release},
    **dict.fromkeys(PUBLISH_LIMITS, 3),
}


def release_of(version: str) -> int:
    """Return a version's release number: 3 for 0.3.1, 102 for 1.2.0, and 0 if it is malformed."""
    numbers = version.split(".")
    if len(numbers) < 2 or not (numbers[0].isdecimal() and numbers[1].isdecimal()):
        return 0
    return 100 * int(numbers[0]) + int(numbers[1])


def release_for(names: Iterable[str]) -> int:
    """Return the first release that supports all these features; 0 if every release does."""
    return max(
        [FIRST_RELEASE_BY_FEATURE.get(name.removeprefix("x-"), 0) for name in names], default=0
    )


def release_for_argument(name: str, value: object) -> int:
    """Return the first release that supports this queue argument with this value."""
    if name == "x-queue-type" and value == STREAM:
        return STREAMS_RELEASE
    release = release_for([name])
    if isinstance(value, list) and name in ARGUMENTS:
        return max(release, ARGUMENTS[name].first_release_with_list)
    return release
