"""The periodic work of the cluster's components."""

from typing import Final, final, override

from amqbroker.cluster.clients.answered_publishes import AnsweredPublishes
from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.replication.horizon_reports import report_revoked_seal
from amqbroker.cluster.replication.reports import ReplacedNodeReports, ReplicationReports
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import POSITION_MAX
from amqbroker.errors import LEADER_CHANGED
from amqbroker.runtime.timers import TimerTarget
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote import remote_sessions

# The interval of the cluster's periodic work, such as failure detection.
TICK_S: Final = 0.1


@final
class Ticker(TimerTarget):
    """Runs the cluster's periodic work from a broker timer."""

    def __init__(self, broker: Broker, components: ClusterComponents) -> None:
        self._broker = broker
        self._registry = registry_of(broker)
        self._components = components
        self._answered_publishes = AnsweredPublishes(broker, components.nodes)
        self._reports = ReplicationReports(broker, components.nodes, components.queue_leaders)
        self._replaced_node_reports = ReplacedNodeReports(
            broker, components.nodes, components.placements
        )
        self._due_at = broker.now
        self.on_timer(0, broker.now)

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Run one tick and schedule the next."""
        self._components.laggards.tick(now, now - self._due_at)
        self._due_at = now + TICK_S
        election = self._components.nodes.election
        election.own_absence_timeout_s = self._broker.config.cluster.absence_timeout_s
        self._components.cluster.tick(now)
        self.tick(now)
        self._broker.timers.set(self._due_at, self, kind)

    def tick(self, now: float) -> None:
        """Run the periodic work of all components."""
        components = self._components
        if self._registry.channels_awaiting_remote:
            # A peer may have closed a session without any other event that would trigger a retry.
            remote_sessions.retry_waiting_commands(self._broker)
        if components.acked_position == POSITION_MAX:
            # Retry the commands that another node bounced back. If a command was bounced after the
            # last change was acknowledged, no further acknowledgement will trigger its retry.
            remote_sessions.retry_bounced_commands(self._broker)
        if self._registry.channels_awaiting_journal:
            # A command is bounced back to its sender only at the next journal position, so that two
            # nodes cannot exchange it in a tight loop. Advance the position here in case nothing
            # else is written.
            components.cluster.commits.replicate_changes()
            self._broker.journal.advance_position()
            components.position_advanced = True
        if self._registry.channels_with_pending_confirms:
            # The position of a nack may have passed without a write or an acknowledgement.
            components.position_advanced = True
        self._tend_absences(now)
        components.slow_nodes.tick(now)
        components.mirrored_queues.tick()
        components.upkeep.tick()
        components.forwarding.tick(now)
        components.commit_checks.tick()
        components.capacity_checks.tick(now)
        self._cancel_outdated_deletions()
        components.deletions.tick()
        if components.nodes.is_ready and components.cluster.commits.applied_up_to() < 0:
            # Every deletion that this node has applied is final.
            components.new_leader.orphaned_claims.clear()
            if not self._broker.journal.definitions_to_replicate:
                components.repairs.deleted_queue_ids.clear()
            components.uncommitted_changes.resolve()
        components.stored_publishes.resend()
        components.lost_writes.tick()
        if self._broker.journal.state.is_seal_revoked:
            report_revoked_seal(components.nodes)
        elif not components.is_cut_off():
            self._answered_publishes.tick()
        if not components.is_cut_off():
            components.claims.acks_while_cut_off.clear()
        components.claims.tick(now)
        components.sessions.reservations.tick(now)
        cancelled = components.cancelled_consumers
        components.cancelled_consumers = [update for update in cancelled if update()]
        components.failover.tick()
        if components.new_leader.takeovers:
            components.new_leader.serve_ready_queues()
        components.handovers.tick(now)
        self._reports.tick(now)
        self._replaced_node_reports.tick()
        components.placements.tick(now)
        components.bypass.sweep(now)
        components.rebalancer.tick()
        components.broadcast_status()

    def _tend_absences(self, now: float) -> None:
        components = self._components
        review_absences(self._broker, components)
        components.fates.tick(now)
        components.sessions.lost_deliveries.tick()
        if components.absences.is_settled(now):
            self._broker.redeclared_exchanges.clear()

    def _cancel_outdated_deletions(self) -> None:
        components = self._components
        for each in components.deletions.cancel_outdated():
            queue = self._broker.queues_by_id.get(each.queue_id)
            if not each.is_unused:
                components.uncommitted_changes.abandon(each.position, each.position, LEADER_CHANGED)
            elif queue is not None and queue.auto_delete:
                # The new leader decides whether any consumer remains.
                components.claims.record_consumer_left(0, 0, queue)


def review_absences(broker: Broker, components: ClusterComponents) -> None:
    """End whatever has waited for the nodes that are now gone."""
    if components.nodes.is_ready and not components.absences.has_inherited:
        owners = {each.leader for each in broker.queues_by_id.values() if each.ends_with_node()}
        components.absences.inherit(owners, broker.now)
    for node in components.absences.review(broker.now):
        components.fates.node_gone(node)
        components.forwarding.node_gone()
        if components.nodes.is_controller:
            components.deletions.delete_transient_queues_of(node)
            components.placements.nodes_changed()
