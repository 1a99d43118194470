"""A node buffers its publishes until the queue's leader acknowledges them."""

import pytest

from amqbroker.cluster.clients.outgoing import (
    OLDEST,
    PERSISTENT,
    PendingPublish,
    PublishBuffer,
    read_publish,
)
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packets import Packet, PacketReader
from amqbroker.cluster.transport.packing import PacketError
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.message import Message
from amqbroker.queues.feature import IGNORE_LIMITS, RESENT
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.confirms import ChannelPublisher
from amqbroker.sessions.transactions.buffer import Transaction
from tests.support.node import MemoryNode


class Publishing:
    """A publish buffer, and a confirm channel that publishes to the queues `q` and `r`.

    Both queues have the same remote leader. Each publish takes one turn.
    """

    def __init__(self):
        self.node = MemoryNode()
        ch = self.node.channel()
        ch.confirm()
        self.queues = {}
        for name in "qr":
            ch.declare_queue(name)
            self.queues[name] = self.node.queue(name)
        (client,) = registry_of(self.node.broker).clients.values()
        self.channel = client.channels[1]
        self.publisher = ChannelPublisher(self.channel)
        self.outgoing, self.connection = PublishBuffer(), PeerLink("b", 0.0)
        self.kept, self.position, self.taken_at = {}, 0, 0
        self.last = None

    def publish(self, name, *, is_connected=True, publisher=True, message=None):
        """Buffer one publish, and return its number."""
        self.position += 1
        number = len(self.kept) + 1
        message = message or Message(1, b"\0\1q", 0, b"header", b"%d" % number, True)
        sequence = self.channel.confirms.publish_seq + 1 if publisher else 0
        kept = PendingPublish(
            number,
            self.queues[name],
            message,
            0,
            self.position,
            self.publisher if publisher else None,
            sequence,
        )
        self.kept[number] = kept
        self.outgoing.add(self.connection if is_connected else None, kept, self.position)
        if publisher:
            self.channel.confirms.add(self.position)
        return number

    def sent(self):
        """Take the next packet, and return the number and flags of each publish in it."""
        self.taken_at += 1
        (packet,) = PacketReader().receive(
            b"".join(self.connection.take_packet(self.taken_at, 0.0))
        )
        found = []
        for kind, body in packet.messages:
            if kind == protocol.PUBLISH:
                arrived = read_publish(body, self.last)
                self.last = arrived.message
                kept = self.kept[arrived.number]
                assert (arrived.queue_id, arrived.message.body) == (
                    kept.queue.id,
                    kept.message.body,
                )
                assert arrived.message.header == kept.message.header
                assert arrived.message.persistent == kept.message.persistent
                found.append((arrived.number, arrived.flags & (RESENT | OLDEST)))
            else:
                found.append(kind)
        return found

    def reset_connection(self):
        self.outgoing.connection_lost()
        self.connection, self.last = PeerLink("b", 0.0), None

    def heard(self, position):
        """Record that the leader has received our packets up to `position`."""
        self.connection.record_acks(Packet(1, position, 0, 0))
        self.outgoing.resume(self.connection, self.position)

    def pending(self):
        """Return the number of unconfirmed publishes."""
        self.channel.confirms.flush(
            self.channel.client.output, 1, self.outgoing.acked_up_to() % 2**60
        )
        return self.channel.confirms.pending_count()


@pytest.fixture
def publishing():
    return Publishing()


def test_the_first_publish_for_each_queue_is_flagged_as_oldest(publishing):
    for name in "qqrq":
        publishing.publish(name)
    assert publishing.sent() == [(1, OLDEST), (2, 0), (3, OLDEST), (4, 0)]


def test_a_message_routed_to_two_queues_is_sent_once(publishing):
    publishing.publish("q", message=Message(1, b"\0\1q", 0, b"header", b"1" * 1000, False))
    publishing.publish("r", message=publishing.kept[1].message)
    assert publishing.connection.writer.size() < 1200
    assert publishing.sent() == [(1, OLDEST), (2, OLDEST)]


def test_unacknowledged_publishes_are_resent_after_a_reconnect(publishing):
    for name in "qrq":
        publishing.publish(name)
    publishing.sent()
    publishing.outgoing.acknowledge(1)
    publishing.reset_connection()
    # This publish is buffered behind the earlier ones.
    publishing.publish("q", is_connected=False)
    assert publishing.sent() == []
    publishing.outgoing.resend(publishing.connection, 5, 100)
    assert publishing.sent() == [(2, RESENT | OLDEST), (3, RESENT | OLDEST), (4, RESENT)]
    publishing.publish("q")
    assert publishing.sent() == [(5, 0)]
    publishing.outgoing.acknowledge(5)
    assert not publishing.outgoing.publishes


def test_a_refusal_covers_the_ordinary_publishes_in_flight_behind_it(publishing):
    for name in "qqrq":
        publishing.publish(name)
    publishing.sent()
    outgoing, queue_id = publishing.outgoing, publishing.queues["q"].id
    refused = outgoing.mark_refused(publishing.connection, 2, queue_id, 5)
    assert [each.number for each in refused] == [2, 4]
    publishing.publish("q")
    assert outgoing.mark_refused(publishing.connection, 4, queue_id, 6) == []
    publishing.publish("q")
    assert publishing.sent() == [(5, OLDEST), (6, 0)]


def test_publishes_to_a_queue_pause_until_its_leader_has_seen_our_ack_of_a_refusal(publishing):
    for name in "qqr":
        publishing.publish(name)
    publishing.sent()
    publishing.kept[2].flags |= RESENT
    queue_id = publishing.queues["q"].id
    outgoing = publishing.outgoing
    assert outgoing.mark_refused(publishing.connection, 1, queue_id, 4) == [publishing.kept[1]]
    assert outgoing.mark_refused(publishing.connection, 1, queue_id, 4) == []
    # The leader skipped the next publish too, and has not seen our ack of the refusal.
    outgoing.mark_for_resend(queue_id)
    publishing.publish("q")
    publishing.publish("r")
    outgoing.resend(publishing.connection, 5, 100)
    assert publishing.sent() == [protocol.STORAGE_ACK_REQUEST, (5, 0)]
    publishing.heard(3)
    assert publishing.sent() == []
    publishing.heard(4)
    assert publishing.sent() == [(2, RESENT | OLDEST), (4, 0)]
    publishing.publish("q")
    assert publishing.sent() == [(6, 0)]


def test_the_buffer_tracks_the_total_size_of_its_publishes(publishing):
    other = PublishBuffer()
    costs = [publishing.kept[publishing.publish(name)].message.cost for name in "qrqrq"]
    outgoing, q = publishing.outgoing, publishing.queues["q"]
    assert outgoing.bytes == sum(costs)
    other.adopt_publishes(outgoing.take_publishes({int(q.id): q}))
    assert [kept.number for kept in other.publishes] == [1, 3, 5]
    assert (outgoing.bytes, other.bytes) == (costs[1] + costs[3], costs[0] + costs[2] + costs[4])
    outgoing.adopt_publishes(other.take_publishes({int(q.id): q}))
    assert [kept.number for kept in outgoing.publishes] == [1, 2, 3, 4, 5]
    assert (outgoing.bytes, other.bytes) == (sum(costs), 0)
    outgoing.mark_refused(publishing.connection, 1, q.id, 6)
    assert outgoing.bytes == sum(costs[1:])
    outgoing.resend(publishing.connection, 6, 100)
    outgoing.acknowledge(6)
    assert outgoing.bytes == costs[2] + costs[4]


def test_a_lost_connection_does_not_delay_confirms_for_other_leaders(publishing):
    publishing.publish("q")
    assert publishing.outgoing.acked_up_to() == 0
    publishing.reset_connection()
    assert publishing.outgoing.acked_up_to() == -1
    assert publishing.pending() == 1
    publishing.outgoing.resend(publishing.connection, 2, 100)
    publishing.publish("r")
    assert publishing.outgoing.acked_up_to() == 1
    publishing.outgoing.acknowledge(1)
    assert publishing.pending() == 2
    publishing.outgoing.acknowledge(2)
    assert publishing.pending() == 0
    assert publishing.outgoing.acked_up_to() == -1


def test_an_unconfirmed_dead_letter_holds_back_the_acked_position_after_a_connection_reset(
    publishing,
):
    publishing.publish("q")
    publishing.publish("q", publisher=False)
    publishing.reset_connection()
    assert publishing.outgoing.acked_up_to() == 1


def test_a_leader_that_is_silent_for_a_second_no_longer_delays_confirms_for_other_leaders(
    publishing,
):
    outgoing = publishing.outgoing
    publishing.publish("q")
    outgoing.check_progress(10.0)
    publishing.publish("q")
    outgoing.check_progress(10.9)
    assert outgoing.acked_up_to() == 0
    outgoing.acknowledge(1)
    outgoing.check_progress(11.0)
    outgoing.check_progress(11.9)
    assert outgoing.acked_up_to() == 1
    outgoing.check_progress(12.0)
    assert (outgoing.acked_up_to(), publishing.pending()) == (-1, 1)
    outgoing.acknowledge(2)
    assert publishing.pending() == 0


def test_a_queue_with_too_few_replicas_delays_only_its_own_confirms(publishing):
    for name in "qr":
        publishing.publish(name)
    # This is a dead letter that can wait in its source.
    publishing.kept[publishing.publish("q", publisher=False)].flags = IGNORE_LIMITS
    outgoing, queue_id = publishing.outgoing, publishing.queues["q"].id
    assert [refused.number for refused in outgoing.set_too_few_replicas(queue_id, True)] == [3]
    assert outgoing.acked_up_to() == 1
    outgoing.acknowledge(3)
    assert publishing.pending() == 1
    assert [kept.number for kept in outgoing.publishes] == [1]
    outgoing.set_too_few_replicas(queue_id, False)
    outgoing.acknowledge(3)
    assert publishing.pending() == 0


def test_a_transactional_publish_is_refused_with_too_few_replicas(publishing):
    publishing.publish("q")
    kept = publishing.kept[1]
    kept.sequence = 0
    assert publishing.outgoing.set_too_few_replicas(kept.queue.id, True) == []
    publishing.channel.transaction = Transaction()
    assert publishing.outgoing.set_too_few_replicas(kept.queue.id, True) == [kept]
    assert publishing.outgoing.set_too_few_replicas(kept.queue.id, True) == []
    publishing.outgoing.drop_refused()
    assert publishing.outgoing.acked_up_to() == -1


@pytest.mark.parametrize("is_led_anew", [False, True])
def test_a_reconnect_or_a_new_leader_clears_the_mark_that_a_queue_has_too_few_replicas(
    publishing, is_led_anew
):
    publishing.publish("q")
    found = publishing.queues["q"]
    publishing.outgoing.set_too_few_replicas(found.id, True)
    if is_led_anew:
        publishing.outgoing.adopt_publishes(
            publishing.outgoing.take_publishes({int(found.id): found})
        )
    else:
        publishing.reset_connection()
    publishing.outgoing.resend(publishing.connection, 5, 100)
    publishing.outgoing.acknowledge(5)
    assert publishing.pending() == 0


def test_a_publish_does_not_overtake_an_unsent_one_for_the_same_queue(publishing):
    publishing.publish("q", is_connected=False)
    publishing.publish("q")
    assert publishing.outgoing.acked_up_to() == -1
    publishing.publish("r")
    assert [number for number, _ in publishing.sent()] == [3]
    publishing.outgoing.resend(publishing.connection, 5, 100)
    assert [number for number, _ in publishing.sent()] == [1, 2]


FIXED = b"\0" * 16 + bytes([PERSISTENT])


@pytest.mark.parametrize(
    "body", [b"", FIXED[:16], FIXED, FIXED + b"\0\0\0\2q", FIXED + b"\0\0\0\1q\0\0\0\2h"]
)
def test_a_truncated_publish_raises_a_packet_error(body):
    with pytest.raises(PacketError):
        read_publish(body, None)


def test_a_publish_with_an_empty_body_is_decoded():
    arrived = read_publish(FIXED + b"\0\0\0\1q\0\0\0\1h", None)
    message = arrived.message
    assert (message.address, message.header, message.body) == (b"q", b"h", b"")
