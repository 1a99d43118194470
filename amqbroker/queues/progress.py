"""A consumer's position in a stream.

The leader tracks it in order to deliver. If the consumer is connected to another node, that node
tracks it too, from the deliveries and acknowledgements that it relays, and reports it to the next
leader after a failover.
"""

from typing import final

from mypy_extensions import i64


@final
class Progress:
    """The offsets that a consumer has received and settled.

    Messages that arrived before `since_ms` are skipped. This condition is part of the position
    because the offset that corresponds to a time is only known once a segment has been read.
    """

    def __init__(self, offset: i64, since_ms: i64, is_named: bool) -> None:
        self.next_offset: i64 = offset
        self.since_ms: i64 = since_ms
        self.is_named = is_named
        # Whether this is the active consumer among those with its name.
        self.is_active = False
        # The delivered offsets that are neither acknowledged nor rejected, for a named consumer.
        self._unsettled: dict[int, None] = {}
        # After a handover, the unsettled offsets that the client has from earlier leaders.
        self.inherited: set[int] = set()

    def delivered(self, offset: i64) -> None:
        """Record a delivery, which may be a redelivery."""
        self.next_offset = max(self.next_offset, offset + 1)
        if self.is_named:
            self.is_active = True
            self._unsettled[offset] = None

    def settled(self, offset: i64) -> None:
        """Record that a named consumer has acknowledged or rejected a message."""
        self._unsettled.pop(offset, None)

    def unsettled(self) -> list[int]:
        """Return the delivered offsets that are neither acknowledged nor rejected."""
        return list(self._unsettled)

    def resume_offset(self) -> i64:
        """Return the offset at which to continue after an interruption.

        This is the first unsettled offset of a named consumer, and the next offset of any other.
        """
        return min(self._unsettled) if self._unsettled else self.next_offset

    def resume_offset_after(self, settled: set[int]) -> i64:
        """Return the offset at which to continue if the given offsets are settled too."""
        remaining = self._unsettled.keys() - settled
        return min(remaining) if remaining else self.next_offset

    def restart(self, offset: i64) -> None:
        """Discard the recorded deliveries, and continue at `offset`."""
        self.next_offset = offset
        self._unsettled = {}
        self.inherited = set()

    def snapshot(self) -> Progress:
        """Return a new position at the offset where this one would resume."""
        return Progress(self.resume_offset(), self.since_ms, self.is_named)
