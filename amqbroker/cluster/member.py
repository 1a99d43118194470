"""The I/O-free core of a cluster node: handshakes, register updates and message dispatch.

The I/O layer opens the connections and passes incoming bytes to `received`. On behalf of the
election, the I/O layer also reads and writes the register (the membership record in ZooKeeper). The
node calls `end_turn` after each turn, and each peer then gets that turn's messages in one packet
(transport/packets.py).
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker import __version__
from amqbroker.cluster.definitions.commit import CommitProtocol
from amqbroker.cluster.definitions.disk_versions import DiskVersions
from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.inheritance import Inheritance
from amqbroker.cluster.definitions.log import (
    DAMAGED,
    NONE,
    DefinitionLog,
    Definitions,
    Version,
)
from amqbroker.cluster.membership.clock import ClockComparison
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.node_id import IDS_RECORD, encode_ids, later_ids
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member, Register, RegisterError, decode
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages.hello import PROTOCOL, Hello
from amqbroker.cluster.transport.packets import Packet
from amqbroker.cluster.transport.packing import Packer, PacketError, Unpacker, pack_integers
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.releases import OLDEST_PEER_RELEASE, release_name, release_of
from amqbroker.store.journal.journal import Journal

# The maximum interval between packets on a connection.
HEARTBEAT_S: Final = 0.5
# The name of the on-disk record in which this node saves its latest copy of the membership
# register.
REGISTER_RECORD: Final = "cluster.register"
REMOVED_MESSAGE: Final = (
    "this node was removed from the cluster by `amqbroker ctl forget_cluster_node`, or another "
    "node was restored from its backup and replaced it. To rejoin the cluster, start it with an "
    "empty data directory. Keep the old one until you are sure that you need none of its messages"
)
# More than a jumbo frame holds.
PADDING_BYTES: Final = 10_000
# A clock offset larger than this is logged as a warning.
CLOCK_WARNING_S: Final = 5.0
# Queue changes are not held back once a connection has buffered this many bytes of messages.
HELD_BYTES_MAX: Final = 1024 * 1024
# Assembling a larger packet, such as a snapshot of the definitions, takes a turn of its own.
LARGE_PACKET_BYTES: Final = 2 * 1024 * 1024
# After messages were replicated, settlements wait this long to share a packet with the next ones.
SETTLEMENT_DELAY_S: Final = 0.010
# The membership message types whose values are greater than DELETE_REQUEST. `Cluster` handles these
# types and all types below DELETE_REQUEST.
MEMBERSHIP_KINDS: Final = (
    protocol.UNREACHABLE_MEMBERS,
    protocol.REGISTER,
    protocol.TIME_REQUEST,
    protocol.TIME_REPLY,
    protocol.DISK_VERSION,
    protocol.OFFER_REQUEST,
    protocol.OFFER,
)


@final
class Cluster:
    """The local node's membership, connections and definition commits."""

    def __init__(
        self,
        nodes: Nodes,
        definitions: Definitions,
        log: DefinitionLog,
        journal: Journal,
        host: ClusterHost,
    ) -> None:
        self.nodes = nodes
        self.election = nodes.election
        self.connections = nodes.connections
        self.own_id = nodes.own_id
        self.version = __version__
        self.election.own_member.version = __version__
        self.commits = CommitProtocol(nodes, log, journal, host)
        self.disk_versions = DiskVersions(nodes, log, host)
        self._inheritance = Inheritance(nodes, log)
        # The reason why this node was refused by the cluster, or an empty string.
        self.refusal_reason = ""
        # The reasons for which this node has refused peers, by peer id.
        self._refusal_reasons: dict[str, str] = {}
        # Whether this node has just founded the cluster from its own data.
        self.has_founded_cluster = False
        self._definitions = definitions
        self._journal = journal
        self._host = host
        # The members that this node last reported as unreachable.
        self._unreachable_members: frozenset[str] = frozenset()
        self._clock_comparison = ClockComparison()
        # The time at which `take_outputs` must be called again to send delayed settlements.
        self.deadline: float | None = None
        self._messages_sent_at = 0.0
        self._is_flush_requested = False
        self._has_unprocessed_packets = False
        # The peers that have reconnected while this node was cut off, and whose first packet has
        # not been processed. Its register may show that this node has been removed.
        self.peers_with_unread_news: set[str] = set()
        # Whether the last turn had no budget left for the unprocessed packets.
        self._has_skipped_packets = False

    def has_foreign_definitions(self, register: Register) -> bool:
        """Return whether this node has definitions that did not come from the given cluster.

        This is asked only if the node has no saved register. Damage may also have destroyed the
        node's id, in which case it is recognised by its name.
        """
        own = self.election.own_member
        if register.lists_node(own.id) or not self._definitions.snapshot():
            return False
        is_damaged = self.commits.log.newest_version.is_same(DAMAGED)
        return not (is_damaged and any(node.name == own.name for node in register.known_nodes()))

    # The membership register.

    def on_register_read(self, register: Register, now: float) -> None:
        """Process the membership register that was just read from the coordinator (ZooKeeper)."""
        before = self.election.register
        if before is None:
            self._inherit_later_ids(register)
        self.election.on_register_read(register, now)
        self._apply_register(before)

    def _inherit_later_ids(self, register: Register) -> None:
        """After a restore, add the other ids registered under this node's name to `former_ids`."""
        election, saved = self.election, self.election.saved_register
        former = election.former_ids
        if saved is not None and (ids := later_ids(election.own_member, former, saved, register)):
            election.former_ids = [*ids, *former]
            record = encode_ids([self.own_id, *election.former_ids])
            self._definitions.write_local_record(IDS_RECORD, record)

    def _on_register(self, connection: PeerLink, unpacker: Unpacker, now: float) -> None:
        """Process a copy of the membership register that a peer relayed.

        Relayed copies are ignored until this node has read the register from the coordinator.
        """
        version = unpacker.number()
        try:
            register = decode(unpacker.blob(), version)
        except RegisterError:
            # The error is logged when this node reads the register itself.
            return
        before = self.election.register
        if before is not None and (
            before.cluster_id != register.cluster_id or register.conflicts_with(before)
        ):
            return
        connection.register_count = register.write_count
        if before is not None and before.write_count < register.write_count:
            self.election.update_register(register, now)
            self._apply_register(before)

    def _apply_register(self, before: Register | None) -> None:
        """Apply the membership and controller changes between register `before` and the newest
        known register.
        """
        register = self.election.register
        assert register is not None
        if before is None or before.write_count < register.write_count:
            self._definitions.write_local_record(REGISTER_RECORD, register.encode(is_for_disk=True))
            for connection in self.connections.values():
                self._send_register(connection)
        was_member = before is not None and self.own_id in before.members
        self._host.review_absences(is_removed=was_member and self.own_id not in register.members)
        if register.epoch != self.nodes.epoch:
            self.nodes.epoch = register.epoch
            self.nodes.followed_controller = register.controller
            self._change_controller(register)
        elif self.nodes.is_controller and before is not None:
            for member_id in before.members:
                if member_id not in register.members:
                    self._host.member_left(member_id)
        if before is not None and _member_number(register, self.own_id) != _member_number(
            before, self.own_id
        ):
            self._host.membership_interrupted()
        if before is None or (
            before.members.keys() != register.members.keys()
            or before.absent_members.keys() != register.absent_members.keys()
        ):
            self._host.members_changed()
        if before is None or before.write_count < register.write_count:
            self._host.register_changed()
        if self.election.is_forgotten():
            self.refusal_reason = REMOVED_MESSAGE
        self.commits.commit()

    def _change_controller(self, register: Register) -> None:
        """Follow the new controller, or become the controller."""
        if not self.election.is_controller():
            self.commits.become_follower()
            self._send_hello(register.controller)
            return
        is_alone = not register.members.keys() - {self.own_id}
        if self.commits.become_controller(register.epoch, is_alone=is_alone):
            self.has_founded_cluster = True
        text = f"this node is the controller of the cluster (epoch {register.epoch})"
        self._host.log(20, text)
        for member_id in self.connections:
            self._send_hello(member_id)
        self._host.resend_requests()

    # Peer connections.

    def addresses(self) -> dict[str, str]:
        """Return the addresses of the nodes to connect to, by id.

        These are the other members. A node that waits for a witness also connects to the former
        members, so that all running nodes know which of them has the newest definitions.
        """
        register = self.election.register
        if register is None or self.refusal_reason:
            return {}
        addresses: dict[str, str] = {}
        peers = list(register.members.values())
        # A refusal may still show that such a node has crashed. After a longer silence, a
        # connection would only wait in its listen queue, and displace the one that it opens.
        absent = [self.election.neighbours[node] for node in self.nodes.awaited]
        peers += [each.member for each in absent if not each.is_silent(self.election.ran_at)]
        if self.election.witnesses.awaited_nodes is not None:
            peers += [node for node in register.absent_members.values() if node.number != 0]
        for member in peers:
            successor = self.election.successor_of(member)
            is_address_reused = successor is not None and successor.address == member.address
            if member.id != self.own_id and not is_address_reused:
                addresses[member.id] = member.address
        return addresses

    def connection_opened(self, member_id: str, now: float) -> None:
        """Set up a new connection and start the handshake."""
        self.connections[member_id] = PeerLink(member_id, now)
        self.connections[member_id].send(protocol.PADDING, bytes(PADDING_BYTES))
        self._send_hello(member_id)
        self._send_unreachable(self.connections[member_id])
        self._send_register(self.connections[member_id])
        self.disk_versions.send_to(self.connections[member_id])

    def connection_closed(self, member_id: str, now: float) -> None:
        """Handle a lost connection."""
        connection = self.connections.pop(member_id, None)
        if connection is None:
            return
        connection.is_socket_full = True
        self.peers_with_unread_news.discard(member_id)
        self.nodes.lost_connections.append(connection)
        self.election.connection_lost(member_id)
        self.commits.connection_lost(member_id)
        self._host.connection_lost(member_id)

    def set_socket_full(self, member_id: str, is_full: bool) -> None:
        """Record whether the socket to a peer is full. Output for a full socket stays buffered in
        the connection.
        """
        connection = self.connections.get(member_id)
        if connection is not None:
            connection.is_socket_full = is_full

    def connection_refused(self, member_id: str, now: float) -> None:
        """Record that a peer's address refused a connection."""
        self.election.connection_refused(member_id, now)

    def received(self, member_id: str, data: bytes, now: float) -> None:
        """Process bytes from a peer. Raises PacketError if they are malformed.

        Bytes that arrive after a long silence are stale: this process may have been paused while
        the cluster continued without it. The connection is then dropped, and the caller must close
        its socket.
        """
        connection = self.connections.get(member_id)
        if connection is None:
            return
        if _is_stale(connection, now):
            self.connection_closed(member_id, now)
            return
        connection.last_received_at = now
        if not connection.handshake_done and self.election.is_cut_off(now):
            self.peers_with_unread_news.add(member_id)
        if member_id not in self._refusal_reasons:
            # Ignore traffic from a refused member for failure detection, so that the member times
            # out and is removed.
            self.election.record_contact(member_id, now)
        for packet in connection.reader.receive(data):
            if packet.size > LARGE_PACKET_BYTES:
                self._postpone_large_packet(packet)
            if connection.unprocessed_packets or self.nodes.pace.is_used_up():
                connection.unprocessed_packets.append(packet)
                self._has_unprocessed_packets = True
            else:
                self._process_packet(connection, packet, now)

    def _postpone_large_packet(self, packet: Packet) -> None:
        if any(kind == protocol.CHANGE for kind, _ in packet.messages):
            # It is probably a snapshot, and storing that takes a long turn too.
            self.nodes.pace.request_rest()
        else:
            self.nodes.pace.use_up()

    def resume_input(self, now: float) -> None:
        """Process packets that had to wait: one from each peer, and more if the budget allows.

        A turn whose budget is already used up processes none, unless the last turn did the same.
        The other peers also wait if a packet calls for a rest, and during that rest.
        A connection that has become stale or has a malformed packet is dropped. Its socket is
        closed at the next call of `received`.
        """
        if not self._has_unprocessed_packets:
            return
        if self.nodes.pace.is_resting():
            self.nodes.pace.postpone()
            return
        self._has_skipped_packets = self.nodes.pace.is_used_up() and not self._has_skipped_packets
        if self._has_skipped_packets:
            self.nodes.pace.postpone()
            return
        self._has_unprocessed_packets = False
        may_resume = True
        for connection in list(self.connections.values()):
            if not connection.unprocessed_packets:
                continue
            if may_resume and not self._resume_connection(connection, now):
                self.connection_closed(connection.id, now)
            elif connection.unprocessed_packets:
                self._has_unprocessed_packets = True
                self.nodes.pace.postpone()
            may_resume = not self.nodes.pace.needs_rest()

    def _resume_connection(self, connection: PeerLink, now: float) -> bool:
        """Process a connection's waiting packets, and return whether it may stay open."""
        if _is_stale(connection, now):
            return False
        packets = connection.unprocessed_packets
        try:
            self._process_packet(connection, packets.popleft(), now)
            while packets and not self.nodes.pace.is_used_up():
                self._process_packet(connection, packets.popleft(), now)
        except PacketError as error:
            name = self.nodes.name_of(connection.id)
            self._host.log(30, f"node '{name}' sent a malformed packet: {error}")
            return False
        return True

    def _process_packet(self, connection: PeerLink, packet: Packet, now: float) -> None:
        is_awaited = awaits_storage = False
        only_replicates = True
        for index, (kind, body) in enumerate(packet.messages):
            is_awaited = is_awaited or kind in protocol.NEEDS_PROMPT_ACK
            awaits_storage = awaits_storage or kind in protocol.NEEDS_STORED_ACK
            only_replicates = only_replicates and kind in protocol.REPLICATION_KINDS
            is_done = True
            if kind == protocol.COMMITTED and connection.handshake_done:
                is_done = self.commits.on_committed(connection, Unpacker(body))
            elif kind == protocol.HELLO:
                is_done = self._on_hello(connection, Hello.read(Unpacker(body)), now)
            elif kind < protocol.DELETE_REQUEST or kind in MEMBERSHIP_KINDS:
                self._dispatch(connection, kind, Unpacker(body), now)
            elif connection.handshake_done:
                self._host.received(connection.id, kind, body)
            if not is_done:
                self._postpone_rest(connection, packet, index)
                return
        if self.peers_with_unread_news:
            self.peers_with_unread_news.discard(connection.id)
        # Process acknowledgements last. A single packet can both acknowledge changes and report
        # that the mirror ignored them, and the report must be handled first.
        connection.record_acks(packet)
        if packet.messages:
            position = self._journal.barrier_position()
            connection.record_processed(
                packet,
                position,
                is_awaited=is_awaited,
                awaits_storage=awaits_storage,
                only_replicates=only_replicates,
            )

    def _postpone_rest(self, connection: PeerLink, packet: Packet, index: int) -> None:
        """Leave a packet's acknowledgements, and its messages from `index` on, to a later turn."""
        if index > 0:
            # One of the processed messages may need a prompt acknowledgement.
            packet.messages = [*packet.messages[index:], (protocol.STORAGE_ACK_REQUEST, b"")]
        connection.unprocessed_packets.appendleft(packet)
        self._has_unprocessed_packets = True
        self.nodes.pace.use_up()

    def _dispatch(self, connection: PeerLink, kind: int, unpacker: Unpacker, now: float) -> None:
        """Dispatch a membership or commit message. `PeerMessages` dispatches all other types."""
        if kind == protocol.REFUSED:
            self.refusal_reason = unpacker.text()
        elif not connection.handshake_done:
            return
        elif kind == protocol.CHANGE:
            if self.disk_versions.may_store_changes():
                self.commits.on_change(connection, unpacker)
        elif kind == protocol.STORED:
            self.commits.on_stored(connection, unpacker)
        elif kind == protocol.APPLIED:
            self.commits.on_applied(connection, unpacker)
        elif kind == protocol.UNREACHABLE_MEMBERS:
            self._on_unreachable(connection.id, unpacker)
        elif kind == protocol.REGISTER:
            self._on_register(connection, unpacker, now)
        elif kind == protocol.DISK_VERSION:
            self.disk_versions.on_disk_version(connection.id, unpacker)
        elif kind == protocol.OFFER_REQUEST:
            self._inheritance.on_request(connection, unpacker)
        elif kind == protocol.OFFER:
            self._inheritance.on_offer(connection, unpacker)
        elif kind == protocol.TIME_REQUEST:
            wall_ms = round(self._host.wall_time() * 1000)
            connection.send(protocol.TIME_REPLY, pack_integers(unpacker.number(), wall_ms))
        elif kind == protocol.TIME_REPLY and connection.id == self.nodes.followed_controller:
            self._on_time_reply(unpacker)
        elif (
            kind == protocol.CONTROLLER_STALLED and connection.id == self.nodes.followed_controller
        ):
            self.election.controller_is_stuck = True

    # Handshake.

    def _send_hello(self, member_id: str) -> None:
        connection = self.connections.get(member_id)
        if connection is None:
            return
        me = self.election.own_member
        stored, applied = self.commits.stored_version, self.commits.log.applied_version
        hello = Hello(PROTOCOL, self.version)
        hello.cluster_id, hello.name, hello.address = self.election.cluster_id, me.name, me.address
        hello.incarnation, hello.epoch = self.election.incarnation, self.nodes.epoch
        hello.wall_ms = int(self._host.wall_time() * 1000)
        hello.stored, hello.applied = (stored.epoch, stored.number), (applied.epoch, applied.number)
        hello.has_definitions = not self.commits.log.known_version().is_same(NONE)
        hello.former_ids = self.election.former_ids
        connection.send(protocol.HELLO, hello.pack())

    def _send_unreachable(self, connection: PeerLink) -> None:
        packer = Packer()
        for member_id in sorted(self._unreachable_members):
            packer.text(member_id)
        connection.send(protocol.UNREACHABLE_MEMBERS, packer.take())

    def _send_register(self, connection: PeerLink) -> None:
        register = self.election.register
        if register is not None:
            packer = Packer()
            packer.number(register.version)
            packer.blob(register.encode())
            connection.send(protocol.REGISTER, packer.take())

    def _on_unreachable(self, member_id: str, unpacker: Unpacker) -> None:
        unreachable: list[str] = []
        while unpacker.has_more():
            unreachable.append(unpacker.text())
        self.election.neighbours[member_id].unreachable_members = frozenset(unreachable)

    def _on_hello(self, connection: PeerLink, hello: Hello, now: float) -> bool:
        """Accept or refuse a peer. Return False if the HELLO must be processed again later."""
        name, version, epoch = hello.name, hello.version, hello.epoch
        if hello.protocol != PROTOCOL:
            self._refuse(
                connection,
                f"node {connection.id} runs version {version}, which is incompatible with version "
                f"{self.version}: upgrade through an intermediate version",
            )
            return True
        reason = self._refusal_reason(connection.id, hello.cluster_id, name, hello.address)
        if not reason and release_of(version) < OLDEST_PEER_RELEASE:
            self._refuse_older_release(connection, name, version)
            return True
        if not reason and (reason := self._release_refusal_reason(name, version)):
            # No further definition may use a newer feature, or a rollback could never catch up.
            refused = Member(connection.id, name, hello.address, 0, version)
            self.election.neighbour(refused, now).version = version
        if reason:
            self._refuse(connection, reason)
            return True
        if not connection.handshake_done and not self._host.prepare_connection(connection.id):
            return False
        if self._refusal_reasons.pop(connection.id, ""):
            self.election.record_contact(connection.id, now)
        if epoch > self.nodes.epoch:
            self.election.request_register_read()
        member = Member(connection.id, name, hello.address, 0, version)
        neighbour = self.election.neighbour(member, now)
        neighbour.member = member
        has_restarted = neighbour.is_other_incarnation(hello.incarnation)
        is_new_connection = not connection.handshake_done
        neighbour.is_connected = True
        neighbour.incarnation = hello.incarnation
        neighbour.version = version
        neighbour.lacks_register, neighbour.register_deadline = epoch == 0, 0.0
        neighbour.has_definitions = hello.has_definitions
        neighbour.former_ids = hello.former_ids
        connection.handshake_done = True
        if connection.id == self.nodes.followed_controller:
            self._adopt_time(name, hello.wall_ms / 1000)
            # The peer may have become the controller since our last HELLO. If it was the controller
            # from the start of the connection, a second HELLO would only fetch a second snapshot.
            if not is_new_connection or epoch != self.nodes.epoch:
                self._send_hello(connection.id)
            self._request_time()
        self._host.review_absences(is_removed=False)
        if has_restarted and self.nodes.is_controller:
            self._host.member_left(connection.id)
        self.commits.on_handshake(connection, Version(*hello.stored), Version(*hello.applied))
        if is_new_connection:
            self._host.connection_established(connection.id)
        else:
            self._host.retry_waiting_commands()
        return True

    def _refusal_reason(self, node: str, cluster_id: str, name: str, address: str) -> str:
        """Return why a peer may not join the cluster, or an empty string if it may."""
        if cluster_id and self.election.cluster_id and cluster_id != self.election.cluster_id:
            return f"the data directory of node '{name}' belongs to another cluster"
        register = self.election.register
        for member in register.members.values() if register is not None else ():
            is_connected = member.id == self.own_id or member.id in self.connections
            if member.name == name and member.id != node and is_connected:
                return (
                    f"there are two nodes with the name '{name}', at {member.address} and "
                    f"{address}: cluster.node must be unique"
                )
        return ""

    def _refuse_older_release(self, connection: PeerLink, name: str, version: str) -> None:
        """Refuse a peer before OLDEST_PEER_RELEASE, or give up joining that peer's cluster."""
        reason = (
            f"node '{name}' runs version {version}, which cannot share a cluster with version "
            f"{self.version}: install release {release_name(OLDEST_PEER_RELEASE)} on every older "
            "node first, or stop all nodes and upgrade them together"
        )
        register = self.election.register
        member = None if register is None else register.members.get(connection.id)
        was_admitted = member is not None and release_of(member.version) < OLDEST_PEER_RELEASE
        if was_admitted and not self.nodes.is_ready:
            # This node was upgraded too far. REFUSED would stop a working member from reconnecting.
            self.refusal_reason = reason
        else:
            self._refuse(connection, reason)

    def _release_refusal_reason(self, name: str, version: str) -> str:
        """Return the reason to refuse a peer whose release does not support all current
        definitions.

        Return an empty string if the peer is acceptable or this node is not the controller.
        """
        release = release_of(version)
        if not self.nodes.is_controller or release >= release_of(self.version):
            return ""
        unsupported = self.commits.log.describe_first_unsupported(release)
        if not unsupported:
            return ""
        return (
            f"node '{name}' runs version {version}, which does not support all settings of "
            f"{unsupported}: install the same version as on the other nodes, or remove those "
            "settings before a rollback"
        )

    def _refuse(self, connection: PeerLink, reason: str) -> None:
        """Notify a peer that it may not join the cluster, and log the reason."""
        packer = Packer()
        packer.text(reason)
        connection.send(protocol.REFUSED, packer.take())
        if self._refusal_reasons.get(connection.id) != reason:
            # Log each reason only once, because the peer keeps retrying.
            self._refusal_reasons[connection.id] = reason
            self._host.log(30, f"another node was refused: {reason}")

    def _adopt_time(self, name: str, wall_s: float) -> None:
        """Adopt the wall-clock time in the controller's HELLO. All nodes use the controller's time
        for message expiry.

        If that time is behind the local clock, the HELLO may just have been delayed. The clock is
        then left unchanged until a TIME_REQUEST measures the offset.
        """
        offset_s = wall_s - self._host.wall_time()
        self._clock_comparison.restart()
        if offset_s > 0:
            self._host.set_wall_time(wall_s)
        if abs(offset_s) > CLOCK_WARNING_S:
            self._host.log(
                30,
                f"this machine's clock is {abs(offset_s):.0f} s "
                f"{'behind' if offset_s > 0 else 'ahead of'} "
                f"that of the controller, node '{name}', which determines message expiry: "
                "synchronize the clocks of all nodes",
            )

    def _request_time(self) -> None:
        connection = self.nodes.connection_to(self.nodes.followed_controller)
        if connection is not None and self._clock_comparison.is_request_due():
            connection.send(
                protocol.TIME_REQUEST,
                pack_integers(self._clock_comparison.start_request(self._host.wall_time())),
            )

    def _on_time_reply(self, unpacker: Unpacker) -> None:
        number, controller_s = unpacker.number(), unpacker.number() / 1000
        own_s = self._host.wall_time()
        correction_s = self._clock_comparison.correction_s(number, controller_s, own_s)
        if correction_s != 0:
            self._host.set_wall_time(own_s + correction_s)

    # Per-turn processing.

    def tick(self, now: float) -> None:
        """Run the election, report unreachable members and flush deferred messages."""
        # After a pause, timers fire before the first turn ends.
        self.election.begin_turn(now)
        self.election.lacks_definitions = self.commits.log.known_version().is_same(NONE)
        self.disk_versions.tick(now)
        self.run_election(now)
        if self.disk_versions.has_resumed():
            # The controller answers by resending the changes that this node has ignored.
            self._send_hello(self.nodes.followed_controller)
        self._request_time()
        unreachable = self.election.unreachable_members(now)
        if unreachable != self._unreachable_members:
            self._unreachable_members = unreachable
            for connection in self.connections.values():
                self._send_unreachable(connection)
        for connection in self.connections.values():
            connection.flush_deferred()
            if self.election.is_stuck:
                connection.send(protocol.CONTROLLER_STALLED, b"")

    def run_election(self, now: float) -> None:
        """Propose a change to the register, if one is needed."""
        was_resigning = self.election.is_resigning
        self.commits.report_progress()
        self.election.awaits_offers = self._inheritance.collect()
        self.election.tick(now, self.commits.admissible_nodes())
        if was_resigning and not self.election.is_resigning:
            self._host.resend_requests()

    def end_turn(self, now: float) -> None:
        """Replicate this turn's definition changes and update the acknowledgements to all peers."""
        self.commits.report_stored()
        self.commits.replicate_changes()
        own = self.done_position()
        for connection in self.connections.values():
            connection.advance_acks(self._journal.synced_position, own)

    def done_position(self) -> i64:
        """Return the journal position up to which this node's turns are done.

        A turn is done when all required disks have stored its writes and all members have applied
        its definition changes.
        """
        position = min_position(self._journal.synced_position, self._host.confirmed_up_to())
        return min_position(position, self.commits.applied_up_to())

    def take_outputs(self, now: float) -> list[tuple[str, bytes]]:
        """Return this turn's packets as (peer id, data) pairs. A large body has its own pair."""
        # A change must be logged at the position that its reply waits for.
        self.commits.replicate_changes()
        position = self._journal.position
        packets: list[tuple[str, bytes]] = []
        has_content = False
        self.deadline = None
        if self._is_flush_requested or not self._may_hold_changes(now):
            self._is_flush_requested = False
            for connection in self.connections.values():
                connection.flush_changes()
        for connection in self.connections.values():
            if connection.is_socket_full:
                if connection.writer.size() > LARGE_PACKET_BYTES:
                    # The peer must hold a whole packet in memory.
                    connection.split_packet()
                continue
            if _needs_packet(connection, now):
                has_content = has_content or connection.writer.size() > 0
                packets += [(connection.id, each) for each in connection.take_packet(position, now)]
        if has_content or self._journal.awaits_turn:
            # Advance the journal position, so that an acknowledgement of these packets does not
            # cover later output.
            self._journal.advance_position()
        return packets

    def flush_changes(self) -> None:
        """Send all queue changes at the end of this turn, including those not yet buffered."""
        self._is_flush_requested = True

    def _may_hold_changes(self, now: float) -> bool:
        """Return whether the buffered queue changes may wait for a later turn.

        New messages wait for the local journal batch that will contain them, because they cannot be
        confirmed sooner anyway. Each mirror then gets one packet and does one sync per batch.
        Settlements wait briefly for the next messages. Nothing waits beyond the next tick, or while
        any peer is sent a packet, which could reveal the changes.
        """
        journal = self._journal
        if journal.awaits_turn or journal.is_disk_full():
            return False
        has_messages = has_settlements = False
        for connection in self.connections.values():
            if connection.changes.message_bytes > HELD_BYTES_MAX or _needs_packet(connection, now):
                return False
            has_messages = has_messages or connection.changes.message_bytes > 0
            has_settlements = has_settlements or connection.changes.has_settlements()
        if journal.appended and not journal.is_idle():
            return True
        if has_messages:
            self._messages_sent_at = now
            return False
        deadline = self._messages_sent_at + SETTLEMENT_DELAY_S
        if has_settlements and self._messages_sent_at < now < deadline:
            self.deadline = deadline
            return True
        return False


def _is_stale(connection: PeerLink, now: float) -> bool:
    return now - connection.last_received_at > FAILURE_TIMEOUT_S - HEARTBEAT_S


def _needs_packet(connection: PeerLink, now: float) -> bool:
    return connection.is_packet_due() or now - connection.last_sent_at >= HEARTBEAT_S


def min_position(position: i64, limit: i64) -> i64:
    """Return the lower of `position` and `limit`, where -1 means no limit."""
    return limit if 0 <= limit < position else position


def _member_number(register: Register, member_id: str) -> int:
    """Return a member's number, which changes when it rejoins, or 0 if it is not a member."""
    member = register.members.get(member_id)
    return 0 if member is None else member.number


def saved_register(records: dict[str, bytes]) -> Register | None:
    """Return the membership register saved on disk, or None if this node has never been in a
    cluster.
    """
    return decode(records[REGISTER_RECORD], 0) if REGISTER_RECORD in records else None
