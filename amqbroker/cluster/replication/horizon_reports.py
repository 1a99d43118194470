"""What nodes tell each other about their stored horizons (queues/replication/horizon.py).

A node whose seal is revoked says so, and leaders then stop waiting for its disk. A replica also
reports its horizons to each new leader. A leader that has restarted needs this second opinion,
because its own disk may have lost writes.
"""

from __future__ import annotations

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.horizon import is_from_term
from amqbroker.queues.stored_state import load_state, state_names
from amqbroker.store.journal.state_records import HORIZON_PREFIX, WHOLE_NODE


def report_revoked_seal(nodes: Nodes) -> None:
    """Tell each peer, once per connection, that this node's next run will trust no horizon."""
    for connection in nodes.connections.values():
        if not connection.knows_seal_is_revoked:
            connection.knows_seal_is_revoked = True
            connection.send(protocol.QUEUE_STATE, pack_integers(WHOLE_NODE))


def report_horizons(nodes: Nodes, queues: dict[int, Queue]) -> None:
    """Send the leaders of these queues the horizons of the previous term."""
    for queue in queues.values():
        for name in state_names(queue, HORIZON_PREFIX):
            record, placement = load_state(queue, name), queue.placement
            connection = nodes.connection_to(queue.leader)
            if connection and placement and is_from_term(record, placement.term - 1):
                packer = Packer()
                packer.number(WHOLE_NODE)
                packer.number(queue.id)
                packer.text(name)
                packer.blob(record)
                connection.send(protocol.QUEUE_STATE, packer.take())


def on_horizon_report(broker: Broker, nodes: Nodes, node: str, unpacker: Unpacker) -> None:
    """Handle either kind of report."""
    if not unpacker.has_more():
        nodes.connections[node].is_peer_seal_revoked = True
        return
    queue_id = int(unpacker.number())
    key = (queue_id, unpacker.text())
    if key in broker.journal.state.recovered_horizons:
        broker.context.horizons.second_opinions[key] = unpacker.blob()
