"""Handles definition changes that may never take effect, and must not be reported as successful.

A change is abandoned if it is uncommitted when this node loses the controller role. The deletion of
an empty queue is also abandoned if the queue gets a new leader first (definitions/deletions.py).
"""

from collections import deque
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.session_messages import RemoteSessions
from amqbroker.core.broker import Broker
from amqbroker.errors import CONTROLLER_CHANGED
from amqbroker.queues.queue import Queue
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import Client
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.waits import ChangeWait, Wait
from amqbroker.wire.commands import Method
from amqbroker.wire.methods import QueueDeclare

# The commands that wait for an abandoned change end within moments, so few records are needed.
RECORDS_MAX: Final = 1000


@final
class InDoubt(Wait):
    """Replaces the wait for a change until the next controller's definitions are applied."""

    def __init__(self, channel: Channel, change: ChangeWait, first: i64) -> None:
        super().__init__()
        self.channel = channel
        self.change = change
        # The commands to repeat if the changes are undone.
        self.frames = [each.frame for each in change.commands if each.position >= first]


@final
class UncommittedChanges:
    """Tracks the most recently abandoned definition changes."""

    def __init__(self, broker: Broker, sessions: RemoteSessions) -> None:
        self._broker = broker
        self._registry = registry_of(broker)
        self._sessions = sessions
        # (first journal position, last journal position, reason)
        self._abandoned: deque[tuple[int, int, str]] = deque(maxlen=RECORDS_MAX)
        self._in_doubt: list[InDoubt] = []
        # Whether the definitions have been replaced by a snapshot since those waits began.
        self.may_be_undone = False

    def abandon(self, first: i64, last: i64, reason: str) -> None:
        """End the waits for definition changes at the journal positions from `first` to `last`.

        Another node retries the command of its client, unless closing the proxy would lose
        consumers or messages. After a change of controller, other clients wait for `resolve`.
        """
        self._abandoned.append((int(first), int(last), reason))
        self.may_be_undone = self.may_be_undone and bool(self._in_doubt)
        if reason == CONTROLLER_CHANGED:
            self._await_no_wait_changes()
        for channel in list(self._registry.channels_awaiting_journal):
            client, wait = channel.client, channel.wait
            if not isinstance(wait, ChangeWait) or not first <= wait.position <= last:
                continue
            if client.proxy_for and not _is_consuming(client):
                self._sessions.abort_proxy(client)
            elif reason == CONTROLLER_CHANGED and client.id in self._registry.clients:
                self._in_doubt.append(InDoubt(channel, wait, first))
                channel.suspend(self._in_doubt[-1])
            elif not client.is_closing():
                client.force_close(reason)

    def _await_no_wait_changes(self) -> None:
        for client in self._registry.clients.values():
            for channel in client.channels.values():
                state = channel.cluster_state
                if state is not None and state.no_wait_changes and channel.wait is None:
                    channel.await_no_wait_changes(None)

    def resolve(self) -> None:
        """End the waits in doubt, now that this node has only committed definitions.

        The next controller sends a snapshot if it lacks one of the changes. The commands are then
        repeated, as another node would do for its clients.
        """
        self._repeat_auto_deletions()
        waiting, self._in_doubt = self._in_doubt, []
        for wait in waiting:
            channel = wait.channel
            if channel.wait is not wait or channel.client.is_closing():
                continue
            if self.may_be_undone and wait.frames:
                channel.deferred_commands[:0] = [Method(channel.number, e) for e in wait.frames]
                wait.reply = wait.change.notifications()
                channel.resume(wait)
            else:
                channel.suspend(wait.change)

    def _repeat_auto_deletions(self) -> None:
        """Delete the auto-delete queues that a snapshot has brought back without their history."""
        broker, ids = self._broker, self._broker.cleanup.auto_deleted_ids
        is_follower = broker.cluster is not None and not broker.cluster.is_controller()
        for queue_id in ids if is_follower else []:
            queue = broker.queues_by_id.get(queue_id)
            if queue and queue.vhost and queue.auto_delete and queue.is_served():
                queue.consumers.had_consumer = True
                broker.on_consumer_removed(broker.vhosts[queue.vhost.name], queue)
        ids.clear()

    def why_abandoned(self, position: i64) -> str:
        """Return why the definition change at journal `position` was abandoned, or ""."""
        for first, last, reason in self._abandoned:
            if first <= position <= last:
                return reason
        return ""


def will_declare(client: Client, queue: Queue) -> bool:
    """Return whether a client's declaration of a queue is unanswered, and will be repeated."""
    for channel in client.channels.values():
        wait = channel.wait
        frames = wait.frames if isinstance(wait, InDoubt) else []
        if any(isinstance(each, QueueDeclare) and each.queue == queue.name for each in frames):
            return True
    return False


def _is_consuming(client: Client) -> bool:
    """Return whether a client has consumers or unacknowledged messages on this node."""
    return any(each.consumers or each.unacked.count > 0 for each in client.channels.values())
