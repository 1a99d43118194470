"""Follows the deliveries to other nodes that no queue could repeat if a peer connection broke.

These are direct replies, and the no-ack deliveries that in_transit.py cannot hold. On the next
connection, the sender lists the unacknowledged ones with the journal positions of their packets.
The receiver knows which packets it has missed. It delivers those replies, and closes a client whose
message is no longer available. That connection may break too, so the list has an end marker, and
neither side relies on the connection's positions until the list has arrived.
"""

from collections import deque
from typing import Final, final

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.cluster_api import POSITION_MAX
from amqbroker.store.journal.journal import Journal

# The limits for each peer. Beyond the first, only a reply's recipient is remembered.
REPLY_BYTES_MAX: Final = 16 * 1024 * 1024
RECIPIENTS_MAX: Final = 50_000
# Each reply counts this much more, which also limits how many are resent in one turn.
REPLY_OVERHEAD_BYTES: Final = 512
# The position in the record that ends a list.
END_OF_LIST: Final = -1


@final
class _Unseen:
    """The deliveries that one peer has not acknowledged."""

    def __init__(self) -> None:
        # (position, reply key, body of the REPLY message)
        self.replies: deque[tuple[int, str, bytes]] = deque()
        self.reply_bytes = 0
        # The position at which they were listed on the current connection.
        self.listed_position = 0
        # The position of the last delivery without a copy, by (client id, "") or (0, reply key).
        self.recipients: dict[tuple[int, str], int] = {}

    def seen_position(self, link: PeerLink | None) -> int:
        seen = 0 if link is None else int(link.peer_seen_position)
        return seen if seen >= self.listed_position else 0

    def drop_replies(self, seen_position: int, bytes_max: int) -> None:
        while self.replies and (
            self.replies[0][0] <= seen_position or self.reply_bytes > bytes_max
        ):
            position, key, body = self.replies.popleft()
            self.reply_bytes -= len(body) + REPLY_OVERHEAD_BYTES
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
        unseen.reply_bytes += len(body) + REPLY_OVERHEAD_BYTES
        unseen.drop_replies(unseen.seen_position(link), REPLY_BYTES_MAX)

    def tick(self) -> None:
        """Forget the acknowledged deliveries, and the replies for nodes that are gone."""
        for node, unseen in self._by_node.items():
            link = self._nodes.connection_to(node)
            if link is not None:
                seen = unseen.seen_position(link)
                unseen.drop_replies(seen, REPLY_BYTES_MAX)
                unseen.recipients = {key: at for key, at in unseen.recipients.items() if at > seen}
            elif not self._nodes.may_have_clients(node):
                unseen.drop_replies(0, 0)

    def connection_established(self, node: str) -> None:
        unseen = self._unseen_by(node)
        listed = unseen.listed_position = int(self._journal.position)
        for recipient, position in unseen.recipients.items():
            self._report(node, position, recipient[0], recipient[1], b"")
        for position, key, body in unseen.replies:
            self._report(node, position, 0, key, body)
        self._report(node, END_OF_LIST, 0, "", b"")
        unseen.recipients = {each: min(at, listed) for each, at in unseen.recipients.items()}
        unseen.replies = deque([(min(at, listed), key, body) for at, key, body in unseen.replies])

    def _report(self, node: str, position: int, client_id: int, key: str, reply: bytes) -> None:
        packer = Packer()
        packer.numbers([position, client_id])
        packer.text(key)
        packer.blob(reply)
        self._nodes.send(node, protocol.UNSEEN_DELIVERY, packer.take())
