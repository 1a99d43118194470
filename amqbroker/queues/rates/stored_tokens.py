"""Stores the buckets of a rate limit as state records (queues/stored_state.py).

One record relates the limit's clock (delivery_rate.py) to the wall clock, so the time without
service refills the buckets. The buckets that are not full are spread over further records by a hash
of their keys. A change of the rate rewrites only the first record.
"""

from struct import Struct
from typing import TYPE_CHECKING, Final, final, override
from zlib import crc32

from amqbroker.queues.stored_state import (
    RECORD_COST,
    StateWriter,
    delete_state,
    load_state,
    owns_state,
    save_state,
    state_names,
    sync_state,
)
from amqbroker.runtime.scheduler import Budget

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.rates.delivery_rate import RateLimit

# The names of the clock records of the two limits, and the prefixes of their other records.
QUEUE_RATE: Final = "rate"
GROUP_RATE: Final = "group-rate"
SHARD_COUNT: Final = 4096
# Wall-clock time, clock reading, tokens per second, burst size and `lowered_by`. The group header
# follows.
CLOCK: Final = Struct(">qddqq")
# The clock reading at which a bucket is full, and the size of the key that follows.
BUCKET: Final = Struct(">dI")
# Buckets that are full again within this time are not worth a sync.
SYNCED_REFILL_S_MIN: Final = 1.0


@final
class StoredTokens(StateWriter):
    """The records of one rate limit."""

    def __init__(self, queue: Queue, name: str, limit: RateLimit) -> None:
        super().__init__(queue)
        self._name = name
        self._limit = limit
        self._changed_keys: dict[int, dict[bytes, None]] = {}
        # The latest clock reading at which a bucket that has not been synced is full.
        self._unsynced_until = 0.0

    def bucket_changed(self, key: bytes) -> None:
        self.mark_changed()
        if self.is_changed:
            self._changed_keys.setdefault(crc32(key) % SHARD_COUNT, {})[key] = None

    def delete(self) -> None:
        """Delete the records, because the limit has been removed."""
        self.close()
        if owns_state(self.queue) and not self.queue.deleted:
            delete_state(self.queue, self._name)

    @override
    def write(self, budget: Budget) -> bool:
        queue, rate, clock = self.queue, self._limit.rate, self._limit.clock()
        fields = CLOCK.pack(
            queue.context.wall_ms(), clock, rate.per_second, rate.burst, self._limit.lowered_by
        )
        save_state(queue, self._name, fields + self._scope())
        for _ in range(budget.take(len(self._changed_keys), 2 * RECORD_COST)):
            shard = next(iter(self._changed_keys))
            self._write_shard(f"{self._name}.{shard}", self._changed_keys.pop(shard), clock)
        if self._changed_keys:
            return True
        if self._unsynced_until > clock + SYNCED_REFILL_S_MIN * rate.per_second:
            self._unsynced_until = 0.0
            sync_state(queue)
        return False

    def _write_shard(self, name: str, keys: dict[bytes, None], clock: float) -> None:
        for _, key in _decode(load_state(self.queue, name)):
            keys[key] = None
        rows: list[bytes] = []
        for key in keys:
            full_at = self._limit.full_at(key)
            if full_at + float(self._limit.lowered_by) > clock:
                rows.append(BUCKET.pack(full_at, len(key)) + key)
                self._unsynced_until = max(self._unsynced_until, full_at)
        save_state(self.queue, name, b"".join(rows))

    def restore(self) -> None:
        """Replace the limit's buckets with the stored ones."""
        queue, record = self.queue, load_state(self.queue, self._name)
        self._changed_keys = {}
        if not record or record[CLOCK.size :] != self._scope():
            delete_state(queue, self._name)
            self._limit.replace_buckets(0.0, [])
            self._limit.lowered_by = 0
            return
        saved_at_ms, clock, per_second, burst, lowered_by = CLOCK.unpack_from(record)
        elapsed_ms = int(queue.context.wall_clock.input_ms(queue.context.now)) - saved_at_ms
        clock += max(elapsed_ms, 0) / 1000 * per_second
        # The limit may have changed while no node served the queue.
        rate = self._limit.rate
        if elapsed_ms < 0 or per_second != rate.per_second or burst != int(rate.burst):
            self.mark_changed()
        buckets: list[tuple[float, bytes]] = []
        for name in state_names(queue, f"{self._name}."):
            buckets.extend(_decode(load_state(queue, name)))
        self._limit.replace_buckets(clock, sorted(buckets))
        self._limit.lowered_by = lowered_by
        self._limit.resize(burst, rate.burst)

    def _scope(self) -> bytes:
        """Return the name of the header from which the keys come."""
        header = self.queue.rules.group_header if self._name == GROUP_RATE else ""
        return header.encode("utf-8", "surrogateescape")


def _decode(record: bytes) -> list[tuple[float, bytes]]:
    buckets: list[tuple[float, bytes]] = []
    offset = 0
    while offset < len(record):
        full_at, length = BUCKET.unpack_from(record, offset)
        offset += BUCKET.size + length
        buckets.append((full_at, record[offset - length : offset]))
    return buckets
