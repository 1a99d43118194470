"""The interface by which a cluster tells its node what happens, and asks it (broker.py)."""

from __future__ import annotations

from mypy_extensions import i64, mypyc_attr

from amqbroker.cluster.definitions.log import Change


@mypyc_attr(allow_interpreted_subclasses=True)
class ClusterHost:
    """A node, as its cluster sees it."""

    def log(self, level: int, text: str) -> None:
        """Write a line to the log."""
        raise NotImplementedError

    def take_changes(self) -> list[Change]:
        """Take the changes that the controller has made since the last call."""
        raise NotImplementedError

    def share_changes(self, is_controller: bool) -> None:
        """Begin to collect the changes of definitions for others, or stop."""
        raise NotImplementedError

    def changes_given_up(self, first: i64) -> None:
        """Tell nobody that the changes from this journal position on were made: another node is the
        controller, and may not have them."""
        raise NotImplementedError

    def member_left(self, member_id: str) -> None:
        """End the transient queues of a node that is no member any more, or has started anew. Only
        the controller is told."""
        raise NotImplementedError

    def link_lost(self, member_id: str) -> None:
        """Forget the link to this node: nothing more comes by it."""
        raise NotImplementedError

    def received(self, member_id: str, kind: int, body: bytes) -> None:
        """Carry out a message that is not about the cluster itself. Raises PacketError."""
        raise NotImplementedError

    def ask_again(self) -> None:
        """Ask the new controller all that the old one did not answer."""
        raise NotImplementedError

    def found_cluster(self) -> None:
        """Make a cluster of what this node has: it is the first one."""
        raise NotImplementedError

    def became_controller(self, epoch: int) -> None:
        """Begin to decide, and to give new queues their ids: this node is the controller."""
        raise NotImplementedError

    def link_made(self, member_id: str) -> None:
        """Go on with a node that has just said who it is."""
        raise NotImplementedError

    def changed(self) -> None:
        """Let all who wait for another node try again."""
        raise NotImplementedError

    def applied(self) -> None:
        """Act on the definitions that were just applied here."""
        raise NotImplementedError

    def members_changed(self) -> None:
        """Act on the new members that the register names."""
        raise NotImplementedError

    def was_left_out(self) -> None:
        """Act on that this node was no member for a while, or is none from now on."""
        raise NotImplementedError

    def confirmed_up_to(self) -> i64:
        """The position up to which all messages are on the disks of all nodes in sync; -1 for no
        limit."""
        raise NotImplementedError

    def set_wall(self, wall_s: float) -> None:
        """Take over the controller's time of day."""
        raise NotImplementedError

    def wall(self) -> float:
        """This node's time of day."""
        raise NotImplementedError
