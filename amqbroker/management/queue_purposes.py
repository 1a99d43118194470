"""Infers what a queue without consumers is for, and so whether its backlog is an outage.

No queue declares its purpose, so it is inferred from the queue's name, its options and its first
message. If in doubt, a queue is a work queue: a false alarm is better than a hidden outage.
docs/internals/RUNBOOK.md states the rules for operators.
"""

from __future__ import annotations

import re
from typing import Final

from amqbroker.queues.dead_letters import MARKER_HEADER, X_DEATH, has_dead_letter_marker
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules import NO_LIMIT
from amqbroker.wire.properties import headers_of

WORK: Final = "work"
DEAD_LETTERS: Final = "dead_letters"
# The replies or task results for one client.
REPLIES: Final = "replies"
# Messages that are meant to expire into another queue, as in Celery's native delayed delivery.
DELAYS: Final = "delays"

# The names that the broker, Celery and most RPC libraries generate.
_GENERATED_NAME: Final = re.compile(
    r"^amq\.gen-|\.pidbox$|[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}", re.IGNORECASE
)
# The last alternative covers MassTransit, Dramatiq and Symfony Messenger.
_DEAD_LETTER_NAME: Final = re.compile(
    r"(?<![a-z])(dl[qx]|dead[-_.]?letters?|parking[-_.]?lot|poison)(?![a-z])"
    r"|(_error|_skipped|\.xq|^failed|(?<![a-z])dead)$",
    re.IGNORECASE,
)
_DELAY_NAME: Final = re.compile(r"delay|retry|retries|wait|backoff|schedul", re.IGNORECASE)


def purpose_of(queue: Queue, held_dead_letters: bool) -> str:
    """Return the purpose of a queue that has ready messages and no consumers.

    `held_dead_letters` is the previous verdict, which stands while the messages are paged out.
    """
    rules, head = queue.rules, _first_loaded(queue)
    is_temporary = queue.auto_delete or rules.expires_ms != NO_LIMIT
    if queue.owner != 0 or (is_temporary and _GENERATED_NAME.search(queue.name)):
        return REPLIES
    expires = rules.message_ttl_ms != NO_LIMIT or (head is not None and head.expires_at != 0)
    if expires and is_for_delays(queue):
        return DELAYS
    if _is_unused(queue) and _DEAD_LETTER_NAME.search(queue.name):
        return DEAD_LETTERS
    if head is None:
        return DEAD_LETTERS if held_dead_letters else WORK
    return DEAD_LETTERS if _is_parked(queue, head.message.header) else WORK


def is_for_delays(queue: Queue) -> bool:
    """Return whether dead-lettering seems to be the only way in which messages are to leave."""
    has_target = queue.rules.dead_letter_exchange is not None
    return has_target and _is_unused(queue) and _DELAY_NAME.search(queue.name) is not None


def _is_unused(queue: Queue) -> bool:
    """Return whether no consumer has received a message since this node began to serve it."""
    traffic = queue.traffic
    return not queue.consumers.all and traffic.delivered == 0 and traffic.delivered_no_ack == 0


def _first_loaded(queue: Queue) -> QueueEntry | None:
    """Return the first ready entry whose message is in memory."""
    for line in queue.lines():
        for entry in line.ready.first(1):
            if not entry.message.is_evicted():
                return entry
    return None


def _is_parked(queue: Queue, header: bytes) -> bool:
    """Return whether a message is a dead letter, and not a retry or a delayed task that is due."""
    if not has_dead_letter_marker(header):
        return False
    headers = headers_of(header) or {}
    deaths = headers.get(X_DEATH)
    if not isinstance(deaths, list):
        return False
    sources = [str(death.get("queue")) for death in deaths if isinstance(death, dict)]
    if queue.name in sources:
        return False
    if headers.get(MARKER_HEADER) != "expired":
        return True
    return _is_unused(queue) and not _DELAY_NAME.search(str(headers.get("x-last-death-queue")))
