"""Frees old journal files by rewriting their live entries or moving them to segments.

The journal only counts the live entries of a file. To find them, a search visits every queue and
every holder of messages, which takes several turns on a large node. An entry that moves from one
owner to another meanwhile may be missed. That is safe, because its file then stays on disk, and the
search is repeated.

A file's first search only schedules long queues for paging, which may take many batches. The next
one waits for that, and rewrites the entries that paging has left behind.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, final, override

from amqbroker.core.resources.sparse_segments import SparseSegments
from amqbroker.message import WRITTEN, Entry
from amqbroker.queues.paging.memory import SEGMENT_MESSAGES_MIN, SPILL_WRITES_MAX
from amqbroker.queues.replication.replica import Replica, sole_owner
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.line import Line

# Visiting this many entries, or a queue or a holder, costs one unit of work.
VISITS_PER_UNIT: Final = 32
# A file that has outlasted this many searches gets one that takes a single turn, and so misses
# nothing.
PACED_SEARCHES_MAX: Final = 3
UNLIMITED_WORK: Final = 1 << 60


@final
class Compaction:
    """Runs one search at a time, and passes its result to the journal."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.search: EntrySearch | None = None
        # The oldest file at the last search of excess files, and how often it has been searched.
        self._oldest_file = 0
        self._search_count = 0
        # No search starts until this line is paged out, and thus all that were scheduled before it.
        self._awaited_line: Line | None = None
        self._sparse_segments = SparseSegments(broker)

    def prepare_batch(self) -> None:
        """Start a search if a file needs compaction, and schedule the rewrites once it has ended.

        The journal must be idle.
        """
        self._sparse_segments.prepare_batch()
        if self.search is None and self._awaited_line is None:
            self._start_search()
        search, journal = self.search, self._broker.journal
        if search is None or not search.is_finished:
            return
        self.search = None
        policy = journal.compaction_policy
        if search.has_skipped_lines and self._broker.memory.spilling_lines:
            self._awaited_line = self._broker.memory.spilling_lines[-1]
        if not search.is_sparse and (search.turn_count > 1 or search.has_skipped_lines):
            policy.reconsider_excess_files()
        if not search.is_sparse or search.found_bytes <= policy.sparse_bytes(
            journal.file_bytes_max
        ):
            journal.rewrite(list(search.found))

    def on_spills_written(self) -> None:
        """Notice the end of the awaited paging, before new messages schedule the line again."""
        if self._awaited_line is not None and self._awaited_line.spill_target_bytes < 0:
            self._awaited_line = None

    def _start_search(self) -> None:
        broker, work = self._broker, self._broker.budget.share()
        last = broker.journal.excess_file(broker.memory_bytes)
        is_sparse = last == 0
        if is_sparse:
            last = broker.journal.sparse_file()
        else:
            oldest = min(broker.journal.files_by_number)
            self._search_count = self._search_count + 1 if oldest == self._oldest_file else 1
            self._oldest_file = oldest
            if self._search_count > PACED_SEARCHES_MAX:
                work = UNLIMITED_WORK
        if last != 0:
            is_repeated = not is_sparse and self._search_count > 1
            self.search = EntrySearch(broker, last, is_sparse=is_sparse, is_repeated=is_repeated)
            self.search.run(work)

    def release(self) -> None:
        """Drop all references to entries, because the node will not run again."""
        self._awaited_line = None
        if self.search is not None:
            self.search.finish()
            self.search.found = {}


@final
class EntrySearch(Job):
    """Collects the in-memory entries that are stored in the journal files up to `last_file`.

    Long queues and streams are moved to segments, so that they need not be rewritten again.
    """

    def __init__(
        self, broker: Broker, last_file: int, *, is_sparse: bool, is_repeated: bool = False
    ) -> None:
        super().__init__(broker.scheduler.background)
        self._broker = broker
        self._last_file = last_file
        # Whether the file is compacted early, which is worthwhile only if little must be rewritten.
        self.is_sparse = is_sparse
        self._is_repeated = is_repeated
        self.has_skipped_lines = False
        self.is_finished = False
        self.turn_count = 0
        # Some of these entries may have been settled or paged out since. The journal skips those.
        self.found: dict[Entry, None] = {}
        self.found_bytes = 0
        self._stream_writes = 0
        self._steps: Iterator[int] = self._visit_all()

    @override
    def step(self, budget: Budget) -> bool:
        self.turn_count += 1
        self._stream_writes = 0
        while budget.take_one():
            count = next(self._steps, None)
            if count is None:
                self.finish()
                return False
            budget.charge(count // VISITS_PER_UNIT)
        return True

    def finish(self) -> None:
        """End the search."""
        self.is_finished = True
        self._steps = iter(())

    def _visit_all(self) -> Iterator[int]:
        """Visit all owners of entries, and yield the number of entries in each part."""
        broker = self._broker
        for queue in broker.all_queues():
            visits = 0
            for line in queue.lines():
                visits += self._visit_line(line)
            yield visits
            for feature in queue.context.features.all if queue.has_parts() else []:
                for unlisted in feature.unlisted_entries(queue):
                    yield self._collect(unlisted)
        yield self._collect(broker.dead_letters.entries())
        for holder in broker.holders():
            yield 0
            for entries in holder.held_slices():
                yield self._collect(entries)

    def _visit_line(self, line: Line) -> int:
        log = line.log
        if log is None or not log.live or min(log.live) > self._last_file:
            return 0
        if line.queue.type.retains_messages:
            self._page_out_stream(line)
        is_long = line.ready.tail_count() >= SEGMENT_MESSAGES_MIN
        if is_long and (len(log.live) == 1 or not self.is_sparse):
            line.memory.spill(line, 0)
            if not self._is_repeated:
                self.has_skipped_lines = True
                return 0
        visits = self._collect(line.ready.entries())
        if isinstance(log.observer, Replica):
            # On a mirror, these entries are in neither the ready list nor any channel.
            visits += self._collect(list(log.observer.entries.values()))
        return visits

    def _page_out_stream(self, line: Line) -> None:
        """Move a long stream's messages to segments, because they are unlikely to leave soon."""
        broker, replica = self._broker, sole_owner(line)
        if broker.journal.broken or broker.alarms.is_disk_low_or_full():
            return
        is_long = replica is not None and len(replica.entries) >= SEGMENT_MESSAGES_MIN
        if replica is not None and is_long and self._stream_writes < SPILL_WRITES_MAX:
            replica.move_to_segments(0)
            self._stream_writes += 1

    def _collect(self, entries: Sequence[Entry]) -> int:
        """Keep those entries that are in the files. Return the number of entries visited."""
        found = self.found
        for entry in entries:
            if entry.state == WRITTEN and 0 < entry.file <= self._last_file and entry not in found:
                found[entry] = None
                self.found_bytes += entry.message.cost
        return len(entries)
