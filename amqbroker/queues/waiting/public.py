"""The public interface of the waiting messages."""

from amqbroker.queues.waiting.due_tasks import DUE_TASK_DIVISOR
from amqbroker.queues.waiting.groups import (
    NO_KEY,
    MessageGroups,
    blocked_groups,
    format_key,
    key_of,
)
from amqbroker.queues.waiting.retries import (
    attempts_of,
    ensure_retries,
    retries_of,
    retry_now,
    until_eta_ms,
)
from amqbroker.queues.waiting.schedule import NEVER, Schedule
from amqbroker.queues.waiting.skipped import SkippedMessages

__all__ = [
    "DUE_TASK_DIVISOR",
    "NEVER",
    "NO_KEY",
    "MessageGroups",
    "Schedule",
    "SkippedMessages",
    "attempts_of",
    "blocked_groups",
    "ensure_retries",
    "format_key",
    "key_of",
    "retries_of",
    "retry_now",
    "until_eta_ms",
]
