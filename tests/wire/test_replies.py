"""The reply parser can read every frame that the writer produces."""

from amqbroker.message import Message
from amqbroker.wire import methods as m
from amqbroker.wire.outbox import Outbox
from amqbroker.wire.replies import Content, read_replies
from amqbroker.wire.writer import deliver_prefix, write_deliver, write_get_ok

HEADER = b"\0\x3c\0\0" + (5).to_bytes(8, "big") + b"\0\0"
EMPTY = b"\0\x3c\0\0" + bytes(8) + b"\0\0"


def test_deliveries_get_oks_and_other_methods_are_parsed_in_order():
    outbox = Outbox([])
    message = Message(1, b"\x01e\x03key", 0, HEADER, b"hello", False)
    empty = Message(1, b"\0\x01q", 0, EMPTY, b"", False)
    write_deliver(outbox, 7, deliver_prefix("täg"), 2**40, True, message, 1 << 20)
    write_deliver(outbox, 65535, deliver_prefix("t"), 1, False, empty, 1 << 20)
    outbox.frame_buffer.write(m.encode_method(7, m.QueueDeclareOk("q", 3, 1)))
    write_get_ok(outbox, 7, 9, False, message, 12, 1 << 20)
    first, second, method, got = read_replies(b"".join(outbox.take()))
    assert isinstance(first, Content)
    assert (first.channel, first.tag, first.delivery_tag, first.redelivered) == (
        7,
        "täg",
        2**40,
        True,
    )
    assert first.message.address == b"\x01e\x03key"
    assert (first.message.header, first.message.body) == (HEADER, b"hello")
    assert (second.channel, second.tag, second.message.body) == (65535, "t", b"")
    assert (method.channel, method.frame.queue, method.frame.message_count) == (7, "q", 3)
    assert (got.tag, got.delivery_tag, got.count, got.message.body) == (None, 9, 12, b"hello")
    assert got.message.address == b"\x01e\x03key"
