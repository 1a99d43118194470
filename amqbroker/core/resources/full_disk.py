"""Handles a full disk: publishers are blocked, consumers free space, and writes are retried.

The journal keeps the data that could not be written. Records that free space are written
immediately where possible. All other data is retried every second if the measured free space is
sufficient. It is also retried occasionally when free space seems insufficient, because the
measurement can be misleading under disk quotas.
"""

from typing import TYPE_CHECKING, Final, final, override

from amqbroker.queues.paging.memory import FileRead, ReadRequest
from amqbroker.queues.paging.page_in import messages_read
from amqbroker.runtime import log
from amqbroker.runtime.timers import TimerTarget
from amqbroker.store.disk import NO_INODES

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

RETRY_INTERVAL_S: Final = 1.0
# Every fifth retry attempts all writes, even if the measured free space seems insufficient.
FORCED_RETRY_INTERVAL: Final = 5
# Extra free space required before writes are retried, to allow for file system overhead.
SPARE_BYTES: Final = 64 * 1024


@final
class WriteRetryTimer(TimerTarget):
    """A timer that retries failed journal writes every second until the disk is no longer full."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._retry_count = 0

    @override
    def on_timer(self, kind: int, now: float) -> None:
        broker = self._broker
        journal = broker.journal
        if not journal.is_disk_full():
            return
        self._retry_count += 1
        fits = broker.alarms.disk_free_bytes >= journal.needed_disk_bytes() + SPARE_BYTES
        journal.retry(tries_all=fits or self._retry_count % FORCED_RETRY_INTERVAL == 0)
        broker.timers.set(now + RETRY_INTERVAL_S, self, kind)


def on_disk_full(broker: Broker, reason: str) -> None:
    """Handle a journal write that failed because the disk is full, and raise the disk alarm."""
    broker.journal.on_disk_full(reason)
    if broker.journal.broken or broker.alarms.disk_full:
        return
    broker.alarms.lacks_inodes = reason.endswith(NO_INODES)
    remedy = "Delete other files" if broker.alarms.lacks_inodes else "Free some space"
    broker.log(
        log.ERROR,
        f"the disk is full: {reason}. {remedy}. Until then publishers are blocked; their "
        "messages are not lost, and are confirmed once space is available",
        event="disk_full",
    )
    broker.alarms.disk_full = True
    broker.alarms_changed()
    for line in broker.memory.writing_lines + broker.memory.next_batch_lines:
        line.queue.wake()
    broker.timers.set(broker.now + RETRY_INTERVAL_S, WriteRetryTimer(broker), 0)


def serve_unwritten_reads(broker: Broker) -> list[FileRead]:
    """Serve read requests from memory where the full disk has prevented writing the data.

    Return the requests that must still be read from disk.
    """
    memory = broker.memory
    outbox = memory.outbox
    remaining: list[FileRead] = []
    # Serving a request may append a new request to `memory.reads` during this loop.
    for request in memory.reads:
        data = outbox.read_unwritten(request.name, request.offset, request.length)
        if data is None or not isinstance(request, ReadRequest):
            remaining.append(request)
        else:
            messages_read(broker.context, request, data, "")
    memory.reads = []
    return remaining


def clear_alarm_if_recovered(broker: Broker) -> None:
    """Clear the disk-full alarm after a successful write, if no data is left to retry."""
    if broker.alarms.disk_full and not broker.journal.is_disk_full() and not broker.journal.broken:
        broker.log(log.INFO, "the disk has free space again: all pending messages were written")
        broker.alarms.disk_full = broker.alarms.lacks_inodes = False
        broker.alarms_changed()
