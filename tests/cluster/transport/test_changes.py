"""Buffering and encoding of the queue changes for a mirror."""

import pytest

from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.changes import RUN_HEADER_BYTES, read_run
from amqbroker.cluster.transport.packing import PacketError, pack_ranges
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.message import RELEASED_MESSAGE, Entry, Message
from tests.cluster.transport.take_packet import take

QUEUE, SOURCE = 256, 7


def append(connection, index, *, line=QUEUE, source=SOURCE, may_omit=True, message=None, **fields):
    entry = Entry(message or Message(1, b"to", 0, b"header", b"%d" % index, True), line, index)
    for name, value in fields.items():
        setattr(entry, name, value)
    connection.changes.append(QUEUE, entry, source, 100 + index, may_omit)
    return entry


def runs(connection):
    return [
        read_run(body) for kind, body in take(connection).messages if kind == protocol.APPEND_RUN
    ]


def bodies(run):
    return [message and message.body for message in run.messages]


def test_consecutive_messages_are_encoded_as_one_append_run():
    connection = PeerLink("b", 0.0)
    contents = [
        (b"to", b"header", b"1", True),
        (b"to", b"header", b"", False),
        (b"other", b"header", b"3", True),
        (b"other", b"longer header", b"4", True),
        (b"to", b"header", b"5", True),
    ]
    for index, (address, header, body, persistent) in enumerate(contents, 5):
        message = Message(1, address, 0, header, body, persistent)
        entry = append(
            connection, index, line=QUEUE + 2, message=message, expires_at=9, deliveries=3
        )
        # Paging out an entry must not affect the buffered message.
        entry.message = RELEASED_MESSAGE
    (run,) = runs(connection)
    assert (run.queue_id, run.line_id, run.first_index) == (QUEUE, QUEUE + 2, 5)
    assert (run.expires_at, run.deliveries) == (9, 3)
    assert (run.source_id, run.last_publish_number) == (SOURCE, 109)
    assert [(m.address, m.header, m.body, m.persistent) for m in run.messages] == contents
    assert connection.changes.is_empty()
    assert connection.changes.message_bytes == 0


@pytest.mark.parametrize(
    "difference",
    [{"index": 2}, {"line": QUEUE + 1}, {"source": 8}, {"expires_at": 1}, {"deliveries": 1}],
)
def test_a_change_in_message_metadata_starts_a_new_run(difference):
    connection = PeerLink("b", 0.0)
    append(connection, 0)
    append(connection, **{"index": 1} | difference)
    assert [len(run.messages) for run in runs(connection)] == [1, 1]


def test_messages_settled_before_sending_are_omitted_from_the_append_run():
    connection = PeerLink("b", 0.0)
    connection.changes.settle(QUEUE, QUEUE, [(0, 1)])
    for index in range(2, 7):
        append(connection, index)
    append(connection, 2, line=QUEUE + 1)
    connection.changes.settle(QUEUE, QUEUE, [(6, 6), (2, 2), (4, 4)])
    (_, first), (_, second), settled = take(connection).messages
    assert bodies(read_run(first)) == [None, b"3", None, b"5", None]
    assert read_run(first).last_publish_number == 106
    assert bodies(read_run(second)) == [b"2"]
    assert settled == (protocol.SETTLED, pack_ranges(QUEUE, 0, [(0, 2), (4, 4), (6, 6)]))


@pytest.mark.parametrize("needed", [0, 1])
def test_a_settled_message_stays_in_the_append_run_if_it_was_not_marked_as_omittable(needed):
    connection = PeerLink("b", 0.0)
    for index in range(2):
        append(connection, index, may_omit=index != needed)
    connection.changes.settle(QUEUE, QUEUE, [(0, 1)])
    assert bodies(runs(connection)[0])[needed] == b"%d" % needed


def test_control_messages_do_not_overtake_buffered_queue_changes():
    connection = PeerLink("b", 0.0)
    append(connection, 0)
    assert not connection.is_packet_due()
    connection.send_later(protocol.STATUS, b"")
    assert connection.is_packet_due()
    connection.changes.settle(QUEUE, QUEUE, [(0, 0)])
    connection.send(protocol.STORAGE_ACK_REQUEST, b"")
    append(connection, 1)
    assert [kind for kind, _ in take(connection).messages] == [
        *(protocol.APPEND_RUN, protocol.STATUS, protocol.SETTLED),
        *(protocol.STORAGE_ACK_REQUEST, protocol.APPEND_RUN),
    ]


def test_a_truncated_append_run_raises_a_packet_error():
    connection = PeerLink("b", 0.0)
    append(connection, 0)
    ((_, body),) = take(connection).messages
    for size in range(len(body)):
        with pytest.raises(PacketError):
            read_run(body[:size])
    with pytest.raises(PacketError):
        read_run(body[: RUN_HEADER_BYTES + 1] + b"\xff" * 8)
