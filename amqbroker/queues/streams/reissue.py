"""Gives new offsets to the in-doubt messages of a replica that an operator has forced to lead.

A replica that is not in sync may end with messages that were never committed. Another leader may
have given their offsets to other messages, and delivered those:

    term 1   this replica     ... 7:a  8:b  9:c      b and c reach no other node
    term 2   another leader   ... 7:a  8:x           a consumer receives x at offset 8
    term 3   this replica     ... 7:a                b and c follow the reserved range

The replica only knows that the offsets below its checkpoint are final. Dropping all later messages
could lose confirmed ones, so they are appended again, and the originals are removed once the copies
are committed. A message may thus be delivered under two offsets, but no offset identifies two
messages. If the leader fails before it has finished, the next leader starts again.
"""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.statistics import reasons
from amqbroker.queues.streams.reader import Reader
from amqbroker.queues.streams.storage import Location

if TYPE_CHECKING:
    from amqbroker.queues.streams.stream import Stream

# Copying pauses while this many messages, or this many body bytes, are uncommitted.
UNCOMMITTED_MAX: Final = 4096
UNCOMMITTED_BYTES_MAX: Final = 8 * 1024 * 1024


@final
class Reissue:
    """The job that copies the messages from `first` up to offset `end`, and then removes them.

    It must be created at the start of a term, before any new message is appended.
    """

    def __init__(self, stream: Stream, first: Location, end: i64) -> None:
        self._stream = stream
        self.reader = Reader(stream.storage, first.offset)
        self._end: i64 = end
        self._first_index: i64 = first.index
        following = stream.storage.locate(end)
        line = stream.storage.line
        self._last_index: i64 = (line.next_index if following is None else following.index) - 1
        # The index that follows the last copy.
        self._copies_end: i64 = line.next_index

    def is_copying(self) -> bool:
        """Return whether a new message would overtake some of the copies."""
        return self.reader.offset < self._end

    def advance(self) -> bool:
        """Continue the job, and return whether it has finished.

        If not, it waits for a commit or a disk read, either of which wakes the queue.
        """
        stream = self._stream
        line, watermark = stream.storage.line, stream.watermark()
        while watermark.count < UNCOMMITTED_MAX and watermark.body_bytes < UNCOMMITTED_BYTES_MAX:
            message = self.reader.next_message(self._end)
            if message is None:
                break
            stream.append(message)
            self._copies_end = line.next_index
        if self.is_copying() or line.first_uncommitted_index < self._copies_end:
            return False
        self.reader.close()
        stream.storage.settle(self._first_index, self._last_index, reasons.MOVED)
        # Remove the originals atomically, so that a crash leaves all of them or none.
        stream.storage.journal().make_atomic()
        return True
