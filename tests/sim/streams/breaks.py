"""Deliberate violations of the rules of streams. They are part of `tests.sim.breaks.BREAKS`."""

from functools import partial

from amqbroker.cluster.transport.messages import claim
from amqbroker.queues import progress
from amqbroker.queues.replication.placement import OffsetRange
from amqbroker.queues.streams import cursors, stream
from tests.sim.streams import runs


def _deliver_uncommitted(patch):
    """Consumers see a message as soon as the leader has appended it."""
    patch(stream.Stream, "_visible_end", lambda self: self._next_offset)


def _claim_without_start(patch):
    """After a failover, a consumer restarts from its original `x-stream-offset`."""
    read = claim._read_progress

    def discard(unpacker, arguments):
        read(unpacker, arguments)

    patch(claim, "_read_progress", discard)


def _remove_acknowledged(patch):
    """An acknowledgement removes the stored message, as it does in a queue."""

    def remove(self, entry):
        settle(self, entry)
        if (found := self.storage.locate(entry.index)) and found.offset == entry.index:
            self.storage.remove(found.index, found.index)

    settle = stream.Stream.settle
    patch(stream.Stream, "settle", remove)


def _jump_at_failover(patch):
    """A new leader leaves an offset unused."""
    begin_term = stream.Stream.begin_term

    def jump(self):
        begin_term(self)
        self._next_offset += 1

    patch(stream.Stream, "begin_term", jump)


def _resume_after_deliveries(patch):
    """A named consumer resumes after its last delivery, skipping unacknowledged ones."""
    patch(progress.Progress, "resume_offset", lambda self: self.next_offset)


def _ignore_turns(patch):
    """A standby consumer becomes active although the active consumer is still consuming."""
    patch(cursors, "_precedence", lambda cursor: int(not cursor.is_active))


def _reuse_reserved_offsets(patch):
    """A leader forced by an operator continues after its own last offset, reusing reserved ones."""
    patch(OffsetRange, "skipped", lambda self: self)


def _keep_doubtful_offsets(patch):
    """A leader forced by an operator keeps the offsets of messages that may be uncommitted."""
    patch(stream, "Reissue", lambda *arguments: None)


_FAILOVER_BREAKS = {
    "stream-uncommitted": _deliver_uncommitted,
    "stream-claim-without-start": _claim_without_start,
    "stream-ack-removes": _remove_acknowledged,
    "stream-jumps": _jump_at_failover,
    "stream-name-skips": _resume_after_deliveries,
    "stream-two-turns": _ignore_turns,
}
_RECOVERY_BREAKS = {
    "stream-offsets-again": _reuse_reserved_offsets,
    "stream-keeps-doubtful": _keep_doubtful_offsets,
}
BREAKS = _FAILOVER_BREAKS | _RECOVERY_BREAKS
# The kind of run that detects each violation.
RUNS = dict.fromkeys(_FAILOVER_BREAKS, partial(runs.play, "stream-failovers"))
RUNS |= dict.fromkeys(_RECOVERY_BREAKS, partial(runs.play, "stream-recoveries"))
