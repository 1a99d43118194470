"""The ids of lines. A line's id is the id of its queue plus an offset.

The base line of every queue has the offset 0. A queue with `x-max-priority` reserves the following
ids when it is declared, and uses the priority as the offset. A quorum queue can get priorities at
any time, when the following ids belong to other queues. Its *added lines* therefore have ids in a
range that no queue uses:

    bit    62   61 to 54   53 to 0
           1    slot       the queue's id

Delivery order is by descending id, except that the base line precedes all added lines but the
*urgent* ones (queues/priorities.py).
"""

from typing import Final

from mypy_extensions import i64

ADDED: Final = 1 << 62
SLOT_SHIFT: Final = 54
SLOT_MAX: Final = 255
# The largest id of a queue that can have added lines.
QUEUE_ID_MAX: Final = (1 << SLOT_SHIFT) - 1
URGENT_SLOT_MIN: Final = 31
URGENT_SLOT_MAX: Final = 57


def offset_of(slot: i64) -> i64:
    """Return the offset of the added line in a slot from 1 to SLOT_MAX."""
    return ADDED + (slot << SLOT_SHIFT)


def slot_of(offset: i64) -> i64:
    """Return a number up to SLOT_MAX that identifies a line among the lines of its queue."""
    return offset if offset < ADDED else (offset - ADDED) >> SLOT_SHIFT


def base_id(line_id: i64) -> i64:
    """Return the queue id in the id of an added line. Return any other id unchanged."""
    return line_id if line_id < ADDED else line_id & QUEUE_ID_MAX


def rank_of(line_id: i64) -> i64:
    """Return a line's rank. A queue delivers from the line with the highest rank first."""
    if line_id < ADDED:
        return line_id
    is_urgent = URGENT_SLOT_MIN <= slot_of(line_id) <= URGENT_SLOT_MAX
    return line_id - ADDED if is_urgent else line_id - ADDED - ADDED
