"""Detects bursts of input, so that the runner can write each burst for a long queue as one batch.

A publisher with a confirm window sends a burst, and then waits. If its queue has a long backlog on
disk, a burst that fits into one batch goes directly to a segment. A burst that is split costs an
additional fsync, and its first part is written to the journal too.

Once the burst is complete, the publisher waits for the disk. If no other client is active, the
event loop has nothing else to do, and writing the batch there saves the switches to a thread.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

# A turn with at least this much input is likely to be followed by more.
BURST_BYTES_MIN: Final = 16 * 1024
# The publisher of a longer burst may not be waiting at all, so the batch starts at this size.
BURST_BYTES_MAX: Final = 256 * 1024
# A client counts as the only active one after it has sent this many bursts without interruption.
SOLE_BURSTS_MIN: Final = 16


@final
class Bursts:
    """The recent input and output of a node's client connections."""

    __slots__ = ("_batch_bytes", "_last_connection_id", "_sole_bursts", "_turn_bytes")

    def __init__(self) -> None:
        # The size of the input in this turn, and since a batch could last be started.
        self._turn_bytes: i64 = 0
        self._batch_bytes: i64 = 0
        self._last_connection_id = 0
        # The number of complete bursts since another connection was active.
        self._sole_bursts: i64 = 0

    def record_traffic(self, connection_id: int, input_bytes: i64) -> None:
        """Record input from a connection, or output to it if `input_bytes` is 0."""
        self._turn_bytes += input_bytes
        self._batch_bytes += input_bytes
        if connection_id != self._last_connection_id:
            self._last_connection_id = connection_id
            self._sole_bursts = 0

    def is_arriving(self) -> bool:
        """Return whether the next turn is likely to continue a burst."""
        return self._turn_bytes >= BURST_BYTES_MIN and self._batch_bytes < BURST_BYTES_MAX

    def start_batch(self) -> bool:
        """Return whether the new batch holds a complete burst from the only active client."""
        is_complete = self._turn_bytes < BURST_BYTES_MIN <= self._batch_bytes < BURST_BYTES_MAX
        self._batch_bytes = 0
        if is_complete:
            self._sole_bursts += 1
        return is_complete and self._sole_bursts >= SOLE_BURSTS_MIN

    def end_turn(self) -> None:
        self._turn_bytes = 0
