"""One node's part in a cluster, without I/O.

The edge connects the links and gives `received` what comes; it reads the register when `wants_read`
says so, and writes the `wish`. The node calls `end_turn` after each turn: every other node then
gets one packet with all that the turn has for it (links/packets.py)."""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker import __version__
from amqbroker.cluster.definitions.commit import Commits
from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.log import NONE, DefinitionLog, Definitions, read_version
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packets import Packet
from amqbroker.cluster.links.packing import Packer, Unpacker, packed
from amqbroker.cluster.membership.clock import ClockComparison
from amqbroker.cluster.membership.election import SILENT_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member, Register, RegisterError, decode
from amqbroker.releases import release_of
from amqbroker.store.journal import Journal

# The version of the messages between nodes; others are refused.
PROTOCOL: Final = 1
# Every link has a packet at least this often.
HEARTBEAT_S: Final = 0.5
# The name by which a node remembers the register that it read last.
REGISTER: Final = "cluster.register"
FORGOTTEN: Final = (
    "this node was removed from the cluster by `amqbroker ctl forget_cluster_node`, or another "
    "node has taken its place with its backup. To join the cluster again, start it with an empty "
    "data folder"
)
# Clocks that differ by more are worth a line.
CLOCK_OFF_S: Final = 5.0
# The first release that answers ASK_TIME.
TELLS_TIME_SINCE: Final = 4
# The messages about the cluster itself that have higher numbers than ASK_DELETE.
OWN_KINDS: Final = (protocol.MISSES, protocol.REGISTER, protocol.ASK_TIME, protocol.TIME)


@final
class Cluster:
    """One node among others."""

    def __init__(
        self,
        nodes: Nodes,
        definitions: Definitions,
        log: DefinitionLog,
        journal: Journal,
        surroundings: ClusterHost,
    ) -> None:
        self.nodes = nodes
        self.election = nodes.election
        self.links = nodes.links
        self.own_id = nodes.own_id
        self.version = __version__
        self.commits = Commits(nodes, log, journal, surroundings)
        # Why this node may not be in the cluster; empty if it may.
        self.refusal = ""
        # Nodes that this one has refused, and why.
        self._refused: dict[str, str] = {}
        # This node has just made the cluster, of what it has.
        self.has_founded = False
        self._definitions = definitions
        self._journal = journal
        self._surroundings = surroundings
        # The members that this node does not hear, as it has told.
        self._missed: frozenset[str] = frozenset()
        self._clock = ClockComparison()

    def is_empty(self) -> bool:
        """Whether this node has no definitions at all."""
        return not self._definitions.all()

    # The register.

    def register_read(self, register: Register, now: float) -> None:
        """Act on the register as it was just read."""
        before = self.election.register
        self.election.read(register, now)
        self._follow_register(before)

    def _on_register(self, unpacker: Unpacker, now: float) -> None:
        """Learn the register that another node knows. A node that never read any waits until it
        has."""
        version = unpacker.number()
        try:
            register = decode(unpacker.blob(), version)
        except RegisterError:
            # The log says so when this node reads it.
            return
        before = self.election.register
        if (
            before is not None
            and before.cluster_id == register.cluster_id
            and before.count < register.count
        ):
            self.election.learn(register, now)
            self._follow_register(before)

    def _follow_register(self, before: Register | None) -> None:
        """Act on the newest register that this node knows."""
        register = self.election.register
        assert register is not None
        if before is None or before.count < register.count:
            self._definitions.remember(REGISTER, register.encode())
            for link in self.links.values():
                self._tell_register(link)
        if register.epoch != self.nodes.epoch:
            self.nodes.epoch = register.epoch
            self.nodes.follows = register.controller
            self._change_controller(register)
        elif self.nodes.is_controller and before is not None:
            for member_id in before.members:
                if member_id not in register.members:
                    self._surroundings.member_left(member_id)
        if before is not None and _number(register, self.own_id) != _number(before, self.own_id):
            self._surroundings.was_left_out()
        if before is None or (
            before.members.keys() != register.members.keys()
            or before.away.keys() != register.away.keys()
        ):
            self._surroundings.members_changed()
        if self.election.is_forgotten():
            self.refusal = FORGOTTEN
        self.commits.commit()

    def _change_controller(self, register: Register) -> None:
        """Follow another controller, or become it."""
        if not self.election.is_controller():
            self.commits.follow()
            self._greet(register.controller)
            return
        is_alone = not register.members.keys() - {self.own_id}
        if self.commits.begin(register.epoch, is_alone=is_alone):
            self.has_founded = True
        what = f"this node is the controller of the cluster (epoch {register.epoch})"
        self._surroundings.log(20, what)
        for member_id in self.links:
            self._greet(member_id)
        self._surroundings.ask_again()

    # Links.

    def addresses(self) -> dict[str, str]:
        """The addresses of the other members."""
        register = self.election.register
        if register is None or self.refusal:
            return {}
        return {
            member.id: member.address
            for member in register.members.values()
            if member.id != self.own_id
        }

    def linked(self, member_id: str, now: float) -> None:
        """Greet a node: there is a connection to it."""
        self.links[member_id] = Link(member_id, now)
        self._greet(member_id)
        self._tell_missed(self.links[member_id])
        self._tell_register(self.links[member_id])

    def unlinked(self, member_id: str, now: float) -> None:
        """The connection is gone."""
        if self.links.pop(member_id, None) is None:
            return
        self.election.unlinked(member_id)
        self.commits.link_lost(member_id)
        self._surroundings.link_lost(member_id)

    def clog(self, member_id: str, is_clogged: bool) -> None:
        """Note whether the socket to this node is full: what is for it waits here."""
        link = self.links.get(member_id)
        if link is not None:
            link.is_clogged = is_clogged

    def refused(self, member_id: str, now: float) -> None:
        """Note that no process listens where this node was."""
        self.election.refused(member_id, now)

    def received(self, member_id: str, data: bytes, now: float) -> None:
        """Carry out what another node sends. Raises PacketError for bytes that cannot be read.

        After a long silence they are old: this node may have stood still, and others may have gone
        on without it. Then the link ends here, and its connection is to be closed."""
        link = self.links.get(member_id)
        if link is None:
            return
        if now - link.heard_at > SILENT_S - HEARTBEAT_S:
            self.unlinked(member_id, now)
            return
        link.heard_at = now
        if member_id not in self._refused:
            # A refused member must be taken out, whatever it sends.
            self.election.heard(member_id, now)
        for packet in link.reader.receive(data):
            self._carry_out(link, packet, now)

    def _carry_out(self, link: Link, packet: Packet, now: float) -> None:
        is_awaited = False
        for kind, body in packet.messages:
            is_awaited = is_awaited or kind in protocol.AWAITED
            if kind < protocol.ASK_DELETE or kind in OWN_KINDS:
                self._hear(link, kind, Unpacker(body), now)
            elif link.is_greeted:
                self._surroundings.received(link.id, kind, body)
        # Behind the messages: a mirror that leaves says so with the answer to what it left out.
        link.heard(packet)
        if packet.messages:
            link.carried_out(packet, self._journal.covers(), is_awaited=is_awaited)

    def _hear(self, link: Link, kind: int, unpacker: Unpacker, now: float) -> None:
        """The messages about the cluster itself; OtherNodes has the table of all others."""
        if kind == protocol.HELLO:
            self._on_hello(link, unpacker, now)
        elif kind == protocol.REFUSED:
            self.refusal = unpacker.text()
        elif not link.is_greeted:
            return
        elif kind == protocol.CHANGE:
            self.commits.on_change(link, unpacker)
        elif kind == protocol.STORED:
            self.commits.on_stored(link, unpacker)
        elif kind == protocol.COMMITTED:
            self.commits.on_committed(link, unpacker)
        elif kind == protocol.APPLIED:
            self.commits.on_applied(link, unpacker)
        elif kind == protocol.MISSES:
            self._on_misses(link.id, unpacker)
        elif kind == protocol.REGISTER:
            self._on_register(unpacker, now)
        elif kind == protocol.ASK_TIME:
            wall_ms = round(self._surroundings.wall() * 1000)
            link.send(protocol.TIME, packed(unpacker.number(), wall_ms))
        elif kind == protocol.TIME and link.id == self.nodes.follows:
            self._on_time(unpacker)
        elif kind == protocol.STUCK and link.id == self.nodes.follows:
            self.election.controller_is_stuck = True

    # Greetings.

    def _greet(self, member_id: str) -> None:
        link = self.links.get(member_id)
        if link is None:
            return
        me = self.election.me
        packer = Packer()
        packer.number(PROTOCOL)
        packer.text(self.version)
        packer.text(self.election.cluster_id)
        packer.text(me.name)
        packer.text(me.address)
        packer.number(self.election.life)
        packer.number(int(self._surroundings.wall() * 1000))
        packer.number(self.nodes.epoch)
        self.commits.stored.pack(packer)
        self.commits.log.applied.pack(packer)
        # Older versions do not read the rest.
        packer.number(0 if self.commits.log.known().is_same(NONE) else 1)
        for former in self.election.former_ids:
            packer.text(former)
        link.send(protocol.HELLO, packer.take())

    def _tell_missed(self, link: Link) -> None:
        packer = Packer()
        for member_id in sorted(self._missed):
            packer.text(member_id)
        link.send(protocol.MISSES, packer.take())

    def _tell_register(self, link: Link) -> None:
        register = self.election.register
        if register is not None:
            packer = Packer()
            packer.number(register.version)
            packer.blob(register.encode())
            link.send(protocol.REGISTER, packer.take())

    def _on_misses(self, member_id: str, unpacker: Unpacker) -> None:
        missed: list[str] = []
        while unpacker.has_more():
            missed.append(unpacker.text())
        self.election.neighbours[member_id].misses = frozenset(missed)

    def _on_hello(self, link: Link, unpacker: Unpacker, now: float) -> None:
        protocol_version, version = unpacker.number(), unpacker.text()
        if protocol_version != PROTOCOL:
            self._refuse(
                link,
                f"node {link.id} has version {version}, whose nodes do not understand those of "
                f"{self.version}: upgrade by way of a version in between",
            )
            return
        cluster_id, name, address = unpacker.text(), unpacker.text(), unpacker.text()
        life, wall_s, epoch = unpacker.number(), unpacker.number() / 1000, unpacker.number()
        stored, applied = read_version(unpacker), read_version(unpacker)
        objection = self._objection(link.id, cluster_id, name, address)
        objection = objection or self._lacks(name, version)
        if objection:
            self._refuse(link, objection)
            return
        if self._refused.pop(link.id, ""):
            self.election.heard(link.id, now)
        if epoch > self.nodes.epoch:
            self.election.doubt()
        neighbour = self.election.neighbour(Member(link.id, name, address, 0), now)
        neighbour.member = Member(link.id, name, address, 0)
        is_new_life = neighbour.life not in (0, life)
        is_new_link = not link.is_greeted
        neighbour.is_linked = True
        neighbour.life = life
        neighbour.version = version
        neighbour.has_definitions = not stored.is_same(NONE)
        if unpacker.has_more():
            neighbour.has_definitions = unpacker.number() == 1
        neighbour.former_ids = []
        while unpacker.has_more():
            neighbour.former_ids.append(unpacker.text())
        link.is_greeted = True
        if link.id == self.nodes.follows:
            self._agree_on_time(name, version, wall_s)
            # It may have become the controller since it heard of this node.
            self._greet(link.id)
            self._ask_time()
        if is_new_life and self.nodes.is_controller:
            self._surroundings.member_left(link.id)
        self.commits.greeted(link, stored, applied)
        if is_new_link:
            self._surroundings.link_made(link.id)
        else:
            self._surroundings.changed()

    def _objection(self, node: str, cluster_id: str, name: str, address: str) -> str:
        """Why this node cannot be in the cluster; empty if it can."""
        if cluster_id and self.election.cluster_id and cluster_id != self.election.cluster_id:
            return f"the data folder of node '{name}' is of another cluster"
        register = self.election.register
        for member in register.members.values() if register is not None else ():
            is_here = member.id == self.own_id or member.id in self.links
            if member.name == name and member.id != node and is_here:
                return (
                    f"there are two nodes with the name '{name}', at {member.address} and "
                    f"{address}: cluster.node must differ"
                )
        return ""

    def _lacks(self, name: str, version: str) -> str:
        """Why a node of this version cannot be in the cluster: it would ignore a part of the
        definitions. Empty if it can."""
        release = release_of(version)
        if not self.nodes.is_controller or release >= release_of(self.version):
            return ""
        unknown = self.commits.log.first_unknown(release)
        if not unknown:
            return ""
        return (
            f"node '{name}' runs version {version}, which does not know all settings of {unknown}: "
            "install the version of the other nodes"
        )

    def _refuse(self, link: Link, why: str) -> None:
        """Tell a node that it cannot be in the cluster; this node's log says so, too."""
        packer = Packer()
        packer.text(why)
        link.send(protocol.REFUSED, packer.take())
        if self._refused.get(link.id) != why:
            # It may try again and again.
            self._refused[link.id] = why
            self._surroundings.log(30, f"another node was refused: {why}")

    def _agree_on_time(self, name: str, version: str, wall_s: float) -> None:
        """Take over the time of day in the controller's greeting: messages expire by it on all
        nodes. If it is a little behind, the greeting may only have been late: a question tells."""
        off = wall_s - self._surroundings.wall()
        tells_time = release_of(version) >= TELLS_TIME_SINCE
        if tells_time:
            self._clock.begin()
        if not tells_time or not -SILENT_S <= off <= 0:
            self._surroundings.set_wall(wall_s)
        if abs(off) > CLOCK_OFF_S:
            self._surroundings.log(
                30,
                f"this machine's clock is {abs(off):.0f} s {'behind' if off > 0 else 'ahead'} of "
                f"that of the controller, node '{name}', by which messages expire: synchronize the "
                "clocks of all nodes",
            )

    def _ask_time(self) -> None:
        link = self.nodes.link_to(self.nodes.follows)
        if link is not None and self._clock.is_due():
            link.send(protocol.ASK_TIME, packed(self._clock.ask(self._surroundings.wall())))

    def _on_time(self, unpacker: Unpacker) -> None:
        number, controller_s = unpacker.number(), unpacker.number() / 1000
        own_s = self._surroundings.wall()
        correction_s = self._clock.correction_s(number, controller_s, own_s)
        if correction_s != 0:
            self._surroundings.set_wall(own_s + correction_s)

    # The turn.

    def tick(self, now: float) -> None:
        """Do what is due: choose members and the controller, and tell who is silent."""
        self.election.lacks_definitions = self.commits.log.known().is_same(NONE)
        self.election.tick(now, self.commits.ready())
        self._ask_time()
        missed = self.election.missed(now)
        if missed != self._missed:
            self._missed = missed
            for link in self.links.values():
                self._tell_missed(link)
        for link in self.links.values():
            link.hurry()
            if self.election.is_stuck:
                link.send(protocol.STUCK, b"")

    def end_turn(self, now: float) -> None:
        """Tell all members what the turn has changed, and how far this node has come."""
        self.commits.look_at_disk()
        self.commits.share_changes()
        own = self.own_position()
        for link in self.links.values():
            link.reached(self._journal.synced_position, own)

    def own_position(self) -> i64:
        """The position up to which everything is on the disks that must have it, and applied by all
        members if it changed definitions."""
        position = lower(self._journal.synced_position, self._surroundings.confirmed_up_to())
        return lower(position, self.commits.applied_up_to())

    def take_outputs(self, now: float) -> list[tuple[str, bytes]]:
        """Take the packets of this turn, each with the node that it is for."""
        position = self._journal.position
        packets: list[tuple[str, bytes]] = []
        has_content = False
        for link in self.links.values():
            if link.is_clogged:
                continue
            if link.is_due() or now - link.sent_at >= HEARTBEAT_S:
                has_content = has_content or link.writer.size() > 0
                packets.append((link.id, link.take(position, now)))
        if has_content or self._journal.awaits_turn:
            # What comes next is not what these packets have: it needs a position of its own.
            self._journal.pass_turn()
        return packets


def lower(position: i64, limit: i64) -> i64:
    """The lower position; a limit of -1 is none."""
    return limit if 0 <= limit < position else position


def _number(register: Register, member_id: str) -> int:
    """A member's number, which is another one when it returns; 0 while it is none."""
    member = register.members.get(member_id)
    return 0 if member is None else member.number


def remembered(records: dict[str, bytes]) -> Register | None:
    """The register as a node remembers it; None if it never was in a cluster."""
    return decode(records[REGISTER], 0) if REGISTER in records else None
