"""A minimal AMQP client, which leaves most of the machine's CPU time to the brokers."""

import asyncio
import random
import secrets
import struct
import time
from collections import OrderedDict
from collections.abc import Callable

USER, PASSWORD = "bench", secrets.token_hex(8)
BODY = random.randbytes(1024)

START_OK, TUNE_OK, OPEN, CLOSE = (10, 11), (10, 31), (10, 40), (10, 50)
CHANNEL_OPEN, CHANNEL_CLOSE, CONFIRM_SELECT = (20, 10), (20, 40), (85, 10)
DECLARE, BIND, DELETE = (50, 10), (50, 20), (50, 40)
QOS, CONSUME, PUBLISH, DELIVER, ACK, NACK = ((60, n) for n in (10, 20, 40, 60, 80, 120))
METHOD_FRAME, HEADER_FRAME, BODY_FRAME = 1, 2, 3
FRAME_START = struct.Struct(">BHI")


def short(text: str) -> bytes:
    return bytes([len(text)]) + text.encode()


def long(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def frame(kind: int, payload: bytes, channel: int = 1) -> bytes:
    return FRAME_START.pack(kind, channel, len(payload)) + payload + b"\xce"


def method(code: tuple[int, int], fields: bytes) -> bytes:
    return frame(METHOD_FRAME, struct.pack(">HH", *code) + fields, 0 if code[0] == 10 else 1)


def message(
    queue: str, body: bytes = BODY, is_persistent: bool = True, exchange: str = ""
) -> bytes:
    header = struct.pack(">HHQHB", 60, 0, len(body), 0x1000, 1 + is_persistent)
    publish = method(PUBLISH, b"\0\0" + short(exchange) + short(queue) + b"\0")
    parts = [body[start : start + 65536] for start in range(0, len(body), 65536)]
    return b"".join([publish, frame(HEADER_FRAME, header), *(frame(BODY_FRAME, p) for p in parts)])


class Client(asyncio.Protocol):
    """A connection with one channel. Each delivered body must fit into one frame."""

    def __init__(self) -> None:
        # Called with the delivery tag and the body.
        self.on_message: Callable[[int, bytes], object] = lambda tag, body: None
        self.delivered = 0
        self._input = b""
        self._replies: asyncio.Queue[tuple[tuple[int, int], bytes]] = asyncio.Queue()

    def connection_made(self, transport: asyncio.Transport) -> None:
        self.send, self.drop = transport.write, transport.abort
        self._is_closing = transport.is_closing

    def connection_lost(self, error: Exception | None) -> None:
        self._replies.put_nowait((CLOSE, b"the connection was lost"))

    def data_received(self, data: bytes) -> None:
        data, start = self._input + data, 0
        while len(data) - start >= 8:
            kind, _, size = FRAME_START.unpack_from(data, start)
            end = start + 7 + size
            if end >= len(data):
                break
            if kind == BODY_FRAME:
                self.delivered += 1
                self.on_message(self.delivered, data[start + 7 : end])
            elif kind == METHOD_FRAME:
                code = data[start + 8], data[start + 10]
                if code != DELIVER:
                    self._replies.put_nowait((code, data[start + 11 : end]))
            start = end + 1
        self._input = data[start:]

    async def reply(self) -> bytes:
        code, fields = await self._replies.get()
        if code in (CLOSE, CHANNEL_CLOSE, NACK):
            raise RuntimeError("a publish was nacked" if code == NACK else f"closed: {fields!r}")
        return fields

    async def call(self, code: tuple[int, int], fields: bytes) -> bytes:
        self.send(method(code, fields))
        return await self.reply()

    async def log_in(self) -> None:
        self.send(b"AMQP\0\0\x09\x01")
        await self.reply()
        response = long(f"\0{USER}\0{PASSWORD}".encode())
        await self.call(START_OK, long(b"") + short("PLAIN") + response + short("en_US"))
        self.send(method(TUNE_OK, struct.pack(">HIH", 1, 131072, 0)))
        await self.call(OPEN, short("/") + b"\0\0")
        await self.call(CHANNEL_OPEN, b"\0")

    async def close(self) -> None:
        await self.call(CLOSE, struct.pack(">HBHH", 200, 0, 0, 0))
        self.drop()

    async def declare(self, queue: str, kind: str) -> None:
        arguments = long(short("x-queue-type") + b"S" + long(kind.encode()))
        await self.call(DECLARE, b"\0\0" + short(queue) + b"\x02" + arguments)

    async def declare_exclusive(self) -> str:
        fields = await self.call(DECLARE, b"\0\0" + short("") + b"\x04" + long(b""))
        return fields[1 : 1 + fields[0]].decode()

    async def bind(self, queue: str, exchange: str) -> None:
        await self.call(BIND, b"\0\0" + short(queue) + short(exchange) + b"\0\0" + long(b""))

    async def delete(self, queue: str) -> None:
        await self.call(DELETE, b"\0\0" + short(queue) + b"\0")

    async def consume(self, queue: str, prefetch: int = 0) -> None:
        """Start a consumer. Without a prefetch limit, it needs no acknowledgements."""
        if prefetch:
            await self.call(QOS, struct.pack(">IHB", 0, prefetch, 0))
        flags = b"\0" if prefetch else b"\x02"
        await self.call(CONSUME, b"\0\0" + short(queue) + short("") + flags + long(b""))

    def ack(self, tag: int, multiple: bool = False) -> None:
        if not self._is_closing():
            self.send(method(ACK, struct.pack(">Q?", tag, multiple)))

    async def publish(self, frames: bytes) -> None:
        """Publish one message, and wait for its confirm."""
        self.send(frames)
        await self.reply()


class Window:
    """Publishes with many messages unconfirmed, to each of the queues in turn."""

    def __init__(self, client: Client, queues: list[str], size: int) -> None:
        self._client, self._size = client, size
        self._messages = [message(queue) for queue in queues]
        self._sent_at: OrderedDict[int, float] = OrderedDict()
        self.sent = self.confirmed = 0

    async def advance(self, sent_max: int) -> list[float]:
        """Fill the window, wait for a confirm, and return the latencies of its messages."""
        tags = range(self.sent + 1, min(self.confirmed + self._size, sent_max) + 1)
        self._sent_at.update(dict.fromkeys(tags, time.monotonic()))
        self._client.send(b"".join([self._messages[tag % len(self._messages)] for tag in tags]))
        self.sent += len(tags)
        if not self._sent_at:
            await asyncio.sleep(0.001)
            return []
        last, multiple = struct.unpack(">Q?", await self._client.reply())
        now, pending = time.monotonic(), self._sent_at
        tags = range(next(iter(pending)) if multiple else last, last + 1)
        latencies = [now - pending.pop(tag) for tag in tags if tag in pending]
        self.confirmed += len(latencies)
        return latencies
