"""Decides whether a restarted node may become the controller.

A disk can lose its newest writes, or be reverted to a snapshot, without any trace: the remaining
data has valid checksums. A node that has restarted therefore does not trust its definitions until
it has compared their version with that of a *witness*, a second node that stored every change. If
at most one disk is faulty, the higher of the two versions includes all committed changes.

    register: members [c], last to leave [b]        c stopped last
    c has version 4.17, b has 4.15                  c becomes the controller
    c has version 4.9, b has 4.15                   c has lost writes, so b takes its place

A node that keeps running needs no witness, because its definitions are in memory.
"""

from typing import Final, final

from amqbroker.cluster.membership.register import DiskVersion, Register
from amqbroker.releases import WITNESS_RELEASE, release_of

# The smallest number of nodes, or of a queue's replicas, for which a witness is required. With two,
# waiting for the other one would give up all availability.
WITNESS_NODES_MIN: Final = 3

# How long a member leaves the election to a peer with newer definitions, which may be unable to
# reach ZooKeeper.
YIELD_S: Final = 3.0

# The results of `Witnesses.verdict`.
WAIT: Final = 0  # another node must return, or is a better candidate
ELECT: Final = 1  # this node is a member, and may become the controller
REPLACE: Final = 2  # the only member has lost definitions that this former member still has
TAKE_OVER: Final = 3  # no witness has returned in time


@final
class Witnesses:
    """The definitions versions on this node's disk and on the disks of its connected peers."""

    def __init__(self, own_id: str) -> None:
        self._own_id = own_id
        self.own_version: DiskVersion = (0, 0)
        # Whether recovery found damage in the journal, so that its last changes may be missing.
        self.has_journal_damage = False
        # Whether the local definitions are known to be incomplete.
        self.has_lost_definitions = False
        self.peer_versions: dict[str, DiskVersion] = {}
        # The running nodes that cannot connect because of a secret or the like, with the cause.
        self.incompatible_nodes: dict[str, str] = {}
        # The nodes that do not answer but have a ZooKeeper session, with the cause. For messages.
        self.unreachable_nodes: dict[str, str] = {}
        # How long to wait for a witness, or 0 for no limit.
        self.timeout_s = 0.0
        # None unless this node is waiting for a witness. Then the nodes of which one must return,
        # or [] if there is no such node.
        self.awaited_nodes: list[str] | None = None

    def verdict(
        self, register: Register, replaced: list[str], waited_s: float, *, has_restarted: bool
    ) -> int:
        """Decide what this node may do, given that the cluster has no controller.

        `replaced` lists the nodes that have returned with an empty disk. They are not awaited.
        They do not count as witnesses either, because the disk may merely not be mounted.
        """
        self.awaited_nodes = None
        is_member, is_protected = self._own_id in register.members, _is_protected(register)
        witnesses = [*register.members, *(register.last_left if is_protected else [])]
        if is_member and not (has_restarted and self._needs_witness(register, witnesses)):
            return ELECT
        if not is_member and not (is_protected and register.lists_node(self._own_id)):
            return WAIT
        known = [self._own_id, *self.peer_versions, *replaced]
        absent = [node for node in witnesses if node not in known]
        present = [node for node in witnesses if node == self._own_id or node in self.peer_versions]
        if len(present) >= 2 or (len(witnesses) >= 2 and not absent):
            if self.has_lost_definitions:
                return WAIT
            is_newest = self._is_newest(register, witnesses)
            if is_member:
                # Being as new as one witness is enough: a newer witness only adds uncommitted
                # changes.
                has_witness = any(
                    version <= self.own_version and version[0] > 0 and node in witnesses
                    for node, version in self.peer_versions.items()
                )
                return ELECT if is_newest or (has_witness and waited_s >= YIELD_S) else WAIT
            if all(node in absent for node in register.members):
                self.awaited_nodes = list(register.members)
            is_member_known = all(node in known for node in register.members)
            return REPLACE if is_newest and is_member_known and self._own_id in witnesses else WAIT
        self.awaited_nodes = absent
        if any(node in self.incompatible_nodes for node in absent):
            return WAIT
        has_timed_out = 0 < self.timeout_s <= waited_s
        return TAKE_OVER if has_timed_out and self._may_go_on_alone(register) else WAIT

    def have_definitions(self, peers: list[str]) -> bool:
        """Return whether all these peers have reported a real version, and not a loss."""
        return all(self.peer_versions.get(node, (0, 0))[0] > 0 for node in peers)

    def newer_peer(self) -> str:
        """Return the peer with the newest definitions, or "" if none has newer ones."""
        peers = self.peer_versions
        newer = [node for node in peers if peers[node][0] > 0 and peers[node] > self.own_version]
        return max(newer, key=lambda node: peers[node]) if newer else ""

    def can_time_out(self) -> bool:
        """Return whether the wait for a witness has a time limit."""
        return self.timeout_s > 0 and not (self.has_journal_damage or self.has_lost_definitions)

    def _needs_witness(self, register: Register, witnesses: list[str]) -> bool:
        if self.has_lost_definitions:
            return len(register.known_nodes()) > 1
        return len(witnesses) > 1 and (self.has_journal_damage or _is_protected(register))

    def _is_newest(self, register: Register, nodes: list[str]) -> bool:
        """Return whether none of `nodes` has newer definitions. In a tie, a member wins."""
        is_member = self._own_id in register.members
        for node, version in self.peer_versions.items():
            wins_tie = node in register.members and not is_member
            if node in nodes and (
                version > self.own_version or (wins_tie and version == self.own_version)
            ):
                return False
        return True

    def _may_go_on_alone(self, register: Register) -> bool:
        """Return whether this node has the best definitions that are available without a witness.

        A former member has them only if a member's disk has gone back to before it left.
        """
        peers = self.peer_versions
        is_candidate = self._own_id in register.members or any(
            node in peers and peers[node][0] > 0 for node in register.members
        )
        return is_candidate and self.can_time_out() and self._is_newest(register, list(peers))


def _is_protected(register: Register) -> bool:
    """Return whether the cluster is large enough for witnesses, and its nodes can act as such."""
    nodes = [node for node in register.known_nodes() if node.number != 0]
    return len({node.name for node in nodes}) >= WITNESS_NODES_MIN and all(
        release_of(node.version) >= WITNESS_RELEASE
        for node in nodes
        if node.id in register.members or node.id in register.last_left
    )
