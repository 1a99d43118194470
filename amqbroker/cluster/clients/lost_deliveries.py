"""Follows the deliveries to other nodes that no queue could repeat if a peer connection broke.

These are direct replies, and the no-ack deliveries that in_transit.py cannot hold. On the next
connection, the sender lists the unacknowledged ones with the journal positions of their packets.
The receiver knows which packets it has missed. It delivers those replies, and closes a client whose
message is no longer available.
"""

from __future__ import annotations

from collections import deque
from typing import Final, final

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer
from amqbroker.core.cluster_api import POSITION_MAX
from amqbroker.store.journal.journal import Journal

# The limits for each peer. Beyond the first, only a reply's recipient is remembered.
REPLY_BYTES_MAX: Final = 2 * 1024 * 1024
RECIPIENTS_MAX: Final = 50_000


@final
class _Unseen:
    """The deliveries that one peer has not acknowledged."""

    def __init__(self) -> None:
        # (position, reply key, body of the REPLY message)
        self.replies: deque[tuple[int, str, bytes]] = deque()
        self.reply_bytes = 0
        # The position of the last delivery without a copy, by (client id, "") or (0, reply key).
        self.recipients: dict[tuple[int, str], int] = {}

    def drop_replies(self, seen_position: int, bytes_max: int) -> None:
        while self.replies and (
            self.replies[0][0] <= seen_position or self.reply_bytes > bytes_max
        ):
            position, key, body = self.replies.popleft()
            self.reply_bytes -= len(body)
            if position > seen_position and len(self.recipients) < RECIPIENTS_MAX:
                self.recipients[0, key] = position


@final
class LostDeliveries:
    """The sender's records. `ClientFates` receives them."""

    def __init__(self, journal: Journal, nodes: Nodes) -> None:
        self._journal = journal
        self._nodes = nodes
        self._by_node: dict[str, _Unseen] = {}

    def _unseen_by(self, node: str) -> _Unseen:
        if node not in self._by_node:
            self._by_node[node] = _Unseen()
        return self._by_node[node]

    def note_delivery(self, node: str, client_id: int) -> None:
        self._unseen_by(node).recipients[client_id, ""] = self._journal.position

    def send_reply(self, node: str, key: str, body: bytes) -> None:
        unseen, link = self._unseen_by(node), self._nodes.connection_to(node)
        position: int = POSITION_MAX
        if link is not None:
            link.send(protocol.REPLY, body)
            position = self._journal.position
        unseen.replies.append((position, key, body))
        unseen.reply_bytes += len(body)
        unseen.drop_replies(0 if link is None else link.peer_seen_position, REPLY_BYTES_MAX)

    def tick(self) -> None:
        """Forget the acknowledged deliveries, and the replies for nodes that are gone."""
        for node, unseen in self._by_node.items():
            link = self._nodes.connection_to(node)
            if link is not None:
                seen = link.peer_seen_position
                unseen.drop_replies(seen, REPLY_BYTES_MAX)
                unseen.recipients = {key: at for key, at in unseen.recipients.items() if at > seen}
            elif not self._nodes.may_have_clients(node):
                unseen.drop_replies(0, 0)

    def connection_established(self, node: str) -> None:
        unseen = self._by_node.pop(node, None)
        if unseen is not None:
            for recipient, position in unseen.recipients.items():
                self._report(node, position, recipient[0], recipient[1], b"")
            for position, key, body in unseen.replies:
                self._report(node, position, 0, key, body)

    def _report(self, node: str, position: int, client_id: int, key: str, reply: bytes) -> None:
        packer = Packer()
        packer.numbers([position, client_id])
        packer.text(key)
        packer.blob(reply)
        self._nodes.send(node, protocol.UNSEEN_DELIVERY, packer.take())
