"""Release numbers, and the first release that supports each feature.

A cluster can mix releases (core/older_nodes.py), and a data directory outlives the release that
wrote it (queues/rules/settings.py). Both cases need to know which features an older release
ignores. Queue options, commands and columns name their release where they are declared.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from amqbroker.queue_options import ARGUMENTS, OPTIONS, STREAM

# Each constant is the first release (3 means 0.3) that has the behaviour in its comment.

# Changes the settings of an existing queue (queues/rules/settings.py).
QUEUE_SETTINGS_RELEASE: Final = 3
# Enforces PUBLISH_LIMITS (auth/publish_limits.py).
PUBLISH_LIMITS_RELEASE: Final = 3

# Reads every JSON object of a forwarded command (admin/call_arguments.py).
ALL_ARGUMENTS_RELEASE: Final = 4
# Knows the packet APPEND_RUN.
APPEND_RUNS_RELEASE: Final = 4
# Responds to commit checks (sessions/transactions/commit_checks.py).
COMMIT_CHECKS_RELEASE: Final = 4
# Acts for an external user of another node (auth/backends.py).
EXTERNAL_USERS_RELEASE: Final = 4
# Runs the shovels and federation links that parameters describe.
LINKS_RELEASE: Final = 4
# Accepts claims (reports of a client's unsettled messages) for unreplicated queues.
RESERVATIONS_RELEASE: Final = 4
# Knows the queue type `stream`.
STREAMS_RELEASE: Final = 4
# Answers the packet TIME_REQUEST.
TIME_REQUESTS_RELEASE: Final = 4
# Ignores unknown kinds of findings in its web UI (management/findings/kinds.py).
UNKNOWN_KINDS_RELEASE: Final = 4
# Reports unreplicated queues as a finding.
UNREPLICATED_FINDING_RELEASE: Final = 4

# Finishes interrupted deletions (core/topology/deletions.py).
DELETION_INTENTS_RELEASE: Final = 5
# Saves the progress of links (transfer/relay/progress.py).
LINK_PROGRESS_RELEASE: Final = 5
# As the controller, can rebalance the leaders of the draining nodes alone.
ONLY_DRAINING_RELEASE: Final = 5
# Has the command `list_queue_values`.
QUEUE_VALUES_RELEASE: Final = 5
# Compares disks after a restart (cluster/membership/witnesses.py).
WITNESS_RELEASE: Final = 5

# Finds text that JSON has escaped (transfer/body_text.py).
ESCAPED_TEXT_RELEASE: Final = 6
# Delivers against credit under a channel's prefetch limit (sessions/remote/shared_prefetch.py).
PREFETCH_CREDIT_RELEASE: Final = 6
# Knows the settlement CONSUMER_LEFT (sessions/remote/remote_sessions.py).
LEFT_CONSUMERS_RELEASE: Final = 6
# Has zones, and limits the rate at which it copies a moving replica (cluster/rebalance.py).
REPLICA_MOVES_RELEASE: Final = 6
# Stores and replicates the state of queues (queues/stored_state.py).
STORED_STATE_RELEASE: Final = 6
# The claim of a named stream consumer lists its unsettled offsets.
HELD_OFFSETS_RELEASE: Final = 6
# Reports lag, and knows demoted members (cluster/membership/laggards.py).
DEMOTION_RELEASE: Final = 6
# Knows the packet DELETED.
DELETED_RELEASE: Final = 6
# Requeues a list of deliveries in one step (`RemoteSession.requeue`).
REQUEUE_LISTS_RELEASE: Final = 6
# Runs a shovel from a local stream on the controller even if it has no `x-stream-offset`.
DETECTED_STREAMS_RELEASE: Final = 6

# The releases that each append their own JSON object to a forwarded command.
ARGUMENT_RELEASES: Final = (3, 4, 5, 6)
# A command or argument added in this release or later is forwarded to a queue's leader only after
# checking that the leader's version supports it.
FIRST_VERSION_CHECKED_RELEASE: Final = 4

PUBLISH_LIMITS: Final = ("max-publish-rate", "max-publish-byte-rate")
# Maps each feature to the first release that supports it. Queue arguments appear without their `x-`
# prefix. Features that are not listed exist in every release.
FIRST_RELEASE_BY_FEATURE: Final[dict[str, int]] = {
    **{name: option.first_release for name, option in OPTIONS.items() if option.first_release},
    **dict.fromkeys(PUBLISH_LIMITS, PUBLISH_LIMITS_RELEASE),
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
