"""Queue deletion requests. Only the controller can delete a queue, by deleting its definition."""

from __future__ import annotations

from collections import deque
from typing import final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue


@final
class DeletionRequest:
    """A pending request to delete a queue. `connection` carried the request, or is None."""

    __slots__ = ("connection", "position", "queue_id", "sent_position")

    def __init__(self, queue_id: i64, position: i64) -> None:
        self.queue_id: i64 = queue_id
        self.position: i64 = position
        self.connection: PeerLink | None = None
        self.sent_position: i64 = position


@final
class Deletions:
    """Sends queue deletion requests to the controller, and executes them if this node is the
    controller.

    A request is complete only when the peer has acknowledged it on the same connection and the
    queue has been deleted locally. An acknowledgement alone proves nothing, because a node that is
    not the controller also acknowledges the packet.
    """

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self._requests: deque[DeletionRequest] = deque()

    def request(self, queue: Queue) -> i64:
        """Request the deletion of a queue, and return the journal position to wait for."""
        position = self._broker.journal.position
        request = DeletionRequest(queue.id, position)
        self._requests.append(request)
        self._send(request)
        return position

    def is_pending(self, queue: Queue) -> bool:
        """Return whether a deletion request for this queue is pending."""
        return any(request.queue_id == queue.id for request in self._requests)

    def completed_up_to(self) -> i64:
        """Return the position up to which all requests are complete, or -1 if none is pending."""
        return self._requests[0].position - 1 if self._requests else -1

    def drop_completed(self, controller: PeerLink | None, own_position: i64) -> None:
        """Remove completed requests.

        Progress is read from the connection to the controller, or from `own_position` if this node
        is the controller.
        """
        while self._requests:
            request = self._requests[0]
            done = own_position
            if not self._nodes.is_controller:
                if controller is None or request.connection is not controller:
                    return
                done = controller.peer_done_position
            if request.sent_position > done or request.queue_id in self._broker.queues_by_id:
                return
            self._requests.popleft()

    def resend_requests(self) -> None:
        """Resend all pending requests to the new controller."""
        for each in self._requests:
            self._send(each)

    def tick(self) -> None:
        """Resend deletion requests that were lost with a connection, or that arrived before the
        receiver knew it was the controller.
        """
        if not self._requests:
            return
        controller = self._nodes.connection_to(self._nodes.controller())
        if controller is None:
            return
        for each in self._requests:
            is_acknowledged = each.sent_position <= controller.peer_done_position
            if each.connection is not controller or (
                is_acknowledged and each.queue_id in self._broker.queues_by_id
            ):
                self._send(each)

    def on_delete_request(self, _node: str, unpacker: Unpacker) -> None:
        """Handle another node's request to delete a queue."""
        self._delete(unpacker.number())

    def _delete(self, queue_id: i64) -> None:
        """Delete a queue, if this node is the controller."""
        queue = self._broker.queues_by_id.get(queue_id)
        if queue is not None and queue.vhost is not None and self._nodes.is_controller:
            self._broker.drop_queue(self._broker.vhosts[queue.vhost.name], queue)

    def _send(self, request: DeletionRequest) -> None:
        request.sent_position = self._broker.journal.position
        request.connection = self._nodes.connection_to(self._nodes.election.controller())
        if self._nodes.is_controller:
            self._delete(request.queue_id)
        elif request.connection is not None:
            request.connection.send(protocol.DELETE_REQUEST, pack_integers(request.queue_id))
