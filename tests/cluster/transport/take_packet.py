"""Decodes the next packet that a node would send to a peer."""

from amqbroker.cluster.transport.packets import PacketReader


def take(connection, position=1):
    (packet,) = PacketReader().receive(b"".join(connection.take_packet(position, 5.0)))
    return packet
