"""Parses the frames that a broker sends to its clients.

A node that executes commands for another node's client replies with the frames that the client
would receive. This input comes from a trusted node and consists of complete frames, with at most
one body frame per message, so it is not validated.
"""

from typing import Final, final

from librt.strings import read_i16_be, read_i32_be, read_i64_be
from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.wire import frames
from amqbroker.wire.commands import Method
from amqbroker.wire.methods import decode_method

NO_LINE: Final = -1


@final
class Content:
    """A basic.deliver or basic.get-ok together with its message.

    `tag` is the consumer tag, or None for basic.get-ok. `count` is the number of remaining messages
    that basic.get-ok reports. If the client must settle the message, `line_id` and `index` give its
    position in the queue. Otherwise `line_id` is NO_LINE.
    """

    __slots__ = (
        "channel",
        "count",
        "delivery_tag",
        "index",
        "line_id",
        "message",
        "redelivered",
        "tag",
    )

    def __init__(
        self,
        channel: i64,
        tag: str | None,
        delivery_tag: i64,
        redelivered: bool,
        address: bytes,
        count: i64,
    ) -> None:
        self.channel: i64 = channel
        self.tag = tag
        self.delivery_tag: i64 = delivery_tag
        self.redelivered = redelivered
        self.count: i64 = count
        self.line_id: i64 = NO_LINE
        self.index: i64 = 0
        self.message = Message(channel, address, 0, b"", b"", False)


@final
class StreamStart:
    """The starting point of the stream consumer whose consume-ok follows."""

    def __init__(self, offset: i64, since_ms: i64) -> None:
        self.offset: i64 = offset
        self.since_ms: i64 = since_ms


@final
class CreditReport:
    """A node's spent prefetch credit, waiting queues, and slots missed during disk reads."""

    __slots__ = ("channel", "missed", "spent", "waiting")

    def __init__(self, channel: i64, spent: i64, waiting: i64, missed: i64) -> None:
        self.channel: i64 = channel
        self.spent: i64 = spent
        self.waiting: i64 = waiting
        self.missed: i64 = missed


def read_replies(data: bytes) -> list[object]:
    """Parse complete frames into `Content`, `Method`, `StreamStart` and `CreditReport`."""
    found: list[object] = []
    content: Content | None = None
    line_id: i64 = NO_LINE
    index: i64 = 0
    position: i64 = 0
    end: i64 = len(data)
    while position < end:
        kind = data[position]
        channel = i64(read_i16_be(data, position + 1)) & 0xFFFF
        start = position + frames.PREFIX_SIZE
        position = start + i64(read_i32_be(data, position + 3))
        if kind == frames.METHOD:
            content = _read_content_method(data, start, position, channel)
            if content is not None:
                content.line_id = line_id
                content.index = index
                line_id = NO_LINE
                found.append(content)
            else:
                found.append(Method(channel, decode_method(data[start:position])))
        elif content is not None and kind == frames.HEADER:
            content.message.header = data[start:position]
        elif content is not None and kind == frames.BODY:
            content.message.body = data[start:position]
        elif kind == frames.POSITION:
            line_id = read_i64_be(data, start)
            index = read_i64_be(data, start + 8)
        elif kind == frames.STREAM_START:
            found.append(StreamStart(read_i64_be(data, start), read_i64_be(data, start + 8)))
        elif kind == frames.CREDIT_REPORT:
            spent, counts = read_i64_be(data, start), read_i64_be(data, start + 8)
            found.append(CreditReport(channel, spent, counts & 0xFFFFFFFF, counts >> 32))
        position += 1
    return found


def _read_content_method(data: bytes, start: i64, end: i64, channel: i64) -> Content | None:
    """Parse a basic.deliver or basic.get-ok. Return None for any other method."""
    index = i64(read_i32_be(data, start))
    if index == frames.BASIC_DELIVER:
        after = start + 5 + i64(data[start + 4])
        tag = data[start + 5 : after].decode("utf-8", "surrogateescape")
        delivery_tag = read_i64_be(data, after)
        redelivered = data[after + 8] != 0
        return Content(channel, tag, delivery_tag, redelivered, data[after + 9 : end], 0)
    if index == frames.BASIC_GET_OK:
        delivery_tag = read_i64_be(data, start + 4)
        redelivered = data[start + 12] != 0
        count = i64(read_i32_be(data, end - 4))
        address = data[start + 13 : end - 4]
        return Content(channel, None, delivery_tag, redelivered, address, count)
    return None
