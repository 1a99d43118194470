"""Hand-written encoders for the frames on the hot path.

The `write_*` functions append frames directly to an `Outbox`. A basic.deliver consists of the
consumer's precomputed prefix (class, method and consumer tag), the delivery tag, the redelivered
bit and the message's address (its encoded exchange and routing key). The content header and body
follow exactly as they were published. wire/methods.py encodes all other methods.

Source: AMQP 0-9-1 sections 1.8.3 (basic methods) and 4.2.
"""

from typing import Final

from librt.strings import BytesWriter, write_i16_be, write_i32_be, write_i64_be
from mypy_extensions import i16, i32, i64

from amqbroker.message import Message
from amqbroker.wire import frames
from amqbroker.wire.commands import Delivery
from amqbroker.wire.outbox import LARGE_BODY_BYTES, POOL_THRESHOLD_BYTES, Outbox

# Templates for writing eight bytes as one 64-bit integer, which is faster than separate writes.
# Callers OR in the channel and the size. METHOD_START covers a frame prefix and the high byte of
# the class id, which is 0 for class 60. END_AND_* cover the end byte of one frame and the prefix of
# the next. The integer is signed, so the end byte 0xCE appears as -0x32.
METHOD_START: Final = frames.METHOD << 56
END_AND_HEADER: Final = (frames.END - 0x100) << 56 | frames.HEADER << 48
END_AND_BODY: Final = (frames.END - 0x100) << 56 | frames.BODY << 48

# The class id without its first byte, the method id and the unused ticket.
PUBLISH_PREFIX: Final = b"\x3c\x00\x28\x00\x00"

# The size of the payload of basic.cancel, excluding the consumer tag.
CANCEL_FIXED_SIZE: Final = 6
ACK_PAYLOAD_SIZE: Final = 13
ACK_FRAME_SIZE: Final = ACK_PAYLOAD_SIZE + frames.OVERHEAD


def as_i16(channel: i64) -> i16:
    """Convert a channel number to the signed 16-bit integer that librt writes.

    The conversion is explicit because interpreted code does not wrap around on overflow.
    """
    return i16(channel - 0x10000 if channel > 0x7FFF else channel)


def deliver_prefix(consumer_tag: str) -> bytes:
    """Encode the class id, method id and consumer tag that start a consumer's basic.deliver.

    The first byte is omitted, because METHOD_START includes it.
    """
    tag = consumer_tag.encode()
    return frames.BASIC_DELIVER.to_bytes(4, "big")[1:] + bytes([len(tag)]) + tag


def write_deliver(
    outbox: Outbox,
    channel: i64,
    prefix: bytes,
    delivery_tag: i64,
    redelivered: bool,
    message: Message,
    payload_size_max: i64,
) -> None:
    """Write basic.deliver and its content. `prefix` is the result of `deliver_prefix`."""
    out = outbox.frame_buffer
    address = message.address
    size: i64 = 10 + i64(len(prefix)) + i64(len(address))
    write_i64_be(out, METHOD_START | channel << 40 | size << 8)
    out.write(prefix)
    write_i64_be(out, delivery_tag)
    out.append(1 if redelivered else 0)
    out.write(address)
    write_content(outbox, channel, message.header, message.body, payload_size_max)


def write_publish(
    outbox: Outbox, channel: i64, delivery: Delivery, mandatory: bool, payload_size_max: i64
) -> None:
    """Write basic.publish with the address and content of a message that a link has received."""
    out = outbox.frame_buffer
    size: i64 = 7 + i64(len(delivery.address))
    write_i64_be(out, METHOD_START | channel << 40 | size << 8)
    out.write(PUBLISH_PREFIX)
    out.write(delivery.address)
    out.append(1 if mandatory else 0)
    write_content(outbox, channel, delivery.header, delivery.body, payload_size_max)


def write_get_ok(
    outbox: Outbox,
    channel: i64,
    delivery_tag: i64,
    redelivered: bool,
    message: Message,
    message_count: i64,
    payload_size_max: i64,
) -> None:
    """Write basic.get-ok and its content. `message_count` counts the remaining ready messages."""
    before = outbox.size()
    out = outbox.frame_buffer
    address = message.address
    out.append(frames.METHOD)
    write_i16_be(out, as_i16(channel))
    write_i32_be(out, i32(17 + i64(len(address))))
    write_i32_be(out, frames.BASIC_GET_OK)
    write_i64_be(out, delivery_tag)
    out.append(1 if redelivered else 0)
    out.write(address)
    write_i32_be(out, i32(message_count))
    write_content(outbox, channel, message.header, message.body, payload_size_max)
    outbox.reply_bytes += outbox.size() - before


def write_return(
    outbox: Outbox,
    channel: i64,
    reply_code: i64,
    reply_text: bytes,
    message: Message,
    payload_size_max: i64,
) -> None:
    """Write basic.return and its content."""
    before = outbox.size()
    out = outbox.frame_buffer
    address = message.address
    out.append(frames.METHOD)
    write_i16_be(out, as_i16(channel))
    write_i32_be(out, i32(7 + i64(len(reply_text)) + i64(len(address))))
    write_i32_be(out, frames.BASIC_RETURN)
    write_i16_be(out, i16(reply_code))
    out.append(len(reply_text))
    out.write(reply_text)
    out.write(address)
    write_content(outbox, channel, message.header, message.body, payload_size_max)
    outbox.reply_bytes += outbox.size() - before


def write_position(outbox: Outbox, channel: i64, line_id: i64, index: i64) -> None:
    """Write the queue position of the next message, so that the client's node can settle it."""
    _write_pair(outbox, frames.POSITION, channel, line_id, index)


def write_stream_start(outbox: Outbox, channel: i64, offset: i64, since_ms: i64) -> None:
    """Write the offset and arrival time from which a new consumer reads a stream."""
    _write_pair(outbox, frames.STREAM_START, channel, offset, since_ms)


def write_credit_report(
    outbox: Outbox, channel: i64, spent: i64, waiting: i64, missed: i64
) -> None:
    """Write the prefetch credit used or returned, then the missed slots and the waiting queues."""
    _write_pair(outbox, frames.CREDIT_REPORT, channel, spent, missed << 32 | waiting)


def _write_pair(outbox: Outbox, kind: i64, channel: i64, first: i64, second: i64) -> None:
    out = outbox.frame_buffer
    out.append(int(kind))
    write_i16_be(out, as_i16(channel))
    write_i32_be(out, 16)
    write_i64_be(out, first)
    write_i64_be(out, second)
    out.append(frames.END)


def write_content(
    outbox: Outbox, channel: i64, header: bytes, body: bytes, payload_size_max: i64
) -> None:
    """Terminate the open method frame, then write the content header and body frames.

    The body is split at the peer's frame size limit. An empty body has no body frame.
    """
    out = outbox.frame_buffer
    if not outbox.uses_pooled_buffer and i64(len(out)) >= POOL_THRESHOLD_BYTES:
        out = outbox.switch_to_pooled_buffer()
    channel_bits: i64 = channel << 32
    size: i64 = len(body)
    write_i64_be(out, END_AND_HEADER | channel_bits | i64(len(header)))
    out.write(header)
    if size <= payload_size_max and size < LARGE_BODY_BYTES:
        if size > 0:
            write_i64_be(out, END_AND_BODY | channel_bits | size)
            out.write(body)
        out.append(frames.END)
    else:
        _write_large_body(outbox, channel_bits, body, payload_size_max)


def _write_large_body(
    outbox: Outbox, channel_bits: i64, body: bytes, payload_size_max: i64
) -> None:
    out = outbox.frame_buffer
    size: i64 = len(body)
    view = memoryview(body)
    start: i64 = 0
    while start < size:
        end: i64 = min(start + payload_size_max, size)
        write_i64_be(out, END_AND_BODY | channel_bits | (end - start))
        outbox.write_large(body if end - start == size else view[start:end])
        out = outbox.frame_buffer
        start = end
    out.append(frames.END)


def write_ack(outbox: Outbox, channel: i64, delivery_tag: i64, multiple: bool) -> None:
    """Write basic.ack as a publisher confirm."""
    outbox.reply_bytes += ACK_FRAME_SIZE
    append_ack(outbox.frame_buffer, channel, delivery_tag, multiple)


def append_ack(out: BytesWriter, channel: i64, delivery_tag: i64, multiple: bool) -> None:
    """Append a basic.ack frame to `out`. The encoding is the same in both directions."""
    out.append(frames.METHOD)
    write_i16_be(out, as_i16(channel))
    write_i32_be(out, ACK_PAYLOAD_SIZE)
    write_i32_be(out, frames.BASIC_ACK)
    write_i64_be(out, delivery_tag)
    out.append(1 if multiple else 0)
    out.append(frames.END)


def encode_cancel(channel: i64, consumer_tag: str) -> bytes:
    """Encode the basic.cancel that the broker sends, to thousands of consumers at a time."""
    tag = consumer_tag.encode()
    out = BytesWriter()
    out.append(frames.METHOD)
    write_i16_be(out, as_i16(channel))
    write_i32_be(out, i32(CANCEL_FIXED_SIZE + len(tag)))
    write_i32_be(out, frames.BASIC_CANCEL)
    out.append(len(tag))
    out.write(tag)
    out.append(1)  # no-wait
    out.append(frames.END)
    return out.getvalue()


def write_nack(outbox: Outbox, channel: i64, delivery_tag: i64, multiple: bool) -> None:
    """Write basic.nack, which tells a publisher that the broker did not accept its message."""
    outbox.reply_bytes += ACK_FRAME_SIZE
    out = outbox.frame_buffer
    out.append(frames.METHOD)
    write_i16_be(out, as_i16(channel))
    write_i32_be(out, ACK_PAYLOAD_SIZE)
    write_i32_be(out, frames.BASIC_NACK)
    write_i64_be(out, delivery_tag)
    out.append(1 if multiple else 0)
    out.append(frames.END)
