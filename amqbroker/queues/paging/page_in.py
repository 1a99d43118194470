"""Loads paged-out messages back into their queue.

The I/O layer reads part of a segment, and this module decodes it into entries. If another node has
the queue's messages, a reader waits at unreadable data until that node takes over (damage.py).
Otherwise corrupt data is skipped, counted, and logged with its file and offset. A failed read is
retried for a while, because the error may be temporary, and then divided into sectors. A block that
fails authentication is never skipped: its queue waits until the file is restored or the queue is
purged.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, IN_SEGMENT, VOLATILE, WRITTEN, Message
from amqbroker.queues import events
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.paging.damage import has_other_source, report_damaged_segment
from amqbroker.queues.paging.memory import ReadHandler, ReadRequest
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import record
from amqbroker.runtime import log
from amqbroker.runtime.timers import TimerTarget
from amqbroker.store.disk import SECTOR_BYTES
from amqbroker.store.encryption.keyring import SKIP_ADVICE, TAMPERED_BLOCK
from amqbroker.store.format.segment_file import FLAG_DURABLE, FLAG_REDELIVERED, SegmentReader
from amqbroker.store.format.split_block import read_size
from amqbroker.store.segments.backlog import SegmentSlice

if TYPE_CHECKING:
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.queue import Queue
    from amqbroker.store.segments.segment import Segment

# Retry for about a minute, so that a brief disk outage does not lose messages.
READ_ATTEMPTS_MAX: Final = 60
# The maximum number of read attempts for a segment that has already lost messages.
DAMAGED_ATTEMPTS_MAX: Final = 3
READ_RETRY_DELAY_S: Final = 1.0
# The number of retries after which a replicated queue treats a failing read as damage.
REPAIRABLE_RETRIES_MAX: Final = 2
# A read that fails for one of these reasons says nothing about the disk.
RESOURCE_ERRORS: Final = ("Too many open files", "Cannot allocate memory")
MISSING_FILE_ERROR: Final = "No such file or directory"


@final
class ReadRetry(TimerTarget):
    """A timer that retries a failed read."""

    def __init__(self, context: QueueContext, request: ReadRequest) -> None:
        self._context = context
        self._request = request

    @override
    def on_timer(self, kind: int, now: float) -> None:
        self._request.attempts += 1
        self._context.memory.reads.append(self._request)


@final
class SectorReads(ReadHandler):
    """Repeats a failed read sector by sector, and completes it with zeros for the bad sectors."""

    def __init__(self, request: ReadRequest) -> None:
        self._request = request
        self._pieces: list[bytes] = []

    def read_from(self, context: QueueContext, offset: i64) -> None:
        whole = self._request
        length: i64 = min(
            SECTOR_BYTES - offset % SECTOR_BYTES, whole.offset + whole.length - offset
        )
        request = ReadRequest(
            whole.line, SegmentSlice(whole.name, offset, length, whole.generation)
        )
        request.reader = self
        context.memory.reads.append(request)

    @override
    def should_retry(self, request: ReadRequest) -> bool:
        return False

    @override
    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        whole, end = self._request, request.offset + request.length
        self._pieces.append((data or b"").ljust(request.length, b"\0"))
        if end < whole.offset + whole.length:
            self.read_from(context, end)
        else:
            messages_read(context, whole, b"".join(self._pieces), "")


def _reads_by_sector(context: QueueContext, request: ReadRequest, reason: str) -> bool:
    """Start reading the intact sectors of a failed read. Return False if no sector is to blame."""
    queue_log = request.line.log
    backlog = request.line.backlog if queue_log is None else queue_log.backlog
    segment = None if backlog is None else backlog.segment_named(request.name)
    if segment is None or reason.endswith(MISSING_FILE_ERROR) or reason.endswith(RESOURCE_ERRORS):
        return False
    report_damaged_segment(request.line.queue, segment, request.offset, reason)
    SectorReads(request).read_from(context, request.offset)
    return True


def _retry_later(context: QueueContext, request: ReadRequest) -> None:
    context.timers.set(context.now + READ_RETRY_DELAY_S, ReadRetry(context, request), 0)


def retry_if_stopped(
    context: QueueContext, request: ReadRequest, segment: Segment, reader: SegmentReader
) -> bool:
    """Repeat a read later if it stopped at its first block. Return whether it did."""
    queue = request.line.queue
    if not reader.stop_reason or reader.offset > request.offset:
        if segment.tampered_offset == request.offset:
            segment.tampered_offset = -1
        if reader.problems:
            context.damage.count_segment(segment)
        return False
    if has_other_source(queue):
        report_damaged_segment(queue, segment, request.offset, reader.stop_reason)
    elif segment.tampered_offset != request.offset:
        segment.tampered_offset = request.offset
        context.damage.count_segment(segment)
        discard = "purge the queue" if queue.stream is None else "delete the stream"
        advice = f"The queue cannot deliver past it: restore the file, or {discard}"
        advice += ", which discards its intact messages too"
        if reader.stop_reason != TAMPERED_BLOCK:
            advice += f", or {SKIP_ADVICE}"
        problem = f"{reader.stop_reason}. {advice}"
        _log_problem(context, queue, request.name, request.offset, problem)
    request.attempts = 0
    _retry_later(context, request)
    return True


def _awaits_repair(
    context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
) -> bool:
    """Return whether a failed or short read is repeated until another replica takes over."""
    queue, queue_log = request.line.queue, request.line.log
    segment = None if queue_log is None else queue_log.backlog.segment_named(request.name)
    if segment is None or not has_other_source(queue):
        if segment is not None and data is not None:
            context.damage.count_segment(segment)
        return False
    if data is not None:
        report_damaged_segment(
            queue, segment, request.offset + read_size(data), "the file ends early"
        )
    elif request.attempts >= REPAIRABLE_RETRIES_MAX and not reason.endswith(RESOURCE_ERRORS):
        report_damaged_segment(queue, segment, request.offset, reason)
    _retry_later(context, request)
    return True


def withdraw_if_unwanted(request: ReadRequest) -> bool:
    """Cancel the read of a queue's head if nothing could take it now. Return whether it did."""
    queue, backlog = request.line.queue, request.line.backlog
    if request.reader is not None or backlog is None or backlog.generation != request.generation:
        return False
    consumers = queue.consumers
    if queue.serving is not None and queue.serving.needs_head_read:
        return False
    if any(get.has_room() for get in consumers.waiting_gets) or consumers.next_consumer():
        return False
    backlog.cancel_read()
    return True


def messages_read(
    context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
) -> None:
    """Handle a completed segment read. If it failed, `data` is None and `reason` describes the
    error.
    """
    reader = request.reader
    is_incomplete = data is None or read_size(data) < request.length
    if reader is not None:
        may_retry = is_incomplete and reader.should_retry(request)
        if may_retry and _awaits_repair(context, request, data, reason):
            return
        if may_retry and data is None and request.attempts < READ_ATTEMPTS_MAX:
            _retry_later(context, request)
        elif not (may_retry and data is None and _reads_by_sector(context, request, reason)):
            reader.piece_read(context, request, data, reason)
        return
    line = request.line
    queue = line.queue
    backlog = line.backlog
    if queue.deleted or backlog is None or backlog.generation != request.generation:
        return
    if is_incomplete and _awaits_repair(context, request, data, reason):
        return
    if data is not None:
        _load(context, request, data)
    elif request.attempts < (DAMAGED_ATTEMPTS_MAX if backlog.is_damaged() else READ_ATTEMPTS_MAX):
        if request.attempts == 1 and not backlog.is_tampered():
            context.log(
                log.WARNING,
                f"queue '{queue.name}' cannot read {request.name} at offset {request.offset}: "
                f"{reason}. Deliveries are suspended while it retries for a minute. Check the disk",
                queue=queue.name,
            )
        _retry_later(context, request)
        return
    elif not _reads_by_sector(context, request, reason):
        segment = backlog.segment_being_read()
        context.damage.count_segment(segment)
        lost = backlog.read_failed()
        line.ready.load([], 0, 0, lost, backlog.next_index)
        _report_loss(queue, segment, [(request.offset, reason)], lost)
    queue.wake()


def _load(context: QueueContext, request: ReadRequest, data: bytes) -> None:
    """Decode segment data into entries, and add them to the line's ready list."""
    line = request.line
    queue, backlog = line.queue, line.backlog
    assert backlog is not None, queue.name
    reader = backlog.begin_read(data, has_other_source(queue))
    redelivered = backlog.redelivered
    counts = line.log.counts if line.log is not None and line.log.counts.pages else None
    requeue_counts = line.requeue_counts
    has_requeue_counts = counts is not None or bool(requeue_counts)
    entries: list[QueueEntry | None] = []
    size: i64 = 0
    body_bytes: i64 = 0
    durable_count: i64 = 0
    # Consecutive messages usually have the same header, which is searched only once.
    header = b""
    passed: dict[int, Message] = {}
    while reader.next_block():
        if not backlog.wants_block(reader):
            continue
        wanted_flags = backlog.wanted_flags
        is_partial_block = backlog.is_partial_block
        # Usually all messages in a block are redelivered or none are, which avoids per-index
        # lookups.
        some_redelivered = redelivered.overlaps(reader.first, reader.last)
        all_redelivered = some_redelivered and redelivered.covers(reader.first, reader.last)
        while True:
            message = reader.next_record()
            if message is None:
                break
            index, flags = reader.index, reader.flags
            if flags & wanted_flags != wanted_flags or (
                is_partial_block and not backlog.is_unread(index)
            ):
                passed[index] = message
                continue
            entry = QueueEntry(message, line, index)
            entry.file = IN_SEGMENT
            entry.expires_at = reader.expires_at
            entry.deliveries = reader.deliveries
            if has_requeue_counts:
                if counts is not None:
                    entry.deliveries = counts.current_count(index, entry.deliveries)
                entry.deliveries = max(entry.deliveries, i64(requeue_counts.pop(index, 0)))
            if flags & FLAG_DURABLE != 0:
                entry.state = WRITTEN
                durable_count += 1
            entry.redelivered = (
                flags & FLAG_REDELIVERED != 0
                or entry.deliveries > 0
                or all_redelivered
                or (some_redelivered and redelivered.contains(index))
            )
            if message.header is not header:
                if message.header != header:
                    queue.prepare_for_stored(message)
                header = message.header
            message.holders = 1
            size += message.cost
            body_bytes += len(message.body)
            entries.append(entry)
    segment = backlog.segment_being_read()
    if retry_if_stopped(context, request, segment, reader):
        return
    line.memory.bytes += size + len(entries) * ENTRY_OVERHEAD_BYTES
    lost = backlog.end_read(reader, read_size(data), len(entries), durable_count, body_bytes)
    line.ready.load(entries, size, body_bytes, lost, backlog.next_index)
    for waiting in queue.waiting_lists() if passed else []:
        waiting.paged_in(entries, passed)
    _report_loss(queue, segment, reader.problems, lost)


def _log_problem(context: QueueContext, queue: Queue, name: str, offset: int, problem: str) -> None:
    context.log(
        log.ERROR, f"queue '{queue.name}': {name}, offset {offset}: {problem}", queue=queue.name
    )


def _report_loss(
    queue: Queue, segment: Segment, problems: list[tuple[int, str]], lost: int
) -> None:
    """Log the problems that a read has found, and count the messages that it has skipped."""
    context = queue.context
    for offset, problem in problems:
        _log_problem(context, queue, segment.name, offset, problem)
    if lost > 0:
        record(queue, reasons.DAMAGE, lost)
        queue.notify(events.Damaged())
        if not segment.is_loss_counted:
            context.damage.count_loss(queue, lost)
        context.log(
            log.ERROR,
            f"queue '{queue.name}' has lost {lost} messages that cannot be read from "
            f"{segment.name}. The file is preserved under a different name",
            queue=queue.name,
        )


def page_in(entry: QueueEntry, message: Message) -> None:
    """Give an entry outside the ready list its message, if it is paged out."""
    line = entry.line
    if line.backlog is None or not entry.message.is_evicted():
        return
    line.memory.evicted_unacked_count -= 1
    line.memory.hold(message)
    entry.message = message
    entry.redelivered = entry.redelivered or line.backlog.redelivered.contains(entry.index)
    line.queue.prepare_for_stored(message)
    if entry.state == VOLATILE:
        line.backlog.adjust_unacked_transient(entry.index, -1)
