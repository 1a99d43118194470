"""Memory and disk alarms, which block publishers.

The I/O layer takes the measurements and this module evaluates them. Alarms have hysteresis, so that
a broker at its limit does not block and unblock publishers with every measurement. Regardless of
the measurements, the disk alarm is also set while the journal waits for free space, and permanently
once the journal has failed.

Source: RabbitMQ's `vm_memory_monitor`, `rabbit_disk_monitor` and `rabbit_alarm`. The reason strings
are those of `rabbit_reader` (`blocked_by_message`).
"""

from collections.abc import Callable, Iterable
from typing import Final, final

from mypy_extensions import i64

from amqbroker.store.disk import NO_INODES

MEMORY: Final = "memory"
DISK: Final = "disk"
# The memory alarm clears once usage has fallen 5% (1/20) below the watermark. Paging may be
# unable to free that much, so it also clears after this many measurements within the watermark.
MEMORY_HYSTERESIS_DIVISOR: Final = 20
MEMORY_HYSTERESIS_MEASUREMENTS: Final = 5
# The alarm's log line blames deduplication ids if they use more than 1/10 of the watermark.
DEDUPLICATION_SHARE_DIVISOR: Final = 10
# The disk alarm clears once free space exceeds the limit by 1/10 of the limit.
DISK_HYSTERESIS_DIVISOR: Final = 10
# Free space is measured again once new data could have used half of the headroom above the limit,
# but not before 2 MiB have arrived.
DISK_RECHECK_DIVISOR: Final = 2
DISK_RECHECK_BYTES_MIN: Final = 2 * 1024 * 1024
# The placeholder value of the watermark before the I/O layer has reported the available memory.
NO_WATERMARK: Final = -1

# A problem with something that a node depends on: the kind of finding, a short and stable name of
# its subject, and an explanation.
type Condition = tuple[str, str, str]


@final
class Alarms:
    """The latest memory and disk measurements, their limits, and the active alarms.

    `disk_full` is set while the journal waits for free space or has failed.
    """

    def __init__(self) -> None:
        # For each setting, the validity period in Unix time of the loaded certificate that expires
        # first (server/tls/inventory.py). An expiry is reported, but blocks no publisher.
        self.certificate_periods: dict[str, tuple[float, float]] = {}
        # The I/O layer's reports on the node's dependencies. They too block no publisher.
        self.checks: list[Callable[[], Iterable[Condition]]] = []
        self.memory_bytes: i64 = 0
        self.accounted_memory_bytes: i64 = 0
        # An estimate of the memory that the broker has freed but the allocator has not returned to
        # the operating system.
        self.retained_memory_bytes: i64 = 0
        self.memory_watermark: i64 = NO_WATERMARK
        # The memory and swap space of the machine or container.
        self.memory_total_bytes: i64 = 1 << 60
        self.memory_is_low = False
        # The number of consecutive measurements that did not exceed the watermark.
        self._measurements_within: i64 = 0
        # The memory used by the deduplication ids of all queues.
        self.deduplication_bytes: i64 = 0
        # The queue whose deduplication ids use the most memory.
        self.top_deduplication_queue = ""
        self.disk_free_bytes: i64 = 0
        self.disk_free_limit: i64 = 0
        self.disk_measurement_count = 0
        # The bytes that were waiting to be written when free disk space was last measured.
        self.disk_pending_bytes: i64 = 0
        # The bytes written since free disk space was last measured.
        self._disk_written_bytes: i64 = 0
        # Free disk space is measured again after this many new bytes.
        self._disk_recheck_bytes: i64 = 0
        self.disk_is_low = False
        self.disk_full = False
        self.lacks_inodes = False  # whether that is why the disk is full
        # The alarms (MEMORY, DISK) that an administrator has forced on, whatever the measurements.
        self.forced_alarms: list[str] = []
        # The names of other nodes with a memory or disk alarm, which blocks publishers here too.
        self.nodes_low_on_memory: list[str] = []
        self.nodes_low_on_disk: list[str] = []
        # Those of `nodes_low_on_disk` that cannot write at all, whatever their free space.
        self.nodes_unable_to_write: list[str] = []
        # Nodes with a disk alarm that were excluded from the cluster but may still have the only
        # replica of a queue.
        self.excluded_nodes_low_on_disk: list[str] = []
        # A log phrase naming the other nodes that caused the alarm; empty if this node caused it.
        self.remote_cause_text = ""
        # A log phrase naming the failed disk that caused the alarm; empty for any other cause.
        self.failure_text = ""
        # Whether the alarms have changed since clients were last notified.
        self.needs_notification = False

    def measure_memory(self, resident_bytes: i64, accounted_bytes: i64) -> None:
        """Record the resident and accounted memory of the process, and update the memory alarm.

        Accounted memory is the broker's own estimate of its usage. Memory that was freed but is
        retained by the allocator does not count towards the watermark, because new messages reuse
        it. All other resident memory does count.
        """
        used = self.used_bytes(resident_bytes, accounted_bytes)
        self.memory_bytes = resident_bytes
        self.accounted_memory_bytes = accounted_bytes
        self.retained_memory_bytes = max(0, resident_bytes - used)
        watermark = self.memory_watermark
        self._measurements_within = 0 if used > watermark else self._measurements_within + 1
        has_settled = self._measurements_within >= MEMORY_HYSTERESIS_MEASUREMENTS
        if MEMORY in self.forced_alarms:
            self.memory_is_low = True
        elif watermark == NO_WATERMARK:
            self.memory_is_low = False
        elif used > watermark:
            self.memory_is_low = True
        elif has_settled or self.would_clear_without(0):
            self.memory_is_low = False

    def used_bytes(self, resident_bytes: i64, accounted_bytes: i64) -> i64:
        """Return the memory that would count towards the watermark with this measurement."""
        return max(accounted_bytes, resident_bytes - self.retained_bytes(accounted_bytes))

    def is_low_only_on_memory(self) -> bool:
        """Return whether this node has measured too much memory, and no disk has an alarm."""
        has_disk_alarm = self.is_disk_low_or_full() or bool(self.nodes_low_on_disk)
        return self.memory_is_low and MEMORY not in self.forced_alarms and not has_disk_alarm

    def excess_memory_bytes(self) -> i64:
        """Return the memory in use minus the watermark. It is negative below the watermark."""
        used = self.used_bytes(self.memory_bytes, self.accounted_memory_bytes)
        return used - self.memory_watermark

    def would_clear_without(self, size: i64) -> bool:
        """Return whether freeing `size` bytes would clear the memory alarm immediately."""
        margin = self.memory_watermark // MEMORY_HYSTERESIS_DIVISOR
        return self.excess_memory_bytes() + margin <= size

    def record_freed_garbage(self, size: i64) -> None:
        """Count the memory of collected garbage as retained by the allocator."""
        self.retained_memory_bytes += size

    def retained_bytes(self, accounted_bytes: i64) -> i64:
        """Estimate the freed memory that allocators retain, given the current accounted memory."""
        return max(0, self.retained_memory_bytes + self.accounted_memory_bytes - accounted_bytes)

    def measure_disk(self, free_bytes: i64, waiting_bytes: i64 = 0) -> None:
        """Record the free disk space, less pending writes, and update the disk alarm."""
        self.disk_free_bytes = free_bytes
        self.disk_measurement_count += 1
        self.disk_pending_bytes = waiting_bytes
        limit = self.disk_free_limit
        available_bytes = max(0, free_bytes - waiting_bytes)
        if available_bytes < limit or DISK in self.forced_alarms:
            self.disk_is_low = True
        elif available_bytes >= limit + limit // DISK_HYSTERESIS_DIVISOR:
            self.disk_is_low = False
        self._disk_written_bytes = 0
        self._disk_recheck_bytes = max(
            (available_bytes - limit) // DISK_RECHECK_DIVISOR, DISK_RECHECK_BYTES_MIN
        )

    def record_disk_write(self, size: i64) -> None:
        """Add `size` to the bytes written since free disk space was last measured."""
        self._disk_written_bytes += size

    def needs_disk_check(self, waiting_bytes: i64) -> bool:
        """Return whether free disk space should be measured again because much data has arrived."""
        added = self._disk_written_bytes + waiting_bytes - self.disk_pending_bytes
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
        """Return advice on clearing this node's alarms, to be appended to the alarm's log line."""
        remedies: list[str] = []
        if self.memory_is_low:
            remedies.append("consume messages or raise memory.high_watermark")
        if self.disk_is_low:
            remedies.append("free space on the disk or lower disk.free_limit")
        if self.lacks_inodes:
            remedies.append(f"delete other files, because {NO_INODES}")
        advice = f". To end this, {', and '.join(remedies)}" if remedies else ""
        if (
            self.memory_is_low
            and self.deduplication_bytes > self.memory_watermark // DEDUPLICATION_SHARE_DIVISOR
        ):
            advice += (
                ". The ids that queues remember for deduplication take "
                f"{format_megabytes(self.deduplication_bytes)}, most in "
                f"{self.top_deduplication_queue}. They are kept for x-cache-ttl, even after their "
                "messages are consumed or purged. To free this memory now, lower x-cache-size "
                "with change_queue or a policy: the queue then drops its oldest ids"
            )
        return advice

    def reply_delay_reason(self) -> str:
        """Return the reason string of any alarm that may delay replies to clients, or ""."""
        return self.reason() or (f"low on {DISK}" if self.excluded_nodes_low_on_disk else "")

    def describe_failure(self, has_journal_failed: bool) -> str:
        """Return a log phrase if failed disks are the only cause of the alarm, or else ""."""
        if self.reason() != f"low on {DISK}":
            return ""
        if has_journal_failed:
            return "the journal has failed"
        if self.is_disk_low_or_full() or self.nodes_low_on_disk != self.nodes_unable_to_write:
            return ""
        return f"writes fail on {self.describe_other_nodes()}"

    def describe_other_nodes(self) -> str:
        """Return a log phrase naming the other nodes whose alarms block publishers.

        Return "" if there are no such nodes, or if this node has an alarm itself.
        """
        if self.memory_is_low or self.is_disk_low_or_full():
            return ""
        names = sorted({*self.nodes_low_on_memory, *self.nodes_low_on_disk})
        if len(names) > 1:
            return f"the nodes {', '.join(names)}: see their logs"
        return f"node {names[0]}: see its log" if names else ""


def format_megabytes(count: int) -> str:
    """Format a byte count in megabytes."""
    return f"{count / 1_000_000:,.1f} MB"
