"""The nodes of the cluster as one of them sees them: who is a member, and who can be reached."""

from __future__ import annotations

from typing import final

from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packing import Packer
from amqbroker.cluster.membership.election import Election
from amqbroker.releases import release_of


@final
class Nodes:
    """All nodes, this one among them, by their ids."""

    def __init__(self, election: Election) -> None:
        self.election = election
        self.own_id = election.me.id
        self.links: dict[str, Link] = {}
        # The controller that this node follows, and its epoch.
        self.follows = ""
        self.epoch = 0
        # Whether this node decides about definitions.
        self.is_controller = False
        # Whether this node has applied all committed definitions: from then on it serves clients.
        self.is_ready = False

    # Members.

    def members(self) -> list[str]:
        """The ids of all members, in one order on all nodes."""
        register = self.election.register
        return [] if register is None else sorted(register.members)

    def is_member(self, node: str) -> bool:
        """Whether this node is in the cluster; there may be no way to it for the moment."""
        register = self.election.register
        return register is not None and node in register.members

    def absent(self) -> list[str]:
        """The ids of the nodes that have left the cluster and were not forgotten, sorted."""
        register = self.election.register
        away = [] if register is None else sorted(register.away)
        return [node for node in away if self.is_known(node)]

    def is_known(self, node: str) -> bool:
        """Whether a node that is no member may come back."""
        election = self.election
        return node not in election.leaving and (
            election.register is None or node in election.register.away
        )

    def forget(self, node: str) -> None:
        """Let a node never come back."""
        self.election.leaving[node] = True

    def controller(self) -> str:
        """The id of the controller; empty if it cannot be asked. One that has started again is
        none yet."""
        register = self.election.register
        if (
            register is None
            or not self.is_ready
            or self.life_of(register.controller) != register.life
        ):
            return ""
        return register.controller

    def lacks_release(self, release: int) -> str:
        """Why no feature of this release can be used: a node may run an earlier one. Empty if all
        know it."""
        for node, found in self.election.neighbours.items():
            is_in = found.is_linked or self.is_member(node)
            if node == self.own_id or not is_in:
                continue
            if found.version == "":
                return f"node '{found.member.name}' did not say yet which release it runs"
            if release_of(found.version) < release:
                return f"node '{found.member.name}' runs the older version {found.version}"
        return ""

    # Names.

    def name_of(self, node: str) -> str:
        """The name of a node for people."""
        election = self.election
        found = election.neighbours.get(node)
        if found is not None:
            return found.member.name
        if election.register is not None and node in election.register.away:
            return election.register.away[node].name
        return election.me.name if node == self.own_id else node

    def is_named(self, node: str, names: list[str]) -> bool:
        """Whether this node is among those that a policy names, with or without `rabbit@`."""
        name = self.name_of(node)
        return any(each in (name, node) or each.partition("@")[2] == name for each in names)

    def member_named(self, name: str, *, is_running: bool) -> str:
        """The id of a node of the cluster by the name or the id that people use; empty if there is
        none. After a disk was replaced two nodes have one name: `is_running` says which is
        meant."""
        register = self.election.register
        known = [] if register is None else register.known()
        found = [each.id for each in known if name in (each.name, each.id)]
        found.sort(key=self.is_up, reverse=is_running)
        return found[0] if found else ""

    # Links.

    def link_to(self, node: str) -> Link | None:
        """The link to a node that has said who it is."""
        link = self.links.get(node)
        return link if link is not None and link.is_greeted else None

    def is_up(self, node: str) -> bool:
        """Whether this node can be asked now."""
        return node == self.own_id or self.link_to(node) is not None

    def life_of(self, node: str) -> int:
        """The life that a node's process is in; 0 if it cannot be reached."""
        if node == self.own_id:
            return self.election.life
        found = self.election.neighbours.get(node)
        return found.life if found is not None and self.link_to(node) is not None else 0

    def tell(self, node: str, kind: int, packer: Packer) -> None:
        """Send a message at the end of the turn, if there is a way to this node."""
        link = self.links.get(node)
        if link is not None:
            link.send(kind, packer.take())
