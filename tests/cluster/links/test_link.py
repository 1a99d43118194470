"""Acknowledgements and flow control on a link between two nodes."""

from amqbroker.cluster.links.link import IN_FLIGHT_BYTES_MAX, UNACKED_BYTES_MAX, Link
from amqbroker.cluster.links.packets import Packet, PacketReader


def take(link, position=1):
    (packet,) = PacketReader().receive(link.take_packet(position, 5.0))
    return packet


def carry_out(link, theirs, ours, *, is_awaited=True, size=100):
    packet = Packet(theirs, 0, 0, 0)
    packet.size = size
    link.record_processed(packet, ours, is_awaited=is_awaited)


def test_a_link_is_full_until_the_other_node_has_seen_enough():
    link = Link("b", 0.0)
    for position in (1, 2):
        link.send(9, bytes(IN_FLIGHT_BYTES_MAX // 2 - 5))
        assert not link.is_full()
        take(link, position)
    link.send(9, b"")
    assert link.is_full()
    link.record_acks(Packet(1, 1, 0, 0))
    assert not link.is_full()
    # Nobody goes back.
    link.record_acks(Packet(1, 0, 0, 0))
    assert link.peer_seen_position == 1
    link.send(9, bytes(IN_FLIGHT_BYTES_MAX // 2))
    assert link.is_full()


def test_answers_say_what_is_on_disk_and_what_is_done():
    link = Link("b", 0.0)
    assert not link.ack_due
    for theirs, ours in ((10, 1), (11, 2), (12, 3)):
        carry_out(link, theirs, ours)
    packet = take(link)
    assert (packet.seen_position, packet.stored_position, packet.done_position) == (12, 0, 0)
    assert (link.ack_due, link.last_sent_at) == (False, 5.0)
    link.advance_acks(0, 0)
    assert not link.ack_due
    link.advance_acks(2, 1)
    assert link.ack_due
    packet = take(link)
    assert (packet.seen_position, packet.stored_position, packet.done_position) == (12, 11, 10)
    link.advance_acks(2, 1)
    assert not link.ack_due
    # What is done is on disk as well.
    link.advance_acks(2, 3)
    packet = take(link)
    assert (packet.seen_position, packet.stored_position, packet.done_position) == (12, 12, 12)


def test_an_answer_that_nobody_waits_for_comes_with_the_next_packet():
    link = Link("b", 0.0)
    carry_out(link, 10, 1, is_awaited=False)
    link.advance_acks(1, 1)
    assert not link.is_packet_due()
    link.send(9, b"")
    assert link.is_packet_due()
    packet = take(link)
    assert (packet.seen_position, packet.stored_position, packet.done_position) == (10, 10, 10)
    # The other node counts what is under way.
    carry_out(link, 11, 2, is_awaited=False, size=UNACKED_BYTES_MAX)
    assert not link.is_packet_due()
    carry_out(link, 12, 2, is_awaited=False, size=1)
    assert link.is_packet_due()
    take(link)
    link.advance_acks(2, 2)
    assert not link.is_packet_due()


def test_an_answer_is_awaited_whatever_came_since():
    link = Link("b", 0.0)
    carry_out(link, 10, 1)
    carry_out(link, 11, 2, is_awaited=False)
    take(link)
    for stored, done in ((1, 0), (1, 1)):
        link.advance_acks(stored, done)
        assert link.is_packet_due()
        take(link)
    link.advance_acks(2, 2)
    assert not link.is_packet_due()


def test_a_message_that_can_wait_makes_no_packet():
    link = Link("b", 0.0)
    link.send_later(9, b"first")
    link.send_later(9, b"second")
    assert not link.is_packet_due()
    link.flush_deferred()
    assert link.is_packet_due()
    assert [body for _, body in take(link).messages] == [b"first", b"second"]
    link.send_later(9, b"first")
    link.send(9, b"second")
    link.send_later(9, b"third")
    assert link.is_packet_due()
    assert [body for _, body in take(link).messages] == [b"first", b"second", b"third"]
    assert not link.is_packet_due()


def test_replicated_messages_are_acknowledged_before_they_fill_the_link():
    link = Link("b", 0.0)
    packet = Packet(1, 0, 0, 0)
    packet.size = IN_FLIGHT_BYTES_MAX // 2
    link.record_processed(packet, 1, is_awaited=True, only_replicates=True)
    assert not link.ack_due
    link.record_processed(packet, 1, is_awaited=True, only_replicates=True)
    assert link.ack_due
