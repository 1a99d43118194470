"""What nodes tell each other about their stored horizons (queues/replication/horizon.py).

A node whose seal is revoked says so, and leaders then stop waiting for its disk. A replica also
reports its horizons to each new leader. A leader that has restarted needs this second opinion,
because its own disk may have lost writes.
"""

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages.queue_state import (
    HorizonReport,
    SealRevoked,
    StateRecord,
)
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.horizon import is_from_term
from amqbroker.queues.stored_state import load_state, state_names
from amqbroker.store.journal.state_records import HORIZON_PREFIX


def report_revoked_seal(nodes: Nodes) -> None:
    """Tell each peer, once per connection, that this node's next run will trust no horizon."""
    for connection in nodes.connections.values():
        if not connection.knows_seal_is_revoked:
            connection.knows_seal_is_revoked = True
            connection.send(protocol.QUEUE_STATE, SealRevoked().pack())


def report_horizons(nodes: Nodes, queues: dict[int, Queue]) -> None:
    """Send the leaders of these queues the horizons of the previous term."""
    for queue in queues.values():
        for name in state_names(queue, HORIZON_PREFIX):
            record, placement = load_state(queue, name), queue.placement
            connection = nodes.connection_to(queue.leader)
            if connection and placement and is_from_term(record, placement.term - 1):
                report = HorizonReport(StateRecord(queue.id, name, record))
                connection.send(protocol.QUEUE_STATE, report.pack())


def on_horizon_report(broker: Broker, report: HorizonReport) -> None:
    """Keep a second opinion on a horizon that this node has recovered from its disk."""
    key = (report.record.queue_id, report.record.name)
    if key in broker.journal.state.recovered_horizons:
        broker.context.horizons.second_opinions[key] = report.record.data
