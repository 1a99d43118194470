"""Passes each message from another node to the component that handles it."""

from collections.abc import Callable
from typing import final

from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.control_channel import ControlMessage
from amqbroker.cluster.membership.status import read_status
from amqbroker.cluster.replication.horizon_reports import on_horizon_report
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages import queue_state
from amqbroker.cluster.transport.packing import Unpacker
from amqbroker.core.broker import Broker


@final
class PeerMessages:
    """Dispatches all messages except those about membership and commits (member.py)."""

    def __init__(self, broker: Broker, components: ClusterComponents) -> None:
        self._broker = broker
        self._nodes = components.nodes
        self._forwarding = components.forwarding
        self._mirrored_queues = components.mirrored_queues
        self._sessions = components.sessions
        self._statuses = components.statuses
        self._control_messages = components.control.messages
        # The handlers of the less frequent kinds.
        self._handlers: dict[int, Callable[[str, Unpacker], None]] = {
            protocol.DELETE_REQUEST: components.deletions.on_delete_request,
            protocol.DELETED: components.deletions.on_deleted,
            protocol.LAG_REPORT: components.laggards.on_lag_report,
            protocol.SESSION: components.sessions.on_session,
            protocol.SESSION_CREDIT: components.sessions.on_session_credit,
            protocol.SESSION_PREFETCH: components.sessions.on_session_prefetch,
            protocol.SESSION_END: components.sessions.on_session_end,
            protocol.SESSION_UNCOMMITTED: components.sessions.on_session_uncommitted,
            protocol.SESSION_DELAY: components.sessions.on_session_delay,
            protocol.SESSION_DISMISSED: components.sessions.on_session_dismissed,
            protocol.SESSION_WORKER: components.sessions.on_session_worker,
            protocol.SESSION_RECEIPT: components.sessions.receipts.on_receipt,
            protocol.REVOKED: components.claims.on_revoked,
            protocol.CHECK_COMMIT: components.commit_checks.on_check_request,
            protocol.COMMIT_CHECKED: components.commit_checks.on_check_reply,
            protocol.REPLY: components.sessions.on_reply,
            protocol.UNSEEN_DELIVERY: components.fates.on_unseen_delivery,
            protocol.SEEN_POSITION: components.sessions.on_seen_position,
            protocol.DECLARED_DEAD: self._on_declared_dead,
            protocol.KEPT_QUERY: components.departure.on_kept_query,
            protocol.HANDED_PUBLISHES: components.handed_publishes.on_handed_publishes,
            protocol.NOTHING_KEPT: components.fates.on_nothing_kept,
            protocol.PUBLISH_REFUSED: components.forwarding.on_publish_refused,
            protocol.RESEND_REQUIRED: components.forwarding.on_resend_required,
            protocol.TOO_FEW_REPLICAS: components.forwarding.on_too_few_replicas,
            protocol.PUBLISHES_STORED: components.forwarding.on_publishes_stored,
            protocol.FIRST_TERM: components.forwarding.on_first_term,
            protocol.UNCONFIRMED: components.forwarding.on_unconfirmed,
            protocol.STOPPING: components.departure.on_stopping,
            protocol.DISK_SPEED: components.slow_nodes.on_disk_speed,
            protocol.CLAIM: components.new_leader.on_claim,
            protocol.SETTLE: components.new_leader.on_settle,
            protocol.CLAIMS_COMPLETE: components.new_leader.on_claims_complete,
            protocol.SETTLEMENTS_IGNORED: components.claims.on_settlements_ignored,
            protocol.IN_SYNC: components.placements.on_in_sync,
            protocol.SHRINK: components.queue_leaders.on_shrink,
            protocol.REPLICA_STATES: components.replica_states.on_replica_states,
            protocol.SYNCED_BLOCK: components.lost_writes.on_synced_block,
            protocol.EARLIER_BLOCK: components.lost_writes.on_earlier_block,
            protocol.RESERVE_OFFSETS: components.placements.on_reserve_offsets,
            protocol.STORAGE_ACK_REQUEST: components.mirrored_queues.on_storage_ack_request,
            protocol.CHECKPOINT: components.mirrored_queues.on_checkpoint,
            protocol.QUEUE_STATE: self._on_queue_state,
            protocol.FOLLOW: components.mirrored_queues.on_follow,
            protocol.MIRROR_RANGES: components.queue_leaders.on_mirror_ranges,
            protocol.NOT_FOLLOWING: components.queue_leaders.on_not_following,
            protocol.PUBLISH_NUMBERS: components.mirrored_queues.on_publish_numbers,
            protocol.SETTLED: components.mirrored_queues.on_settled,
            protocol.DELIVERY_COUNT: components.mirrored_queues.on_delivery_count,
            protocol.CATCH_UP_LIMIT: components.mirrored_queues.on_catch_up_limit,
            protocol.ACCEPTED_AT: components.mirrored_queues.on_accepted_at,
            protocol.DEDUPLICATION_IDS: components.mirrored_queues.on_deduplication_ids,
            protocol.WITHDRAWN: components.mirrored_queues.on_withdrawn,
            protocol.HANDOVER_STATE: components.new_leader.handover_states.on_handover_state,
            protocol.ZONE: components.placements.on_zone,
            protocol.RESIGN: components.handovers.on_resign,
            protocol.RESIGNED: components.handovers.on_resigned,
        }

    def received(self, node: str, kind: int, body: bytes) -> None:
        """Dispatch a message from another node. Raises PacketError."""
        # Check first for the message types that are sent once per client message, because they are
        # the most frequent.
        if kind == protocol.PUBLISH:
            self._forwarding.on_publish(node, body)
        elif kind == protocol.PUBLISH_BY_CLIENT:
            self._forwarding.on_publish_by_client(node, body)
        elif kind == protocol.APPEND_RUN:
            self._mirrored_queues.on_append_run(node, body)
        elif kind == protocol.APPEND:
            self._mirrored_queues.on_append(node, body)
        elif kind == protocol.SESSION_BYTES:
            self._sessions.on_session_bytes(node, body)
        elif kind == protocol.STATUS:
            self._statuses.update(node, read_status(body))
        elif kind in (protocol.CONTROL_REQUEST, protocol.CONTROL_RESPONSE):
            self._control_messages.append(ControlMessage(node, kind, body))
        else:
            handler = self._handlers.get(kind)
            if handler is not None:
                handler(node, Unpacker(body))
            if kind in protocol.PACED_KINDS:
                self._nodes.pace.spend(1)

    def _on_queue_state(self, node: str, unpacker: Unpacker) -> None:
        message = queue_state.read(unpacker)
        if isinstance(message, queue_state.StateRecord):
            self._mirrored_queues.on_state_record(node, message)
        elif isinstance(message, queue_state.SyncRequest):
            self._mirrored_queues.on_sync_request(node, message)
        elif isinstance(message, queue_state.HorizonReport):
            on_horizon_report(self._broker, message)
        else:
            self._nodes.connections[node].is_peer_seal_revoked = True

    def _on_declared_dead(self, _node: str, unpacker: Unpacker) -> None:
        self._nodes.declare_dead(unpacker.text())
