"""The interface through which a queue reports its changes for replication to its mirrors."""

from typing import TYPE_CHECKING

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line


class Replicator:
    """An observer of all changes to a queue that this node leads."""

    def line_created(self, line: Line) -> None:
        """Handle the creation of a line for a newly used priority."""
        raise NotImplementedError

    def appended(self, line: Line, entry: QueueEntry) -> None:
        """Handle a newly enqueued message."""
        raise NotImplementedError

    def settled(self, line: Line, first: i64, last: i64) -> None:
        """Handle the settlement of the messages with indexes from `first` to `last`."""
        raise NotImplementedError

    def has_stored(self, position: i64) -> bool:
        """Return whether all in-sync replicas have the messages up to this journal position on
        disk.
        """
        raise NotImplementedError

    def has_only_copy(self, entry: QueueEntry) -> bool:
        """Return whether no other replica, running or not, could take over with this message."""
        raise NotImplementedError

    def waits_for_mirrors(self) -> bool:
        """Return False if replication is asynchronous."""
        raise NotImplementedError

    def has_horizon(self, position: i64) -> bool:
        """Return whether no in-sync mirror could use a horizon from before this position."""
        raise NotImplementedError

    def request_horizon_acks(self) -> None:
        """Ask the mirrors to acknowledge this turn's changes, without delaying any confirm."""
        raise NotImplementedError

    def await_mirrors(self) -> None:
        """Make this turn's replies wait until all in-sync replicas have stored all changes."""
        raise NotImplementedError

    def checkpoint_saved(self, record: bytes) -> None:
        """Handle a new checkpoint (queues/streams/checkpoint.py,
        queues/dead_letters/checkpoint.py).
        """
        raise NotImplementedError

    def request_state_sync(self) -> None:
        """Ask the mirrors to sync the state records."""
        raise NotImplementedError

    def state_saved(self, name: str, data: bytes) -> None:
        """Handle a changed state record (queues/stored_state.py)."""
        raise NotImplementedError

    def reserve_offsets(self, limit: i64) -> None:
        """Ask the controller to reserve a stream's offsets below `limit`."""
        raise NotImplementedError

    def requeued(self, line: Line, entry: QueueEntry) -> None:
        """Handle a requeued message whose delivery count has changed."""
        raise NotImplementedError
