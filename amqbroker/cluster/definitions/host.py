"""The callbacks through which the cluster logic drives its broker (see broker_adapters.py)."""

from mypy_extensions import i64, mypyc_attr

from amqbroker.cluster.definitions.log import Change


@mypyc_attr(allow_interpreted_subclasses=True)
class ClusterHost:
    """The local broker, as seen by the cluster logic."""

    def log(self, level: int, text: str) -> None:
        raise NotImplementedError

    def take_changes(self) -> list[Change]:
        """Return and clear the definition changes made locally since the last call."""
        raise NotImplementedError

    def set_change_recording(self, is_controller: bool) -> None:
        """Start or stop recording definition changes for replication."""
        raise NotImplementedError

    def changes_abandoned(self, first: i64) -> None:
        """Ensure that no client gets a success reply for definition changes at journal position
        `first` or later.

        Another node has become the controller and may not have these changes.
        """
        raise NotImplementedError

    def member_left(self, member_id: str) -> None:
        """Delete the transient queues of a node that has left or restarted. Called only on the
        controller.
        """
        raise NotImplementedError

    def review_absences(self, *, is_removed: bool) -> None:
        """Take note of a register or a handshake, before any other reaction to it. `is_removed`
        means that this node has just lost its membership.
        """

    def connection_lost(self, member_id: str) -> None:
        """Handle the loss of the connection to a peer."""
        raise NotImplementedError

    def received(self, member_id: str, kind: int, body: bytes) -> None:
        """Handle a message that is not about membership or commits. Raises PacketError."""
        raise NotImplementedError

    def resend_requests(self) -> None:
        """Resend all unanswered requests to the new controller."""
        raise NotImplementedError

    def bootstrap_cluster(self) -> None:
        """Turn this node's standalone state into the initial state of a new cluster."""
        raise NotImplementedError

    def became_controller(self, epoch: int) -> None:
        """Take over the controller's duties, including the assignment of queue ids."""
        raise NotImplementedError

    def prepare_connection(self, member_id: str) -> bool:
        """Return whether a peer's handshake may complete. If not, the call is repeated later."""
        return True

    def connection_established(self, member_id: str) -> None:
        """Handle a completed handshake with a peer."""
        raise NotImplementedError

    def retry_waiting_commands(self) -> None:
        """Retry all commands that are waiting for another node."""
        raise NotImplementedError

    def definitions_applied(self) -> None:
        """React to definitions that were just applied locally."""
        raise NotImplementedError

    def members_changed(self) -> None:
        """React to a change of the member list."""
        raise NotImplementedError

    def register_changed(self) -> None:
        """React to a new version of the register."""

    def membership_interrupted(self) -> None:
        """Handle this node's removal from the cluster, or its readmission."""
        raise NotImplementedError

    def confirmed_up_to(self) -> i64:
        """Return the journal position up to which all in-sync replicas have stored all messages, or
        -1 if no message is outstanding.
        """
        raise NotImplementedError

    def set_data_aside(self, reason: str) -> None:
        """Request a copy of the data directory, because it has data that the cluster lacks."""
        raise NotImplementedError

    def is_setting_data_aside(self) -> bool:
        """Return whether the requested copy of the data directory is unfinished."""
        raise NotImplementedError

    def set_wall_time(self, wall_s: float) -> None:
        """Adopt the controller's wall-clock time."""
        raise NotImplementedError

    def wall_time(self) -> float:
        """Return this node's wall-clock time in seconds."""
        raise NotImplementedError
