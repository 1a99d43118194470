"""Memory and disk alarms, which block publishers.

The I/O layer takes the measurements and this module evaluates them. Alarms have hysteresis, so that
a broker at its limit does not block and unblock publishers with every measurement. Regardless of
the measurements, the disk alarm is also set while the journal waits for free space, and permanently
once the journal has failed.

Source: RabbitMQ's `vm_memory_monitor`, `rabbit_disk_monitor` and `rabbit_alarm`. The reason strings
are those of `rabbit_reader` (`blocked_by_message`).
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

MEMORY: Final = "memory"
DISK: Final = "disk"
# The memory alarm clears once usage is 1/20 of the watermark below the watermark.
MEMORY_HYSTERESIS_DIVISOR: Final = 20
# The log names deduplication ids as a cause of the alarm if they exceed 1/10 of the watermark.
IDS_DIVISOR: Final = 10
# The disk alarm clears once free space exceeds the limit by 1/10 of the limit.
DISK_HYSTERESIS_DIVISOR: Final = 10
# Free space is measured again once new data could have used half of the headroom above the limit,
# but not before 2 MiB have arrived.
DISK_RECHECK_DIVISOR: Final = 2
DISK_RECHECK_BYTES_MIN: Final = 2 * 1024 * 1024
# The watermark until the I/O layer reports how much memory is available.
NO_WATERMARK: Final = -1


@final
class Alarms:
    """The latest memory and disk measurements, their limits, and the active alarms.

    `disk_full` is set while the journal waits for free space or has failed.
    """

    def __init__(self) -> None:
        self.memory_bytes: i64 = 0
        self.memory_accounted: i64 = 0
        # Estimated memory that was freed but is retained by an allocator. It is at most the drop in
        # accounted memory, and at most the resident memory that is not accounted for.
        self.memory_retained: i64 = 0
        self.memory_watermark: i64 = NO_WATERMARK
        self.memory_is_low = False
        # Memory used by deduplication ids, and the queue with the largest share (memory_usage.py).
        self.id_bytes: i64 = 0
        self.top_id_queue = ""
        self.disk_free_bytes: i64 = 0
        self.disk_free_limit: i64 = 0
        # Bytes that were waiting to be written at the last measurement.
        self.disk_waiting_bytes: i64 = 0
        # Bytes written since the last measurement, and the amount that triggers the next one.
        self._disk_written_bytes: i64 = 0
        self._disk_recheck_bytes: i64 = 0
        self.disk_is_low = False
        self.disk_full = False
        # Alarms (MEMORY, DISK) that a command has forced on, regardless of the measurements.
        self.forced: list[str] = []
        # Names of other nodes whose alarms block publishers cluster-wide. The last list holds nodes
        # that were excluded from the cluster but may still have the only replica of a queue.
        self.nodes_low_on_memory: list[str] = []
        self.nodes_low_on_disk: list[str] = []
        self.excluded_nodes_low_on_disk: list[str] = []
        # The nodes that the log named as the cause of the alarm; empty if this node is the cause.
        self.causing_nodes = ""
        # Whether the alarms have changed since clients were last notified.
        self.changed = False

    def measure_memory(self, resident_bytes: i64, accounted_bytes: i64) -> None:
        """Record the resident and accounted memory of the process, and update the alarm.

        Memory that the broker has freed may be retained by an allocator. New messages reuse it
        first, so it does not count towards the watermark. All other resident memory counts, whether
        or not it is accounted for.
        """
        retained = max(
            0, min(self.retained_bytes(accounted_bytes), resident_bytes - accounted_bytes)
        )
        self.memory_bytes = resident_bytes
        self.memory_accounted = accounted_bytes
        self.memory_retained = retained
        used = max(accounted_bytes, resident_bytes - retained)
        watermark = self.memory_watermark
        if MEMORY in self.forced:
            self.memory_is_low = True
        elif watermark == NO_WATERMARK:
            self.memory_is_low = False
        elif used > watermark:
            self.memory_is_low = True
        elif used <= watermark - watermark // MEMORY_HYSTERESIS_DIVISOR:
            self.memory_is_low = False

    def retained_bytes(self, accounted_bytes: i64) -> i64:
        """Estimate the freed memory that allocators retain, given the current accounted memory."""
        return max(0, self.memory_retained + self.memory_accounted - accounted_bytes)

    def measure_disk(self, free_bytes: i64, waiting_bytes: i64 = 0) -> None:
        """Record the free disk space and update the alarm. Pending writes count as used space."""
        self.disk_free_bytes = free_bytes
        self.disk_waiting_bytes = waiting_bytes
        limit = self.disk_free_limit
        available_bytes = max(0, free_bytes - waiting_bytes)
        if available_bytes < limit or DISK in self.forced:
            self.disk_is_low = True
        elif available_bytes >= limit + limit // DISK_HYSTERESIS_DIVISOR:
            self.disk_is_low = False
        self._disk_written_bytes = 0
        self._disk_recheck_bytes = max(
            (available_bytes - limit) // DISK_RECHECK_DIVISOR, DISK_RECHECK_BYTES_MIN
        )

    def disk_written(self, size: i64) -> None:
        """Count bytes that were written to disk."""
        self._disk_written_bytes += size

    def needs_disk_check(self, waiting_bytes: i64) -> bool:
        """Return whether enough data is written or pending that free space must be measured
        again.
        """
        added = self._disk_written_bytes + waiting_bytes - self.disk_waiting_bytes
        return added > self._disk_recheck_bytes and not self.disk_is_low

    def is_disk_low_or_full(self) -> bool:
        """Return whether the disk is full or its free space is below the limit."""
        return self.disk_is_low or self.disk_full

    def reason(self) -> str:
        """Return RabbitMQ's reason string for blocked publishers, or "" if there is no alarm."""
        resources: list[str] = []
        if self.memory_is_low or self.nodes_low_on_memory:
            resources.append(MEMORY)
        if self.is_disk_low_or_full() or self.nodes_low_on_disk:
            resources.append(DISK)
        return f"low on {' & '.join(resources)}" if resources else ""

    def advice(self) -> str:
        """Return a suffix for the log line that explains how to clear this node's alarms."""
        remedies: list[str] = []
        if self.memory_is_low:
            remedies.append("consume messages or raise memory.high_watermark")
        if self.disk_is_low:
            remedies.append("free space on the disk or lower disk.free_limit")
        advice = f". To end this, {', and '.join(remedies)}" if remedies else ""
        if self.memory_is_low and self.id_bytes > self.memory_watermark // IDS_DIVISOR:
            advice += (
                f". The ids that queues remember for deduplication take {megabytes(self.id_bytes)}"
                f", most in {self.top_id_queue}. They are kept for x-cache-ttl, even after their "
                "messages are consumed or purged. To free this memory now, lower x-cache-size "
                "with change_queue or a policy: the queue then drops its oldest ids"
            )
        return advice

    def reply_delay_reason(self) -> str:
        """Return the alarm that may delay replies, or "" if there is none."""
        return self.reason() or (f"low on {DISK}" if self.excluded_nodes_low_on_disk else "")

    def describe_other_nodes(self) -> str:
        """Describe the other nodes whose alarms block publishers; "" if this node has an alarm."""
        if self.memory_is_low or self.is_disk_low_or_full():
            return ""
        names = sorted({*self.nodes_low_on_memory, *self.nodes_low_on_disk})
        if len(names) > 1:
            return f"the nodes {', '.join(names)}: see their logs"
        return f"node {names[0]}: see its log" if names else ""


def megabytes(count: int) -> str:
    """Format a byte count in megabytes."""
    return f"{count / 1_000_000:,.1f} MB"
