"""Infers what a queue without consumers is for, and so whether its backlog is an outage.

No queue declares its purpose, so it is inferred from the queue's name, its options, and its oldest
and newest messages. If in doubt, it is a work queue: a false alarm is better than a hidden outage.
docs/reference/FINDINGS.md states the rules for operators.
"""

import re
from enum import StrEnum
from typing import Final

from amqbroker.queues.dead_letters.public import (
    MARKER_HEADER,
    MOVED_FIELD,
    X_DEATH,
    has_dead_letter_marker,
)
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import ERROR_QUEUE_ENDINGS
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import NO_LIMIT
from amqbroker.queues.statistics.ledger import is_for_one_client
from amqbroker.wire.properties import headers_of


class Purpose(StrEnum):
    """What a queue's messages are."""

    WORK = "work"
    DEAD_LETTERS = "dead_letters"
    # The replies or task results for one client.
    REPLIES = "replies"
    # Messages that are meant to expire into another queue, as in Celery's native delayed delivery.
    DELAYS = "delays"


_DEAD_LETTER_NAME: Final = re.compile(
    r"(?<![a-z])(dl[qx]|dead[-_.]?letters?|parking[-_.]?lot|parked|poison)(?![a-z])"
    rf"|({ERROR_QUEUE_ENDINGS}|(?<![a-z])(dead|expired))$",
    re.IGNORECASE,
)
_DELAY_NAME: Final = re.compile(
    r"delay|retry|retries|wait|backoff|sched|[-_.][0-9]+(ms|s|sec|m|min|h)$", re.IGNORECASE
)


def purpose_of(queue: Queue, held_dead_letters: bool) -> Purpose:
    """Return the purpose of a queue that has ready messages and no consumers.

    `held_dead_letters` is the previous verdict, which stands while the newest are paged out.
    """
    rules, ends = queue.rules, _loaded_ends(queue)
    if is_for_one_client(queue):
        return Purpose.REPLIES
    expires = rules.message_ttl_ms != NO_LIMIT or any(entry.expires_at != 0 for entry in ends)
    if expires and is_for_delays(queue):
        return Purpose.DELAYS
    deaths = [_latest_death(queue, entry.message.header) for entry in ends]
    if _DEAD_LETTER_NAME.search(queue.name):
        is_parked = _is_unused(queue) or (all(deaths) if deaths else held_dead_letters)
    else:
        # Expiry is also how a delay queue hands over work that is due.
        have_failed = all(reason not in ("", "expired") for reason in deaths)
        is_known = held_dead_letters or (bool(deaths) and _are_newest_loaded(queue))
        is_parked = _is_unused(queue) and have_failed and is_known
    return Purpose.DEAD_LETTERS if is_parked else Purpose.WORK


def drops_on_purpose(queue: Queue) -> bool:
    """Return whether losing messages to a TTL or a length limit is normal for a queue."""
    keeps_last_value = queue.rules.max_length == 1
    return (
        keeps_last_value or is_for_one_client(queue) or bool(_DEAD_LETTER_NAME.search(queue.name))
    )


def is_for_delays(queue: Queue) -> bool:
    """Return whether dead-lettering seems to be the only way in which messages are to leave."""
    has_target = queue.rules.dead_letter_exchange is not None
    return has_target and _is_unused(queue) and has_delay_name(queue.name)


def has_delay_name(name: str) -> bool:
    return _DELAY_NAME.search(name) is not None


def _is_unused(queue: Queue) -> bool:
    """Return whether the queue has had no consumer since this node began to serve it."""
    return not queue.consumers.all and not queue.consumers.had_consumer


def _loaded_ends(queue: Queue) -> list[QueueEntry]:
    """Return the oldest and the newest ready entry of each line, as far as they are in memory."""
    ends = [
        entry
        for line in queue.lines()
        for entry in (*line.ready.first(1), line.ready.last_appended())
    ]
    return [entry for entry in ends if entry is not None and not entry.message.is_evicted()]


def _are_newest_loaded(queue: Queue) -> bool:
    lists = [line.ready for line in queue.lines()]
    return all(ready.on_disk_count == 0 or ready.last_appended() is not None for ready in lists)


def _latest_death(queue: Queue, header: bytes) -> str:
    """Return why a message was last dead-lettered; "" if it never was, or is to be tried again."""
    if not has_dead_letter_marker(header):
        return ""
    headers = headers_of(header) or {}
    deaths = headers.get(X_DEATH)
    if not isinstance(deaths, list):
        return ""
    tables = [death for death in deaths if isinstance(death, dict)]
    is_retry = any(death.get("queue") == queue.name for death in tables)
    was_moved = bool(tables) and MOVED_FIELD in tables[0]
    return "" if is_retry or was_moved else str(headers.get(MARKER_HEADER, ""))
