"""Why publishers are blocked: memory or the disk is short.

The edge measures, this decides. An alarm ends a little away from where it began, so that a broker
at its limit does not block and unblock its publishers with every measurement. The disk is short as
well while the journal waits for room, whatever was measured, and for ever once it is broken.

Source: RabbitMQ's `vm_memory_monitor`, `rabbit_disk_monitor` and `rabbit_alarm`; the words are
`rabbit_reader`'s (`blocked_by_message`).
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

MEMORY: Final = "memory"
DISK: Final = "disk"
# Memory has to fall by this share of its watermark before its alarm ends.
MEMORY_DIVISOR: Final = 20
# Remembered ids are named as a cause of the alarm if they take this share of the watermark.
IDS_DIVISOR: Final = 10
# The disk must have this share of its limit more before its alarm ends.
DISK_DIVISOR: Final = 10
# The disk is measured again when so much has come that this share of what it takes until its alarm
# may be gone, but not for less than so much.
LOOK_DIVISOR: Final = 2
LOOK_BYTES_MIN: Final = 2 * 1024 * 1024
# Before the edge says how much memory there is.
NO_WATERMARK: Final = -1


@final
class Alarms:
    """The alarms of memory and disk: the last measurements, the limits, and the alarms that are on.

    `disk_full` is the journal's word: it waits for room, or is broken.
    """

    def __init__(self) -> None:
        self.memory_bytes: i64 = 0
        self.memory_accounted: i64 = 0
        # What may be free, and kept by an allocator: at most what was accounted for and went since,
        # and at most what is resident and not accounted for.
        self.memory_kept: i64 = 0
        self.memory_watermark: i64 = NO_WATERMARK
        self.memory_is_low = False
        # The memory of remembered ids, and the queue that has most of it (memory_usage.py).
        self.id_bytes: i64 = 0
        self.most_ids = ""
        self.disk_free_bytes: i64 = 0
        self.disk_free_limit: i64 = 0
        # What waited for the disk then, and was about to take room.
        self.disk_waiting_bytes: i64 = 0
        # What was written since, and how much may come until the disk is measured again.
        self._disk_written_bytes: i64 = 0
        self._disk_look_bytes: i64 = 0
        self.disk_is_low = False
        self.disk_full = False
        # MEMORY and DISK, if a command has raised their alarms regardless of the measurements.
        self.raised: list[str] = []
        # Other nodes of a cluster, by name, that block publishers everywhere; and those that were
        # left out of it, and may still be the only ones to have a queue.
        self.nodes_low_on_memory: list[str] = []
        self.nodes_low_on_disk: list[str] = []
        self.nodes_out_low_on_disk: list[str] = []
        # The other nodes that the log has named for the alarm, if this one is not the reason.
        self.blamed = ""
        # Something has changed since clients were told.
        self.are_new = False

    def measure_memory(self, resident_bytes: i64, accounted_bytes: i64) -> None:
        """The process has so much memory, and so much of it is accounted for.

        What was accounted for and is no more may be free, and kept by an allocator that could not
        give it back: new messages take that first, so it blocks nobody. What it did give back is no
        excuse any more. Whatever else is resident counts, whether the account knows it or not.
        """
        kept = max(0, min(self.kept(accounted_bytes), resident_bytes - accounted_bytes))
        self.memory_bytes = resident_bytes
        self.memory_accounted = accounted_bytes
        self.memory_kept = kept
        used = max(accounted_bytes, resident_bytes - kept)
        watermark = self.memory_watermark
        if MEMORY in self.raised:
            self.memory_is_low = True
        elif watermark == NO_WATERMARK:
            self.memory_is_low = False
        elif used > watermark:
            self.memory_is_low = True
        elif used <= watermark - watermark // MEMORY_DIVISOR:
            self.memory_is_low = False

    def kept(self, accounted_bytes: i64) -> i64:
        """How much may be free and kept by an allocator, with so much accounted for now."""
        return max(0, self.memory_kept + self.memory_accounted - accounted_bytes)

    def measure_disk(self, free_bytes: i64, waiting_bytes: i64 = 0) -> None:
        """The disk takes so much more, and so much waits to be written: that counts as if it were
        there."""
        self.disk_free_bytes = free_bytes
        self.disk_waiting_bytes = waiting_bytes
        limit = self.disk_free_limit
        left = max(0, free_bytes - waiting_bytes)
        if left < limit or DISK in self.raised:
            self.disk_is_low = True
        elif left >= limit + limit // DISK_DIVISOR:
            self.disk_is_low = False
        self._disk_written_bytes = 0
        self._disk_look_bytes = max((left - limit) // LOOK_DIVISOR, LOOK_BYTES_MIN)

    def disk_written(self, size: i64) -> None:
        """The disk took so much."""
        self._disk_written_bytes += size

    def is_disk_filling(self, waiting_bytes: i64) -> bool:
        """Whether so much has come since the disk was measured, with this still waiting, that it
        must be measured again."""
        come = self._disk_written_bytes + waiting_bytes - self.disk_waiting_bytes
        return come > self._disk_look_bytes and not self.disk_is_low

    def disk_is_short(self) -> bool:
        """Whether the disk has less room than it should."""
        return self.disk_is_low or self.disk_full

    def reason(self) -> str:
        """Why publishers are blocked, in RabbitMQ's words; empty if they are not."""
        short: list[str] = []
        if self.memory_is_low or self.nodes_low_on_memory:
            short.append(MEMORY)
        if self.disk_is_short() or self.nodes_low_on_disk:
            short.append(DISK)
        return f"low on {' & '.join(short)}" if short else ""

    def advice(self) -> str:
        """The end of a line for the log: how to end an alarm of this node."""
        ways: list[str] = []
        if self.memory_is_low:
            ways.append("consume messages or raise memory.high_watermark")
        if self.disk_is_low:
            ways.append("free space on the disk or lower disk.free_limit")
        advice = f". To end this, {', and '.join(ways)}" if ways else ""
        if self.memory_is_low and self.id_bytes > self.memory_watermark // IDS_DIVISOR:
            advice += (
                f". The ids that queues remember for deduplication take {megabytes(self.id_bytes)}"
                f", most of all in {self.most_ids}. They stay for x-cache-ttl, also when their "
                "messages are consumed or purged. To free this memory now, lower x-cache-size "
                "with change_queue or a policy: the queue then forgets its oldest ids"
            )
        return advice

    def reason_to_wait(self) -> str:
        """Why answers may be late; empty if they should not be."""
        return self.reason() or (f"low on {DISK}" if self.nodes_out_low_on_disk else "")

    def others(self) -> str:
        """The other nodes that block publishers, for the log; empty if this node does."""
        if self.memory_is_low or self.disk_is_short():
            return ""
        names = sorted({*self.nodes_low_on_memory, *self.nodes_low_on_disk})
        if len(names) > 1:
            return f"the nodes {', '.join(names)}: see their logs"
        return f"node {names[0]}: see its log" if names else ""


def megabytes(count: int) -> str:
    """A number of bytes in MB, for people."""
    return f"{count / 1_000_000:,.1f} MB"
