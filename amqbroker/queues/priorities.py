"""The strict priorities of quorum queues: which line receives a new message.

Priorities can be switched on and off while a queue holds messages, and messages never change their
line. So that no message overtakes an earlier one of the same priority, each switch starts a new
*phase*, whose lines follow those of all earlier phases:

    phase   0           1                  2          3                 ...
    lines   base line   levels 31 to 0     one line   levels 31 to 0    ...

A message enters the first phase of the right kind that does not precede a held message. An empty
queue thus starts again at phase 0 or 1. The choice needs no stored state, so it is the same after a
restart and on a new leader. A line is created when it receives its first message.

A queue that has had priorities all its life needs no phases. Its base line serves as level 4, so it
is a plain queue until a message has another priority. The other levels are those of SHARED_PHASE,
where 31 to 5 are the urgent lines, which precede the base line. That phase is the last with levels,
so a release that does not know this rule adds new messages behind all of them.

Unless a queue asks for `strict-priorities`, the priorities 0 to 4 all have level 4, like a message
without one: libraries differ in what they send when the application sets nothing.

Source: the number of levels and the default priority are those of RabbitMQ 4.3, and the shared
level is the normal priority of RabbitMQ 4.2.
"""

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.store.format.features import PRIORITIES
from amqbroker.store.line_ids import ADDED, QUEUE_ID_MAX, SLOT_MAX, offset_of, slot_of
from amqbroker.wire.properties import priority_of

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue
    from amqbroker.store.journal.journal import Journal

HIGHEST_PRIORITY: Final = 31
DEFAULT_PRIORITY: Final = 4
# The slots of a phase with priorities and of the phase that follows it.
SLOTS_PER_CYCLE: Final = HIGHEST_PRIORITY + 2
# A queue that reaches this phase ignores priorities until it has been empty.
LAST_PHASE: Final = 2 * (SLOT_MAX // SLOTS_PER_CYCLE)
SHARED_PHASE: Final = LAST_PHASE - 1


def offset_for(queue: Queue, message: Message) -> i64:
    """Return the offset of a new message's line, unless it `belongs_in_base_line`."""
    rules = queue.rules
    if rules.max_priority > 0:
        return min(priority_of(message.header, 0), rules.max_priority)
    if rules.group_header:
        return 0
    phase: i64 = SHARED_PHASE
    if not queue.shares_base_line:
        phase = _last_used_phase(queue, 1 if queue.has_priorities else 0)
        if queue.has_priorities != (phase % 2 == 1):
            phase = phase + 1 if phase + 1 < SHARED_PHASE else LAST_PHASE
    if phase == 0:
        return 0
    position = (phase - 1) // 2 * SLOTS_PER_CYCLE + HIGHEST_PRIORITY
    if phase % 2 == 1:
        position -= _level_of(queue, message, phase)
    else:
        position += 1
    return offset_of(SLOT_MAX - position)


def belongs_in_base_line(queue: Queue, message: Message) -> bool:
    """Return whether the base line serves as the message's level."""
    return queue.shares_base_line and _level_of(queue, message, SHARED_PHASE) == DEFAULT_PRIORITY


def _level_of(queue: Queue, message: Message, phase: i64) -> i64:
    """Return a message's level in a phase.

    Lower levels may have messages from the time when the queue had `strict-priorities`, or from
    release 0.10. The shared level then follows them, so that it neither overtakes nor starves them.
    """
    priority = priority_of(message.header, DEFAULT_PRIORITY)
    if priority > DEFAULT_PRIORITY or queue.rules.has_strict_priorities:
        return min(priority, HIGHEST_PRIORITY)
    level: i64 = DEFAULT_PRIORITY
    if queue.priority_lines is not None:
        for line in queue.priority_lines:
            own_level = HIGHEST_PRIORITY - _position_of(line) % SLOTS_PER_CYCLE
            if own_level < level and _phase_of(line) == phase and _is_used(line):
                level = own_level
    return level


def _is_used(line: Line) -> bool:
    return line.ready.count > 0 or (line.log is not None and line.log.has_entries())


def _last_used_phase(queue: Queue, lowest: i64) -> i64:
    """Return the last phase that holds a message in any state, but at least `lowest`."""
    lines = queue.lines()
    if _phase_of(lines[0]) > lowest or _phase_of(lines[-1]) > lowest:
        for line in lines:
            if _is_used(line):
                lowest = max(lowest, _phase_of(line))
    return lowest


def uses_added_lines(queue: Queue) -> bool:
    """Return whether an added line holds a message in any state."""
    return _last_used_phase(queue, 0) > 0


def _position_of(line: Line) -> i64:
    """Return a line's position in the order of the phases, or -1 for the base line."""
    offset = line.id - line.queue.id
    return -1 if offset < ADDED else SLOT_MAX - slot_of(offset)


def _phase_of(line: Line) -> i64:
    position = _position_of(line)
    has_levels = position % SLOTS_PER_CYCLE <= HIGHEST_PRIORITY
    return position // SLOTS_PER_CYCLE * 2 + (1 if has_levels else 2)


def has_added_lines(queue: Queue) -> bool:
    """Return whether a queue has lines that strict priorities have added."""
    lines = queue.priority_lines
    return lines is not None and max(lines[0].id, lines[-1].id) >= ADDED


def recovered_offsets(queue: Queue, journal: Journal) -> list[int]:
    """Return the offsets of the recovered lines of a queue, except for its base line."""
    offsets = list(range(1, queue.reserved_id_count()))
    if journal.queue_states and journal.format.features & PRIORITIES and queue.id <= QUEUE_ID_MAX:
        offsets.extend([offset_of(slot) for slot in range(1, SLOT_MAX + 1)])
    return [offset for offset in offsets if queue.id + offset in journal.queue_states]


def open_line_log(line: Line, journal: Journal) -> None:
    """Open the log of a new line. Releases that would discard an added line must not open the data
    directory afterwards.
    """
    if line.id >= ADDED:
        journal.require_feature(PRIORITIES)
    line.log = journal.open_queue(line.id)
