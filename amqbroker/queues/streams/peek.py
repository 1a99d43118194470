"""Reads messages from any offset of a stream for an operator, without a consumer."""

from collections.abc import Callable
from typing import final

from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.queues.hidden_headers import without_hidden_headers
from amqbroker.queues.streams.reader import Reader


@final
class Peek:
    """A request for up to `count_max` messages. It ends early once the bodies reach `bytes_max`."""

    def __init__(
        self,
        reader: Reader,
        count_max: i64,
        bytes_max: i64,
        on_done: Callable[[list[Message]], None],
    ) -> None:
        self.reader = reader
        self._count_max: i64 = count_max
        self._remaining_bytes: i64 = bytes_max
        self._on_done = on_done
        self._messages: list[Message] = []

    def advance(self, end: i64) -> bool:
        """Collect messages with offsets below `end`. Return whether the request has finished, as
        opposed to waiting for the disk.
        """
        while len(self._messages) < self._count_max and self._remaining_bytes > 0:
            message = self.reader.next_message(end)
            if message is None:
                if self.reader.offset < end:
                    return False
                break
            self._messages.append(message.with_header(without_hidden_headers(message.header)))
            self._remaining_bytes -= len(message.body)
        self.finish()
        return True

    def finish(self) -> None:
        """Report the messages collected so far."""
        self.reader.close()
        self._on_done(self._messages)
