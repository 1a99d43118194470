"""Publish numbers that wait for the journal's next batch.

A replica stores the number of the last publish that it has from each source, so that as the next
leader it can discard repeated publishes (cluster/replication/publish_numbers.py). A number on disk
without its message would therefore lose that message. Two rules prevent this:

- A higher number is written after its message.
- A lower number is written before the record that drops the message, even on a full disk.
"""

from typing import final

from amqbroker.store.format.records import NUMBERS, BlockWriter

# The last publish number, by queue id and source.
type Numbers = dict[int, dict[int, int]]


@final
class PendingNumbers:
    """Changes to publish sequence numbers that are not yet written to the journal."""

    def __init__(self) -> None:
        self.latest_numbers: Numbers = {}
        # Zeros to write for the numbers that were lowered. A zero can be written before any
        # message.
        self._resets: Numbers = {}

    def advance(self, queue_id: int, source: int, number: int) -> None:
        """Record the publish number of a message from `source` that was appended to the journal."""
        self.latest_numbers.setdefault(queue_id, {})[source] = number

    def replace(self, queue_id: int, old: dict[int, int], new: dict[int, int]) -> None:
        """Replace a queue's publish numbers `old` with `new`. Sources missing from `new` get 0."""
        self.latest_numbers[queue_id] = {
            **self.latest_numbers.get(queue_id, {}),
            **dict.fromkeys(old, 0),
            **new,
        }
        for source, number in old.items():
            if new.get(source, 0) < number:
                self._resets.setdefault(queue_id, {})[source] = 0

    def encode_all(self, writer: BlockWriter) -> PendingNumbers:
        """Encode all pending changes, and return them for a possible rollback.

        Call this after encoding the batch's messages.
        """
        changes = PendingNumbers()
        changes.latest_numbers, self.latest_numbers = self.latest_numbers, {}
        changes._resets, self._resets = self._resets, {}
        _encode(writer, changes.latest_numbers)
        return changes

    def encode_resets(self, writer: BlockWriter) -> PendingNumbers:
        """Encode only the numbers that were reset to 0, and return them for a possible rollback."""
        changes = PendingNumbers()
        changes._resets, self._resets = self._resets, {}
        _encode(writer, changes._resets)
        return changes

    def put_back(self, changes: PendingNumbers) -> None:
        """Restore the changes of a batch that the disk refused. Newer changes take precedence."""
        _merge(self.latest_numbers, changes.latest_numbers)
        _merge(self._resets, changes._resets)


def _encode(writer: BlockWriter, numbers: Numbers) -> None:
    for queue_id, by_source in numbers.items():
        writer.ranges(NUMBERS, queue_id, list(by_source.items()))


def _merge(newer: Numbers, older: Numbers) -> None:
    for queue_id, by_source in older.items():
        newer[queue_id] = {**by_source, **newer.get(queue_id, {})}
