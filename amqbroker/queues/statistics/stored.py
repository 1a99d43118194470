"""Keeps a queue's ledger and the ages of its messages in its state records (stored_state.py).

Both are saved with each statistics sample, and before a handover or a clean stop. A crash therefore
loses the counts of a few seconds. The next ledger books the difference between the saved balance
and the messages that it finds.
"""

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.queues.states import ALL, held_count, oldest_index
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.arrivals import ArrivalTimes
from amqbroker.queues.statistics.ledger import (
    ENTERED,
    FOUND,
    INTERRUPTIONS,
    balance_of,
    open_ledger,
    report_loss,
)
from amqbroker.queues.stored_state import load_state, owns_state, save_state

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

LEDGER_RECORD: Final = "ledger"
# Marks a ledger that was saved while a crash would have lost messages. Without it, the messages
# that are missing after a crash have probably been consumed.
AT_RISK: Final = "at_risk"


def save_statistics(queue: Queue) -> None:
    """Save the ledger and the ages, because this node is about to stop serving the queue."""
    if owns_state(queue):
        save_ledger(queue, is_final=True)
        for line in queue.lines() if held_count(queue) > 0 else []:
            _record_arrivals(line, 0)


def restore_statistics(queue: Queue, held: i64, *, is_planned: bool) -> None:
    """Continue the ledger and the ages of a queue that this node begins to serve with `held`
    messages. `is_planned` means that they were saved when the queue was last served.
    """
    _restore_ledger(queue, held, is_planned)
    for line in queue.lines() if queue.stream is None else []:
        line.arrivals = ArrivalTimes()
        if held > 0:
            data = load_state(queue, _merged_name(line)) + load_state(queue, _recent_name(line))
            line.arrivals.load(data, _wall_offset_s(queue), queue.context.now, line.next_index)
        _save_ages(line)


# The ledger.


def save_ledger(queue: Queue, *, is_final: bool = False) -> None:
    """Save the ledger. A blank one is worth a record only if a next leader continues it."""
    ledger = queue.ledger
    if not owns_state(queue) or (ledger.is_blank() and not (is_final and queue.placement)):
        return
    totals = ledger.totals()
    if is_final:
        _add(totals, reasons.DEAD_LETTERED.name, _count_refused_in_flight(queue))
    if _has_transient_backlog(queue):
        totals[AT_RISK] = 1
    text = " ".join([f"{name}={count}" for name, count in totals.items()])
    save_state(queue, LEDGER_RECORD, text.encode())


def _has_transient_backlog(queue: Queue) -> bool:
    if queue.line.stores_transient:
        return False
    return any(not entry.message.persistent for entry in queue.first_line().ready.first(1))


def _count_refused_in_flight(queue: Queue) -> int:
    """Count the dead letters of refused publishes, which the queue's next leader will not have."""
    count = 0
    for line in queue.lines():
        if line.dead_letters is not None:
            count += sum([e.is_refused() for e in line.dead_letters.entries()])
    return count


def _restore_ledger(queue: Queue, held: i64, is_planned: bool) -> None:
    ledger, record = queue.ledger, load_state(queue, LEDGER_RECORD)
    if not record:
        open_ledger(queue, held)
        return
    pairs = [field.split("=") for field in record.decode().split()]
    ledger.earlier = {pair[0]: int(pair[1]) for pair in pairs}
    was_at_risk = ledger.earlier.pop(AT_RISK, 0) > 0
    # A new leader has counted the publishes that arrived before it could serve the queue.
    totals = ledger.totals()
    missing = balance_of(totals) - held
    if missing > 0:
        is_expected = is_planned and not queue.line.stores_transient
        reason = reasons.TRANSIENT if is_expected else reasons.UNACCOUNTED
        _add(totals, reason.name, missing)
        report_loss(queue, reason, missing, not (is_expected or was_at_risk))
    else:
        _add(totals, ENTERED, -missing)
        _add(totals, FOUND, -missing)
    _add(totals, INTERRUPTIONS, 0 if is_planned else 1)
    open_ledger(queue, held)
    ledger.earlier = totals


def _add(totals: dict[str, int], name: str, count: int) -> None:
    if count > 0:
        totals[name] = totals.get(name, 0) + count


# Ages. The recent checkpoints have a record of their own, so that a sample rewrites little.


def sample_ages(line: Line, oldest_unacked: i64) -> None:
    """Record an arrival-time checkpoint for a line. `oldest_unacked` is the lowest index of its
    unacknowledged messages, or ALL if there are none.
    """
    # If no message is unacknowledged, use the first ready message, which will be delivered next.
    line.oldest_unacked_index = line.first_index() if oldest_unacked == ALL else oldest_unacked
    line.end_stale_timing()
    _record_arrivals(line, oldest_index(line))


def _record_arrivals(line: Line, oldest: i64) -> None:
    """Record and save an arrival-time checkpoint. No message has an index below `oldest`."""
    queue, arrivals = line.queue, line.arrivals
    had_any = arrivals.count() > 0
    has_new = arrivals.record(queue.context.now, oldest, line.next_index)
    if (
        owns_state(queue)
        and queue.stream is None
        and (has_new or (had_any and arrivals.count() == 0))
    ):
        _save_ages(line)


def _save_ages(line: Line) -> None:
    queue, arrivals, offset_s = line.queue, line.arrivals, _wall_offset_s(line.queue)
    if arrivals.recent_count == 0:
        save_state(queue, _merged_name(line), arrivals.encode(arrivals.count(), offset_s))
    save_state(queue, _recent_name(line), arrivals.encode(arrivals.recent_count, offset_s))


def _merged_name(line: Line) -> str:
    return f"ages.{line.id - line.queue.id}"


def _recent_name(line: Line) -> str:
    return f"{_merged_name(line)}.recent"


def _wall_offset_s(queue: Queue) -> float:
    return float(queue.context.wall_ms()) / 1000 - queue.context.now
