"""Carries the commands that nodes forward to each other (commands/dispatch.py)."""

from typing import final

from amqbroker.cluster.membership.nodes import Nodes


@final
class ControlMessage:
    """An event for the I/O layer: a peer's control request or response, or the loss of the
    connection to a peer.
    """

    def __init__(self, node: str, kind: int, body: bytes) -> None:
        self.node = node
        self.kind = kind
        self.body = body


@final
class ControlChannel:
    """The I/O layer's access to the peer connections."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        # The events that the I/O layer has yet to take. The list is never replaced.
        self.messages: list[ControlMessage] = []

    def connected_nodes(self) -> list[str]:
        """Return the ids of the currently reachable peers."""
        return [
            connection.id
            for connection in self._nodes.connections.values()
            if connection.handshake_done
        ]

    def send(self, node: str, kind: int, body: bytes) -> bool:
        """Send a control message to `node`. Return False if there is no connection."""
        connection = self._nodes.connections.get(node)
        if connection is None:
            return False
        connection.send(kind, body)
        return True

    def bytes_in_flight(self, node: str) -> int:
        """Return the number of bytes in flight to `node`, or 0 if there is no connection."""
        connection = self._nodes.connections.get(node)
        return 0 if connection is None else connection.bytes_in_flight()

    def take_messages(self) -> list[ControlMessage]:
        """Return and clear the events queued for the I/O layer."""
        messages = self.messages.copy()
        self.messages.clear()
        return messages
