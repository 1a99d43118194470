"""Handles definition changes that were still uncommitted when this node lost the controller role.

The new controller may not have these changes, so they must not be reported as successful.
"""

from __future__ import annotations

from typing import final

from mypy_extensions import i64

from amqbroker.cluster.clients.remote_sessions import RemoteSessions
from amqbroker.core.broker import Broker
from amqbroker.errors import CONTROLLER_CHANGED
from amqbroker.sessions.client import Client


@final
class UncommittedChanges:
    """Tracks the definition changes that were uncommitted when this node last lost the controller
    role.
    """

    def __init__(self, broker: Broker, sessions: RemoteSessions) -> None:
        self._broker = broker
        self._sessions = sessions
        self._first_position: i64 = 0
        self._last_position: i64 = -1

    def abandon(self, first: i64) -> None:
        """Close the clients that are waiting for definition changes at journal position `first` or
        later.

        A client of another node instead retries with the new controller, unless closing its local
        proxy would lose consumers or messages.
        """
        broker = self._broker
        self._first_position = first
        self._last_position = broker.journal.position
        for channel in [
            each for each in broker.channels_awaiting_journal if each.waiting_position >= first
        ]:
            client = channel.client
            if client.proxy_for and not _is_consuming(client):
                self._sessions.abort_proxy(client)
            elif not client.is_closing():
                client.force_close(CONTROLLER_CHANGED)

    def was_abandoned(self, position: i64) -> bool:
        """Return whether the definition change at journal `position` was uncommitted when this node
        lost the controller role.
        """
        return self._first_position <= position <= self._last_position


def _is_consuming(client: Client) -> bool:
    """Return whether a client has consumers or unacknowledged messages on this node."""
    return any(each.consumers or each.unacked.count > 0 for each in client.channels.values())
