"""Takes over the leadership of a replicated queue in a new term.

The new leader accepts publishes immediately, but delivers nothing until every node has sent its
claims (claims.py). The claims list the consumers, the messages that clients hold, and the
settlements that the previous leader may not have replicated. All unclaimed messages become ready
again.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.clients.reservations import PlaceholderConsumer
from amqbroker.cluster.clients.session_messages import RemoteSessions
from amqbroker.cluster.definitions.log import NONE, Version, read_version
from amqbroker.cluster.leadership.handover_state import HandoverStates
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.pace import DELIVERIES_PER_STEP
from amqbroker.cluster.replication.leader import QueueLeaders
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages.claim import RemoteClaim
from amqbroker.cluster.transport.messages.settle import ConsumerLeft, Settlement, SettlementsIgnored
from amqbroker.cluster.transport.packing import Unpacker
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.core.serving import load_serving
from amqbroker.errors import lost_queue_text
from amqbroker.message import ON_REMOTE_NODE
from amqbroker.queues.consumers import ConsumerRecord
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.discard import REJECTED
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import restore_eta
from amqbroker.queues.header_times import NO_TIME
from amqbroker.queues.progress import Progress
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.consumer_order import (
    restore_consumer_order,
    save_consumer_order,
)
from amqbroker.queues.replication.consumer_records import (
    estimate_deliveries,
    save_record,
    take_records,
)
from amqbroker.queues.replication.horizon import forget_horizons, marks_from_horizon
from amqbroker.queues.replication.marks import Marks
from amqbroker.queues.replication.non_durable import was_consumed
from amqbroker.queues.replication.replica import attach
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import open_ledger
from amqbroker.queues.streams.public import Stream, stream_of
from amqbroker.queues.waiting.public import MessageGroups, retries_of
from amqbroker.sessions.access.permissions import has_lost_access
from amqbroker.sessions.client import Client
from amqbroker.sessions.consume import settling
from amqbroker.sessions.consume.ack_timeouts import unwatch_if_finished, watch_restored_deliveries
from amqbroker.sessions.consume.cancelled import record_cancelled
from amqbroker.sessions.consume.consumer import ChannelConsumer
from amqbroker.sessions.remote import leader_changes, proxies, remote_sessions, revoked
from amqbroker.sessions.remote.leader_changes import Claim
from amqbroker.sessions.transactions.buffer import ACK, FAIL, REJECT

# A sentinel leader term, used when the queue is deleted or the term is unknown.
NO_TERM: Final = 1 << 62


def _precedence(settlement: Settlement) -> tuple[bool, int]:
    """Return the sort key that puts a message's latest settlement first.

    If one client requeued a message and another acked or rejected it, the requeue happened first.
    """
    return settlement.is_requeue(), -int(settlement.deliveries)


def _has_successor(queue: Queue, claim: RemoteClaim) -> bool:
    """Return whether exclusive use keeps a claim's consumer from returning to its queue."""
    consumers = queue.consumers
    if claim.consumer_tag is None or not consumers.all:
        return False
    if not (claim.exclusive or consumers.has_exclusive()):
        return False
    first = next(iter(consumers.all))
    if isinstance(first, PlaceholderConsumer):
        return first.recorded.client_id != claim.client_id
    return not (isinstance(first, ChannelConsumer) and first.channel.client.id == claim.client_id)


def send_settlements_ignored(connection: PeerLink, queue: Queue, is_deposed: bool = False) -> None:
    """Notify a peer that this node ignores any settlements for `queue` that it has not already
    processed. If it `is_deposed`, even those may not have reached the next leader.
    """
    assert queue.placement is not None, queue.name
    position: i64 = 0 if is_deposed else connection.seen_position
    notice = SettlementsIgnored(queue.id, position, queue.placement.term)
    connection.send(protocol.SETTLEMENTS_IGNORED, notice.pack())


@final
class Takeover:
    """A queue that this node has started to lead, but cannot serve until all nodes have reported
    their clients' state.
    """

    def __init__(
        self, queue: Queue, term: i64, now: float, publish_numbers: dict[int, int]
    ) -> None:
        self.queue = queue
        self.term: i64 = term
        # The definitions version that made this node the leader, or None while that version is
        # still being applied.
        self.version: Version | None = None
        self.began_at = now
        self.publish_numbers = publish_numbers


@final
class NewLeader:
    """Collects client state (claims) for the queues that this node is taking over, then starts
    serving those queues.
    """

    def __init__(
        self,
        broker: Broker,
        nodes: Nodes,
        led: QueueLeaders,
        forwarding: Forwarding,
        sessions: RemoteSessions,
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._queue_leaders = led
        self._forwarding = forwarding
        self._sessions = sessions
        self.takeovers: dict[int, Takeover] = {}
        self.handover_states = HandoverStates(broker, nodes, led.publish_numbers)
        # The claims of remote clients, keyed by queue id and term. The term is needed because a
        # claim can arrive before this node learns that it is the leader.
        self._remote_claims: dict[int, dict[int, list[RemoteClaim]]] = {}
        # Claims for queues whose deletion may still be rolled back, keyed by queue id. Each item
        # is (proxy, claim, whether the claiming node had been removed).
        self.orphaned_claims: dict[int, list[tuple[Client, RemoteClaim, bool]]] = {}
        self._local_claims: dict[int, list[Claim]] = {}
        self._settlements: dict[int, list[Settlement]] = {}
        # Whether some takeovers have all their claims, and wait for the budget of a later turn.
        self.has_backlog = False
        # The auto-delete queues that have lost a consumer during their takeover.
        self._left_queues: list[Queue] = []

    def begin(self, queue: Queue, term: i64, *, is_forced: bool) -> None:
        """Start taking over a queue. With `is_forced`, this node leads even if its replica is
        incomplete.
        """
        if is_forced:
            forget_horizons(queue)
        if (cache := deduplication_of(queue)) is not None:
            cache.abort_sync()
        if (stream := stream_of(queue)) is not None and not is_forced:
            stream.truncate_at_gap()
        for line in queue.lines():
            replica = attach(line, None)
            if not is_forced:
                replica.truncate_at_gap()
            replica.begin_term(term)
            replica.replicator = queue.replicator
            # After a restart, this replica is newer than those of earlier terms.
            replica.advance_to(line.next_index)
        if (stream := stream_of(queue)) is not None:
            stream.begin_term()
        open_ledger(queue, 0)
        numbers = dict(self._queue_leaders.publish_numbers.last_numbers_of(queue.id))
        self.takeovers[queue.id] = Takeover(queue, term, self._broker.now, numbers)
        self._queue_leaders.queues[queue.id].is_awaiting_claims = True

    def abandon(self, queue_id: i64, term: i64) -> list[Settlement]:
        """Abandon a takeover because a new term has begun or the queue is deleted (NO_TERM).

        Return the settlements to pass on to the next leader.
        """
        self.takeovers.pop(queue_id, None)
        for own in self._local_claims.pop(queue_id, []):
            leader_changes.detach(own)
        for earlier in [each for each in self._remote_claims.get(queue_id, {}) if each < term]:
            for claim in self._take_remote_claims(queue_id, earlier):
                if term == NO_TERM:
                    self._cancel_claimed_consumer(claim)
        return self._settlements.pop(queue_id, [])

    # Claims and settlements.

    def _take_remote_claims(self, queue_id: int, term: int) -> list[RemoteClaim]:
        by_term = self._remote_claims.get(queue_id, {})
        claims = by_term.pop(term, [])
        if not by_term:
            self._remote_claims.pop(queue_id, None)
        return claims

    def add_local_claims(self, claims: list[Claim]) -> None:
        """Record the claims of local clients."""
        for claim in claims:
            self._local_claims.setdefault(int(claim.queue.id), []).append(claim)

    def on_claim(self, node: str, unpacker: Unpacker) -> None:
        """Record or apply the claim of a remote client."""
        claim = RemoteClaim.read(node, unpacker)
        queue_id, term = claim.queue_id, claim.term
        proxy = self._sessions.proxy(node, claim.client_id)
        if proxy is not None:
            proxies.prepare_claim(proxy, claim.channel_number)
        queue = self._broker.queues_by_id.get(queue_id)
        if queue is None:
            if proxy is not None:
                was_absent = not self._nodes.is_member(node)
                self.orphaned_claims.setdefault(queue_id, []).append((proxy, claim, was_absent))
            return
        own_term = remote_sessions.term_of(queue)
        if term < own_term:
            return
        if queue_id not in self.takeovers and queue.is_served():
            self._apply_late_claim(queue, claim, proxy)
            return
        if queue_id in self.takeovers or term > own_term:
            # Hold the claim until this node serves the queue. A claim that is not held here,
            # because this node has restarted or is handing the queue over, will be resent to the
            # next leader.
            self._remote_claims.setdefault(queue_id, {}).setdefault(term, []).append(claim)

    def end_orphaned_claims(self, queue: Queue) -> None:
        """Cancel or disconnect the consumers that claimed a queue whose deletion was rolled back.

        Their own nodes end them at a deletion, but never learn of one that this node failed to
        commit as the controller. They claim them again only in a new term.
        """
        for proxy, claim, was_absent in self.orphaned_claims.pop(queue.id, []):
            is_connected = proxy is self._sessions.proxy(claim.node, claim.client_id)
            channel = proxy.channels.get(claim.channel_number) if is_connected else None
            if channel is None or claim.term != remote_sessions.term_of(queue):
                continue
            # The client may have reused the tag.
            if claim.consumer_tag is None or claim.consumer_tag in channel.consumers:
                continue
            if was_absent:
                proxy.force_close(lost_queue_text(queue.name, self._nodes.name_of(claim.node)))
            else:
                self._cancel_claimed_consumer(claim)

    def _apply_late_claim(self, queue: Queue, claim: RemoteClaim, proxy: Client | None) -> None:
        """Restore a claim that follows a broken connection or an absence of the client's node.

        A consumer's client is closed if it has lost its queue, its exclusive place or messages.
        """
        channel = None if proxy is None else proxy.channels.get(claim.channel_number)
        if proxy is None or channel is None:
            return
        node, tag = self._nodes.name_of(claim.node), claim.consumer_tag
        # A claim can be repeated, and then finds nothing to take back.
        is_returning = tag is not None and tag not in channel.consumers
        if (
            is_returning
            and queue.is_doomed
            and queue.ends_when_unused()
            and not queue.consumers.all
        ):
            proxy.force_close(lost_queue_text(queue.name, node))
            return
        reason = f"queue '{queue.name}' has stopped waiting for this client of node '{node}'"
        if _has_successor(queue, claim):
            proxy.force_close(reason)
            return
        entries = self._reclaim(
            queue, claim.node, claim.client_id, claim.channel_number, claim.message_keys
        )
        has_lost = is_returning and len(entries) < len(claim.message_keys)
        # A consumer that returns in time stays, even if a failover has cost it a message.
        must_close = has_lost and not self._sessions.reservations.has_placeholder(claim)
        self._apply_remote_claim(queue, claim, entries)
        if must_close:
            proxy.force_close(reason)
        save_consumer_order(queue)
        queue.wake()

    def drop_claimed_consumer(self, node: str, client_id: int, number: int, tag: str) -> None:
        """Remove a cancelled consumer from the claims that are held. Its messages stay claimed."""
        key = (node, client_id, number)
        for own_claims in self._local_claims.values():
            for own in own_claims:
                is_match = key == ("", int(own.channel.client.id), int(own.channel.number))
                if is_match and own.consumer is not None and own.consumer.tag == tag:
                    own.consumer = None
        for by_term in self._remote_claims.values():
            for claims in by_term.values():
                for claim in claims:
                    is_match = key == (claim.node, int(claim.client_id), int(claim.channel_number))
                    if is_match and claim.consumer_tag == tag:
                        claim.consumer_tag = None

    def on_settle(self, node: str, unpacker: Unpacker) -> None:
        """Settle a message on behalf of a remote client."""
        settlement = Settlement.read(unpacker)
        self.settle(node, settlement, settlement.term)

    def settle(self, node: str, settlement: Settlement, term: i64 = NO_TERM) -> None:
        """Settle a message that an earlier leader delivered to a client of `node`."""
        queue = self._broker.queues_by_id.get(settlement.queue_id)
        if queue is None:
            return
        if not queue.is_served():
            placement = queue.placement
            if queue.id in self.takeovers or placement is None or term > placement.term:
                settlement.term = 0 if term == NO_TERM else term
                self._settlements.setdefault(int(settlement.queue_id), []).append(settlement)
            else:
                # This node no longer serves the queue. The peer must resend the settlement once it
                # learns of the next leader.
                send_settlements_ignored(self._nodes.connections[node], queue)
            return
        if isinstance(settlement, ConsumerLeft):
            queue.consumers.had_consumer = True
            self._delete_if_unused(queue)
            return
        if (stream := stream_of(queue)) is not None:
            _settle_offset(stream, settlement)
            return
        proxy = self._sessions.proxy(node, settlement.client_id)
        channel = None if proxy is None else proxy.channels.get(settlement.channel_number)
        key = settlement.message_key()
        tag = None if channel is None else channel.in_cluster().claimed_tags.pop(key, None)
        if channel is not None and tag is not None:
            entry = channel.unacked.take(tag)
            if entry is not None:
                settling.apply_outcome(channel, [entry], settlement.outcome)
            return
        # The proxy channel does not hold the message, because the connection broke after the client
        # settled it.
        found = self._reclaim(queue, node, settlement.client_id, settlement.channel_number, [key])
        for entry in found.values():
            _apply_settlement(queue, entry, settlement)

    def delete_left_queues(self) -> None:
        """Apply auto-delete after takeovers, which may end in the middle of a definition change."""
        while self._left_queues:
            queue = self._left_queues.pop()
            if queue.is_replicated_leader() and not queue.deleted:
                self._delete_if_unused(queue)

    def _delete_if_unused(self, queue: Queue) -> None:
        """Delete an auto-delete queue whose last consumer has left during a leader change."""
        broker = self._broker
        assert queue.vhost is not None, queue.name
        if broker.cluster is not None and not broker.cluster.is_being_deleted(queue):
            broker.on_consumer_removed(broker.vhosts[queue.vhost.name], queue)

    def _reclaim(
        self,
        queue: Queue,
        node: str,
        client_id: int,
        number: int,
        message_keys: list[tuple[int, int]],
    ) -> dict[tuple[int, int], QueueEntry]:
        """Take back the messages that a remote client's channel held when the connection to its
        node broke.

        If their reservation has expired, the messages were requeued. Only messages that have not
        been delivered again can then be taken back.
        """
        found = self._sessions.reservations.take(node, client_id, number, message_keys)
        # Match by index only in replicated queues. An unreplicated queue has no leader terms, so it
        # may reuse an index after a restart.
        if queue.placement is not None:
            found.update(_take_available(queue, [key for key in message_keys if key not in found]))
        return found

    def _cancel_claimed_consumer(self, claim: RemoteClaim) -> None:
        """Cancel the consumer of a claim that cannot be restored."""
        proxy = self._sessions.proxy(claim.node, claim.client_id)
        channel = None if proxy is None else proxy.channels.get(claim.channel_number)
        if channel is not None and claim.consumer_tag is not None:
            channel.client.cancel_notifier.notify(channel, claim.consumer_tag)

    # Completing the takeover.

    def on_claims_complete(self, node: str, unpacker: Unpacker) -> None:
        """Record that a peer has sent all its claims for a version of the definitions."""
        if self._nodes.connection_to(node) is not None:
            version = self._forwarding.claimed_versions[node] = read_version(unpacker)
            self._sessions.reservations.release_unclaimed(node, version)
            self.serve_ready_queues()

    def connection_changed(self, node: str) -> None:
        """Require a peer to report its clients' state again, because the connection to the peer was
        lost or replaced.
        """
        self._forwarding.claimed_versions.pop(node, None)

    def record_applied_version(self, version: Version) -> None:
        """Assign the just-applied definitions `version` to each takeover that has no version
        yet.
        """
        for takeover in self.takeovers.values():
            if takeover.version is None:
                takeover.version = version

    def serve_ready_queues(self) -> None:
        """Start serving the queues for which all nodes have sent their claims, as far as the turn's
        budget allows.
        """
        self.has_backlog = False
        if not self.takeovers:
            return
        pace, members = self._nodes.pace, self._nodes.members()
        allowance, steps = pace.allowance(), 0
        for takeover in list(self.takeovers.values()):
            version = takeover.version
            if version is not None and self._has_all_claims(takeover, version, members):
                # A client's commands must not overtake its publishes.
                if steps >= allowance or self._forwarding.is_in_backlog(takeover.queue):
                    self.has_backlog = True
                    pace.postpone()
                    break
                steps += self._steps_to_serve(takeover)
                self._serve(takeover)
        if steps > 0:
            pace.spend(steps)
            self._forwarding.resend(self._nodes.own_id)
            remote_sessions.retry_waiting_commands(self._broker)

    def _steps_to_serve(self, takeover: Takeover) -> int:
        queue_id = int(takeover.queue.id)
        own = self._local_claims.get(queue_id, [])
        remote = self._remote_claims.get(queue_id, {}).get(int(takeover.term), [])
        # Restoring a local claim searches all deliveries of its channel.
        searched = sum([int(claim.channel.unacked.count) for claim in own])
        return 1 + len(own) + len(remote) + searched // DELIVERIES_PER_STEP

    def _has_all_claims(self, takeover: Takeover, version: Version, members: list[str]) -> bool:
        # With message groups or a single active consumer, only one worker may hold a message. Wait
        # longer for an unreachable node then, until it has closed its client connections.
        is_exclusive = takeover.queue.has_groups() or takeover.queue.settings().is_single_active()
        timeout_s = self._nodes.election.cut_off_timeout_s() if is_exclusive else FAILURE_TIMEOUT_S
        for node in members:
            if node == self._nodes.own_id:
                continue
            if self._nodes.connection_to(node) is None:
                # Wait only a limited time for an unreachable node.
                if self._broker.now - takeover.began_at < timeout_s:
                    return False
            elif self._forwarding.claimed_versions.get(node, NONE).is_before(version):
                return False
        return True

    def _serve(self, takeover: Takeover) -> None:
        queue = takeover.queue
        del self.takeovers[queue.id]
        led = self._queue_leaders.queues[queue.id]
        led.is_awaiting_claims = False
        claims = self._take_remote_claims(queue.id, takeover.term)
        own = self._local_claims.pop(int(queue.id), [])
        reported = sorted(self._settlements.pop(int(queue.id), []), key=_precedence)
        settlements = [each for each in reported if not isinstance(each, ConsumerLeft)]
        has_lost_consumer = len(settlements) < len(reported) or any(each.has_left() for each in own)
        _remove_settled(own, claims, settlements)
        settlements = _without_guarded(queue, settlements)
        inheritance = self.handover_states.take(queue, takeover.term)
        held = [] if inheritance is None else inheritance.message_keys()
        held.extend([each.message_key() for each in settlements])
        for claim in own:
            held.extend([(int(entry.queue_id), int(entry.index)) for entry in claim.deliveries])
        for remote in claims:
            held.extend(remote.message_keys)
        marks = (
            {} if inheritance is None else inheritance.inherit_marks(led, takeover.publish_numbers)
        )
        led.early_resends = []
        for line in [] if queue.type.retains_messages else queue.lines():
            if known := marks.get(line.id) or marks_from_horizon(line, takeover.term - 1):
                marks[line.id] = known
        absent = self._absent_consumers(takeover)
        guesses = estimate_deliveries(queue, takeover.term, absent, held, marks)
        held.extend(guesses)
        self._nodes.pace.spend(len(guesses) // DELIVERIES_PER_STEP)
        if (cache := deduplication_of(queue)) is not None:
            # The replica still lists every message. The ready lists will lack the claimed ones.
            cache.find_messages()
        queue.begin_serving()
        entries = {} if queue.type.retains_messages else _promote(queue, takeover.term, held, marks)
        load_serving(queue, len(entries), is_planned=inheritance is not None, is_paced=True)
        led.hold_inherited_messages()
        if inheritance is not None:
            inheritance.restore_leases(entries)
        for claim in own:
            leader_changes.restore_claim(claim, entries)
        for remote in claims:
            self._apply_remote_claim(queue, remote, entries)
        # An entry is None if the message is no longer available, for example because another client
        # has claimed it.
        done = [entries.pop(each.message_key(), None) for each in settlements]
        if inheritance is not None:
            inheritance.restore_queue(entries)
            if (stream := stream_of(queue)) is not None:
                _resume_named_consumers(stream, own, claims, settlements)
        if absent:
            guessed = [entries.pop(key) for key in guesses if key in entries]
            version = takeover.version or NONE
            self._sessions.reservations.inherit(queue, absent, guessed, version)
        restore_consumer_order(queue)
        for consumer in queue.consumers.all:
            save_record(consumer)
        for entry in entries.values():
            entry.line.put_back([entry])
        for each, settled_entry in zip(settlements, done, strict=True):
            if settled_entry is not None:
                _apply_settlement(queue, settled_entry, each)
        # A policy may have changed while the consumers had no leader.
        queue.consumers.rules_changed()
        queue.wake()
        for claim in own:
            _revoke_ungranted(claim)
        if queue.auto_delete and (has_lost_consumer or was_consumed(queue)):
            queue.consumers.had_consumer = True
            self._left_queues.append(queue)

    def _absent_consumers(self, takeover: Takeover) -> list[ConsumerRecord]:
        """Return the recorded consumers of the silent nodes whose claims are missing."""
        nodes, claimed = self._nodes, self._forwarding.claimed_versions
        return [
            each
            for each in take_records(takeover.queue)
            if each.node != nodes.own_id
            and nodes.may_have_clients(each.node)
            and claimed.get(each.node, NONE).is_before(takeover.version or NONE)
        ]

    def _apply_remote_claim(
        self, queue: Queue, claim: RemoteClaim, entries: dict[tuple[int, int], QueueEntry]
    ) -> None:
        """Attach a remote client's claimed consumer and messages to its proxy."""
        proxy = self._sessions.proxy(claim.node, claim.client_id)
        channel = None if proxy is None else proxy.channels.get(claim.channel_number)
        if channel is None:
            return
        consumer: ChannelConsumer | None = None
        if claim.progress is not None and claim.consumer_tag in channel.consumers:
            # The client's node has discarded the deliveries in flight, so start again.
            replaced = channel.consumers.pop(claim.consumer_tag or "")
            queue.consumers.remove(replaced)
            unwatch_if_finished(channel, replaced)
        if claim.consumer_tag is not None and has_lost_access(channel.client, queue):
            channel.client.cancel_notifier.notify(channel, claim.consumer_tag)
        elif claim.consumer_tag is not None and claim.consumer_tag not in channel.consumers:
            consumer = ChannelConsumer(
                channel,
                queue,
                claim.consumer_tag,
                claim.no_ack,
                claim.exclusive,
                claim.priority,
                claim.prefetch,
                claim.arguments,
            )
            consumer.progress = claim.progress
            consumer.awaits_barrier = proxies.has_deferred_barrier(channel)
            channel.consumers[claim.consumer_tag] = consumer
            queue.consumers.had_consumer = True
        refused: list[tuple[int, int]] = []
        first_tag = int(channel.next_delivery_tag)
        for key in claim.message_keys:
            entry = entries.pop(key, None)
            if entry is None:
                refused.append(key)
                continue
            tag = channel.next_delivery_tag
            channel.next_delivery_tag = tag + 1
            entry.delivery_tag = tag
            entry.consumer = consumer
            channel.add_source(entry.line.queue)
            channel.unacked.add(entry)
            channel.in_cluster().claimed_tags[key] = int(tag)
            queue.add_unacked(entry)
            _assign_slot(queue, entry, claim.group_keys.get(key))
            restore_eta(entry, claim.etas_ms.get(key, NO_TIME))
            if consumer is not None:
                consumer.unacked += 1
        if consumer is not None:
            self._sessions.reservations.restore_consumer(
                claim.node, claim.client_id, claim.channel_number, consumer
            )
        else:
            tags = list(range(first_tag, channel.next_delivery_tag))
            record_cancelled(channel, queue, None, tags)
        watch_restored_deliveries(channel, queue, consumer)
        if refused:
            # A claim can be repeated, so do not revoke messages that the channel already holds.
            held = {(int(entry.queue_id), int(entry.index)) for entry in channel.held_entries()}
            lost = [(0, key[0], key[1]) for key in refused if key not in held]
            self._sessions.revoke(claim.node, claim.client_id, claim.channel_number, queue, lost)


def _promote(
    queue: Queue, term: i64, held: list[tuple[int, int]], marks: dict[int, Marks]
) -> dict[tuple[int, int], QueueEntry]:
    """Make a queue's messages ready, and return the entries for the (line id, index) in `held`."""
    indexes: dict[int, list[int]] = {}
    for line_id, index in held:
        indexes.setdefault(line_id, []).append(index)
    entries: dict[tuple[int, int], QueueEntry] = {}
    for line in queue.lines():
        known = marks.get(line.id)
        found = attach(line, queue.replicator).promote(term, indexes.get(int(line.id), []), known)
        for index, entry in found.items():
            entries[(int(line.id), index)] = entry
    forget_horizons(queue)
    return entries


def _resume_named_consumers(
    stream: Stream, own: list[Claim], claims: list[RemoteClaim], settlements: list[Settlement]
) -> None:
    """Let named consumers keep their deliveries, because the leader has changed as planned."""
    held: dict[Progress, list[int]] = {}
    for claim in own:
        if claim.consumer is not None and claim.consumer.progress is not None:
            held[claim.consumer.progress] = claim.held_offsets
    for remote in claims:
        if remote.progress is not None and remote.held_offsets is not None:
            held[remote.progress] = remote.held_offsets
    stream.cursors.resume(held)
    for settlement in settlements:
        _settle_offset(stream, settlement)


def _settle_offset(stream: Stream, settlement: Settlement) -> None:
    name = settlement.consumer_name
    stream.settle_inherited(name, settlement.index, is_requeue=settlement.is_requeue())


def _revoke_ungranted(claim: Claim) -> None:
    """Revoke the deliveries that a local client tried to reclaim after a failover but did not get
    back.
    """
    tags = {int(entry.delivery_tag) for entry in claim.deliveries}
    remote = [entry for entry in claim.channel.held_entries() if entry.file == ON_REMOTE_NODE]
    revoked.drop_deliveries(
        claim.channel, [entry for entry in remote if entry.delivery_tag in tags]
    )


def _remove_settled(
    own: list[Claim], claims: list[RemoteClaim], settlements: list[Settlement]
) -> None:
    """Remove from each claim the messages that the claiming client has since settled."""
    done = {(each.client_id, each.channel_number, each.message_key()) for each in settlements}
    for claim in own:
        client_id, number = int(claim.channel.client.id), int(claim.channel.number)
        claim.deliveries = [
            entry
            for entry in claim.deliveries
            if (client_id, number, (int(entry.queue_id), int(entry.index))) not in done
        ]
    for remote in claims:
        remote.message_keys = [
            key
            for key in remote.message_keys
            if (remote.client_id, remote.channel_number, key) not in done
        ]


def _without_guarded(queue: Queue, settlements: list[Settlement]) -> list[Settlement]:
    """Leave out the settlements that may be older than a dropped duplicate
    (queues/deduplication/late_acks.py).
    """
    unfinished = None if (cache := deduplication_of(queue)) is None else cache.unfinished
    if unfinished is None:
        return settlements
    guards = unfinished.guards
    return [each for each in settlements if not guards.is_replicated(each.line_id, each.index)]


def _take_available(
    queue: Queue, message_keys: list[tuple[int, int]]
) -> dict[tuple[int, int], QueueEntry]:
    """Remove and return the messages in `message_keys` that are ready or waiting for a retry.

    A message that stands in for a dropped duplicate stays, because it must be processed again.
    """
    found: dict[tuple[int, int], QueueEntry] = {}
    unfinished = None if (cache := deduplication_of(queue)) is None else cache.unfinished
    if unfinished is not None:
        message_keys = [k for k in message_keys if not unfinished.guards.has(k[0], k[1])]
    retries = retries_of(queue)
    if retries is not None:
        for key in message_keys:
            waiting = retries.take_by_index(key[0], key[1])
            if waiting is not None:
                found[key] = waiting
    for line in queue.lines():
        for line_id, index in message_keys:
            entry = (
                line.ready.take_by_index(index)
                if line_id == line.id and line.is_head_loaded()
                else None
            )
            if entry is not None:
                found[(line_id, index)] = entry
    return found


def _apply_settlement(queue: Queue, entry: QueueEntry, settlement: Settlement) -> None:
    """Apply a client's settlement, which a leader may have applied before."""
    outcome = settlement.outcome
    if outcome == ACK:
        entry.line.settle(entry, reasons.ACKNOWLEDGED)
    elif outcome == REJECT:
        queue.discard([entry], REJECTED)
    else:
        is_attempt = not settlement.consumer_name
        if is_attempt and entry.deliveries > settlement.deliveries:
            # This attempt has been counted already.
            entry.deliveries -= 1
        _assign_slot(queue, entry, settlement.group_key)
        restore_eta(entry, settlement.eta_ms)
        queue.requeue([entry], outcome == FAIL, is_attempt)


def _assign_slot(queue: Queue, entry: QueueEntry, group_key: bytes | None) -> None:
    """Give a client's message a slot in its group. The key is None if its node did not send it."""
    groups = queue.find(MessageGroups)
    if groups is not None and group_key is None:
        groups.mark_key_unknown(entry)
    elif groups is not None and group_key is not None:
        groups.assign_slot(entry, group_key)
