"""The state of a peer connection: buffered output and acknowledged positions in both directions.

Positions are journal positions, which advance by one with every turn that sends something. The
connection state is lost when the connection breaks, so the peer may or may not have processed the
messages in flight.

The overhead of a packet costs both nodes more CPU time than a typical message does. Messages that
are not urgent are therefore deferred until the next packet or the next tick.
"""

from collections import deque
from typing import Final, final

from librt.strings import BytesWriter
from mypy_extensions import i64

from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.changes import Changes
from amqbroker.cluster.transport.packets import (
    MESSAGE_HEADER_BYTES,
    Packet,
    PacketReader,
    PacketWriter,
)
from amqbroker.cluster.transport.unstored import UnstoredBytes

# Publishers to a peer's queues are paused when this many bytes are in flight to it. A longer
# backlog would delay later messages on the connection, such as consumer credit.
IN_FLIGHT_BYTES_MAX: Final = 512 * 1024
# All publishers are paused at this many bytes. This bounds asynchronous replication.
BACKLOG_BYTES_MAX: Final = 96 * 1024 * 1024
# Acknowledge immediately after receiving this many bytes, because the peer limits its bytes in
# flight.
UNACKED_BYTES_MAX: Final = 32 * 1024
# The same limit for replicated messages. It is higher because no publisher waits for them to be
# seen, and they are acknowledged anyway once they are stored.
UNACKED_REPLICATED_BYTES_MAX: Final = IN_FLIGHT_BYTES_MAX // 2


@final
class PeerLink:
    """The protocol state of one peer connection. Its socket is in server/cluster/peers.py."""

    def __init__(self, member_id: str, now: float) -> None:
        self.id = member_id
        self.last_received_at = now
        self.reader = PacketReader()
        # The received packets that wait for the budget of a later turn (pace.py).
        self.unprocessed_packets: deque[Packet] = deque()
        self.writer = PacketWriter()
        # The queue changes that follow the messages in `writer`.
        self.changes = Changes()
        # Whether the socket's send buffer is full.
        self.is_socket_full = False
        # Whether the peer's HELLO has been accepted.
        self.handshake_done = False
        self.last_sent_at = -1.0
        # (journal position, size) of each packet that the peer has not acknowledged.
        self._in_flight: deque[tuple[int, int]] = deque()
        self._in_flight_bytes: i64 = 0
        # The traffic that no confirm waits for: catch-ups, and new messages for mirrors that are
        # not in sync.
        self.catch_up_bytes = UnstoredBytes()
        self.unawaited_bytes = UnstoredBytes()
        # By queue id, those of them that were sent since the window has been full.
        self.excess_bytes: dict[int, int] = {}
        # The latest local journal position that the peer has processed.
        self.peer_seen_position: i64 = 0
        # The latest local journal position whose effects are on the peer's disk.
        self.peer_stored_position: i64 = 0
        # The latest local journal position whose effects the peer has stored and replicated.
        self.peer_done_position: i64 = 0
        # The local journal position that the peer must store before publishes can be confirmed.
        self.required_position: i64 = 0
        # The same for the queues that cannot bypass the peer (replication/bypass.py).
        self.unbypassable_position: i64 = 0
        # All traffic during a bypass of the peer, and otherwise None.
        self.bypassed_bytes: UnstoredBytes | None = None
        # The write count of the last register that the peer has relayed.
        self.register_count = 0
        # The local journal position that the peer must store for a commit or a delivery.
        self.expected_position: i64 = 0
        # The awaited position that is being timed (membership/lag.py), or 0, and when it was sent.
        self.timed_position: i64 = 0
        self.timed_at = 0.0
        # The latest peer position that this node has processed.
        self.seen_position: i64 = 0
        # The local journal position of the latest SESSION_DISMISSED.
        self.dismissal_position: i64 = 0
        # The latest peer position whose effects are on the local disk.
        self.stored_position: i64 = 0
        # The latest peer position whose effects this node has stored and replicated.
        self.done_position: i64 = 0
        # (peer position, local position) of each processed packet whose effects are not yet stored
        # and replicated.
        self.pending_acks: deque[tuple[int, int]] = deque()
        self.ack_due = False
        # The latest peer position that needs a prompt acknowledgement when done, and when stored.
        self._awaited_position: i64 = 0
        self._awaited_stored_position: i64 = 0
        # The number of bytes received since this node last sent a packet.
        self._unacked_bytes: i64 = 0
        # The size of the deferred messages at the start of the buffered packet.
        self._deferred_bytes: i64 = 0
        # The pieces of the packets that `split_packet` has completed, and their total size.
        self._early_packets: list[bytes] = []
        self._early_bytes: i64 = 0
        # The position of the last packet that had messages.
        self._sent_position: i64 = 0
        # What the peer has reported, and has been told (replication/horizon_reports.py).
        self.is_peer_seal_revoked = False
        self.knows_seal_is_revoked = False

    def send(self, kind: int, body: bytes) -> None:
        """Queue a message to be sent at the end of this turn."""
        self.flush_changes()
        self.writer.add(kind, body)

    def begin(self, kind: int, size: i64) -> BytesWriter:
        """Like `send`, but the caller must write the `size` body bytes to the returned buffer."""
        self.flush_changes()
        return self.writer.begin(kind, size)

    def flush_changes(self) -> None:
        """Send the buffered queue changes at the end of this turn."""
        if not self.changes.is_empty():
            self.changes.move_to(self.writer)

    def send_later(self, kind: int, body: bytes) -> None:
        """Queue a non-urgent message, which does not trigger a packet by itself."""
        self.flush_changes()
        if self.writer.size() == self._deferred_bytes:
            self._deferred_bytes += MESSAGE_HEADER_BYTES + len(body)
        self.writer.add(kind, body)

    def flush_deferred(self) -> None:
        """Send all deferred messages at the end of this turn."""
        self.flush_changes()
        self._deferred_bytes = 0

    def split_packet(self) -> None:
        """Put the messages so far into a packet of their own, so that the peer may end its turn
        after them.

        That packet repeats the previous packet's position and acknowledges nothing. The peer thus
        acknowledges none of this turn's messages before it has processed all of them.
        """
        self.flush_deferred()
        self._early_bytes += self.writer.size()
        self._early_packets.extend(self.writer.take(self._sent_position, 0, 0, 0))
        # One of the earlier messages may need a prompt acknowledgement.
        self.send(protocol.STORAGE_ACK_REQUEST, b"")

    def is_packet_due(self) -> bool:
        """Return whether an urgent message or acknowledgement is waiting to be sent."""
        return self.ack_due or self.writer.size() > self._deferred_bytes

    def record_acks(self, packet: Packet) -> None:
        """Record the acknowledgements in a packet's header."""
        self.peer_seen_position = max(self.peer_seen_position, packet.seen_position)
        self.peer_stored_position = max(self.peer_stored_position, packet.stored_position)
        self.peer_done_position = max(self.peer_done_position, packet.done_position)
        while self._in_flight and self._in_flight[0][0] <= self.peer_seen_position:
            self._in_flight_bytes -= self._in_flight.popleft()[1]

    def limit_to_stored(self, limit: i64, bypassed: str) -> i64:
        """Lower a position to the one that the peer has stored, if confirms wait for the peer. A
        `limit` of -1 means no limit.
        """
        stored = self.peer_stored_position
        required = self.unbypassable_position if self.id == bypassed else self.required_position
        return stored if stored < required and not 0 <= limit < stored else limit

    def owes(self, position: i64) -> bool:
        """Return whether the peer has yet to store something required up to this position."""
        return self.peer_stored_position < min(self.required_position, position)

    def bytes_in_flight(self) -> i64:
        """Return the number of bytes that are encoded but unacknowledged."""
        return self._in_flight_bytes + self._early_bytes + self.writer.size()

    def is_full(self) -> bool:
        """Return whether the bytes in flight exceed the limit at which publishers are paused."""
        return self.bytes_in_flight() > IN_FLIGHT_BYTES_MAX

    def record_processed(
        self,
        packet: Packet,
        own_position: i64,
        *,
        is_awaited: bool,
        awaits_storage: bool = True,
        only_replicates: bool = False,
    ) -> None:
        """Record that this node processed a peer's packet at local journal position `own_position`.

        If `is_awaited`, the packet is acknowledged as soon as `own_position` is replicated, and
        with `awaits_storage` also as soon as it is on the local disk. `only_replicates` means that
        the packet contains nothing but queue changes.
        """
        self.seen_position = packet.position
        self.pending_acks.append((int(packet.position), int(own_position)))
        self._unacked_bytes += packet.size
        if is_awaited:
            self._awaited_position = packet.position
            if awaits_storage:
                self._awaited_stored_position = packet.position
        limit = UNACKED_REPLICATED_BYTES_MAX if only_replicates else UNACKED_BYTES_MAX
        if self._unacked_bytes > limit:
            self.ack_due = True

    def advance_acks(self, stored: i64, done: i64) -> None:
        """Advance the positions that this node acknowledges to the peer.

        `stored` is the local journal position that is on this node's disk. `done` is the local
        position that is also on all other nodes that need it.
        """
        pending = self.pending_acks
        while pending and pending[0][1] <= done:
            self.ack_due = self.ack_due or self.done_position < self._awaited_position
            self.done_position = pending.popleft()[0]
            self.stored_position = max(self.stored_position, self.done_position)
        for theirs, ours in pending:
            if ours > stored:
                break
            if theirs > self.stored_position:
                self.ack_due = self.ack_due or self.stored_position < self._awaited_stored_position
                self.stored_position = theirs

    def take_packet(self, position: i64, now: float) -> list[bytes]:
        """Return the pieces of this turn's packet, after any packets that were split off."""
        assert self.done_position <= self.stored_position <= self.seen_position, (
            self.done_position,
            self.stored_position,
            self.seen_position,
        )
        self.flush_changes()
        awaited = max(self.required_position, self.expected_position)
        if self.timed_position == 0 and awaited > self.peer_stored_position:
            self.timed_position, self.timed_at = awaited, now
        self.last_sent_at = now
        self.ack_due = False
        self._unacked_bytes = 0
        self._deferred_bytes = 0
        size = self._early_bytes + self.writer.size()
        if size > 0:
            self._in_flight.append((position, size))
            self._in_flight_bytes += size
            self._sent_position = position
            if self.bypassed_bytes is not None:
                self.bypassed_bytes.add(position, size)
        packet = self.writer.take(
            position, self.seen_position, self.stored_position, self.done_position
        )
        if self._early_packets:
            packet = self._early_packets + packet
            self._early_packets = []
            self._early_bytes = 0
        return packet
