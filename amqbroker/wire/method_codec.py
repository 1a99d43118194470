"""A strict codec between method frames and pamqp's frame objects.

Arguments are packed in order. An octet takes 1 byte, a short 2, a long 4 and a longlong 8.
Consecutive bits share a byte. A shortstr has a 1-byte length prefix; a longstr and a table have a
4-byte one. pamqp's classes define each method's arguments, but the values are encoded here, because
pamqp silently accepts truncated input and rejects names that RabbitMQ allows.

Decoding either consumes the whole payload or fails, and invalid input raises only
`ConnectionException`. Delivery tags are read as signed, because the broker uses signed 64-bit
counters and never issues a negative tag. pamqp's classes require strings, so a long string that is
not valid UTF-8 (such as a password) is decoded with surrogate escapes.

Source: AMQP 0-9-1 section 4.2.5; RabbitMQ's `rabbit_framing_amqp_0_9_1`.
"""

from typing import Final, cast, final

from librt.strings import (
    BytesWriter,
    read_i16_be,
    read_i32_be,
    read_i64_be,
    write_i32_be,
    write_i64_be,
)
from mypy_extensions import i32, i64, mypyc_attr
from pamqp.base import Frame
from pamqp.common import FieldTable

from amqbroker.errors import AmqpError, ConnectionException, command_invalid, syntax_error
from amqbroker.wire import frames
from amqbroker.wire.tables import (
    PEER_DEPTH,
    begin_sized,
    decode_checked_table,
    encode_table,
    end_sized,
    table_end,
    write_sized,
)

# Argument type codes. The code of an integer type equals its size in bytes.
OCTET: Final = 1
SHORT: Final = 2
LONG: Final = 4
LONG_LONG: Final = 8
BIT: Final = 16
SHORT_STRING: Final = 17
LONG_STRING: Final = 18
TABLE: Final = 19

KINDS: Final[dict[str, int]] = {
    "octet": OCTET,
    "short": SHORT,
    "long": LONG,
    "longlong": LONG_LONG,
    "bit": BIT,
    "shortstr": SHORT_STRING,
    "longstr": LONG_STRING,
    "table": TABLE,
}

_allocate: Final = Frame.__new__


@final
class Layout:
    """The names and types of one method's arguments, in wire order."""

    def __init__(self, frame_class: type[Frame]) -> None:
        self.frame_class = frame_class
        self.index = frame_class.index
        self.names: list[str] = list(frame_class.attributes())
        self.kinds: list[int] = [KINDS[frame_class.amqp_type(name)] for name in self.names]


@final
class MethodCodec:
    """Encodes and decodes the methods in `frame_classes`."""

    def __init__(self, frame_classes: tuple[type[Frame], ...]) -> None:
        self._layouts = {each.index: Layout(each) for each in frame_classes}
        self._by_class = {each.frame_class: each for each in self._layouts.values()}

    def decode(self, payload: bytes) -> Frame:
        """Decode the payload of a method frame into an instance of its frame class.

        Raises 503 for an unknown method, and 502 for arguments that are truncated, followed by
        extra bytes, invalid UTF-8 or nested too deeply.
        """
        if len(payload) < 4:
            raise syntax_error(
                f"method frame of {len(payload)} bytes is too short for class and method ids"
            )
        index = int(i64(read_i32_be(payload, 0)) & 0xFFFFFFFF)
        try:
            layout = self._layouts.get(index)
            if layout is None:
                raise command_invalid("unimplemented method")
            return _ArgumentReader(payload).read(layout)
        except AmqpError as error:
            error.class_id = index >> 16
            error.method_id = index & 0xFFFF
            raise

    def create(self, frame_class: type[Frame], arguments: list[object]) -> Frame:
        """Return a frame with these arguments, without calling pamqp's interpreted constructor."""
        frame = _allocate(frame_class)
        for index, name in enumerate(self._by_class[frame_class].names):
            setattr(frame, name, arguments[index])
        return frame

    def encode(self, channel: int, frame: Frame) -> bytes:
        """Encode a complete method frame.

        The frame comes from the broker, not from a peer, so a name longer than 255 bytes raises
        ValueError rather than a protocol error.
        """
        layout = self._by_class.get(type(frame)) or self._layouts[frame.index]
        out = BytesWriter()
        out.append(frames.METHOD)
        out.append(channel >> 8)
        out.append(channel & 0xFF)
        start = begin_sized(out, b"")
        _write_payload(out, layout, frame)
        end_sized(out, start)
        out.append(frames.END)
        return out.getvalue()


@mypyc_attr(acyclic=True)
class _ArgumentReader:
    """Reads the arguments of one method."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        # Skip the class and method ids.
        self.position: i64 = 4
        self.size: i64 = len(data)

    def read(self, layout: Layout) -> Frame:
        frame = _allocate(layout.frame_class)
        bits: i64 = 0
        bits_left = 0
        for index, kind in enumerate(layout.kinds):
            if kind == BIT:
                if bits_left == 0:
                    bits = self.number(1)
                    bits_left = 8
                setattr(frame, layout.names[index], bits & 1 != 0)
                bits >>= 1
                bits_left -= 1
            else:
                bits_left = 0
                self.assign(frame, layout.names[index], kind)
        if self.position != self.size:
            raise syntax_error(f"{self.size - self.position} extra bytes after the last argument")
        return frame

    def assign(self, frame: Frame, name: str, kind: int) -> None:
        """Read one argument of any type except bit, and store it in attribute `name` of `frame`."""
        if kind == SHORT_STRING:
            setattr(frame, name, self.short_string(name))
        elif kind == TABLE:
            start = self.position
            self.position = table_end(self.data, start, self.size, PEER_DEPTH)
            setattr(frame, name, decode_checked_table(self.data, start))
        elif kind == LONG_STRING:
            size = self.number(4)
            setattr(frame, name, self.take(size).decode(errors="surrogateescape"))
        else:
            setattr(frame, name, int(self.number(kind)))

    def short_string(self, name: str) -> str:
        data = self.take(self.number(1))
        try:
            return data.decode()
        except UnicodeDecodeError:
            if name == "reply_text":
                # RabbitMQ 3.13 quotes names in Latin-1, and any peer may cut a text in a character.
                return data.decode("latin-1")
            raise syntax_error("a name is not UTF-8") from None

    def take(self, size: i64) -> bytes:
        if size > self.size - self.position:
            raise _truncated()
        start = self.position
        self.position = start + size
        return self.data[start : self.position]

    def number(self, size: i64) -> i64:
        """Read an unsigned integer of 1, 2 or 4 bytes, or a signed one of 8 bytes."""
        start = self.position
        if size > self.size - start:
            raise _truncated()
        self.position = start + size
        if size == OCTET:
            return self.data[start]
        if size == SHORT:
            return i64(read_i16_be(self.data, start)) & 0xFFFF
        if size == LONG:
            return i64(read_i32_be(self.data, start)) & 0xFFFFFFFF
        return read_i64_be(self.data, start)


def _truncated() -> ConnectionException:
    """Return the 502 error for truncated arguments."""
    return syntax_error("the arguments are truncated")


def _write_payload(out: BytesWriter, layout: Layout, frame: Frame) -> None:
    write_i32_be(out, i32(layout.index))
    bits = 0
    bit = 0
    for index, kind in enumerate(layout.kinds):
        value: object = getattr(frame, layout.names[index])
        if kind == BIT:
            if value:
                bits |= 1 << bit
            bit += 1
            continue
        if bit > 0:
            out.append(bits)
            bits = 0
            bit = 0
        _write_argument(out, kind, value)
    if bit > 0:
        out.append(bits)


def _write_argument(out: BytesWriter, kind: int, value: object) -> None:
    """Write one argument that is not a bit."""
    if kind == SHORT_STRING:
        name = cast("str", value).encode()
        if len(name) > 255:
            raise ValueError(f"{value!r} is longer than 255 bytes")
        out.append(len(name))
        out.write(name)
    elif kind == LONG_STRING:
        write_sized(out, b"", cast("str", value).encode("utf-8", "surrogateescape"))
    elif kind == TABLE:
        out.write(encode_table(cast("FieldTable", value)))
    elif kind == LONG_LONG:
        write_i64_be(out, cast("int", value))
    elif kind == LONG and 0 <= cast("int", value) <= 0x7FFFFFFF:
        write_i32_be(out, i32(cast("int", value)))
    else:
        out.write(cast("int", value).to_bytes(kind, "big"))
