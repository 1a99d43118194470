"""Invariants of an idle cluster, in which all nodes are healthy and all operations have finished.

All replicas of a queue must then be identical, and no node may retain state from finished
operations.
"""

import gc
from types import BuiltinFunctionType, FunctionType, ModuleType

from amqbroker.cluster.clients.outgoing import PendingPublish, PublishBuffer
from amqbroker.cluster.clients.spill import SpilledPublish
from amqbroker.cluster.leadership.claims import RECENT_ACK_AGE_MAX_S
from amqbroker.cluster.leadership.handover import Handover, Resignation
from amqbroker.cluster.leadership.new_leader import Takeover
from amqbroker.cluster.leadership.rebalance import Move
from amqbroker.cluster.replication.catch_up import CatchUp
from amqbroker.cluster.replication.policies import ReplicaSpec, configured_replicas
from amqbroker.cluster.transport.messages.claim import RemoteClaim
from amqbroker.cluster.transport.messages.settle import Settlement
from amqbroker.core.cluster_api import Spoolable
from amqbroker.message import ENTRY_OVERHEAD_BYTES, ON_REMOTE_NODE
from amqbroker.queues.deduplication.cache import deduplication_of
from amqbroker.queues.discard import DiscardBatch
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.waiting.schedule import Schedule
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.leader_changes import Claim
from amqbroker.sessions.remote.remote_sessions import RemoteCommand
from amqbroker.store.ranges import merged
from amqbroker.wire.properties import IS_PERSISTENT, check_properties
from tests.support.signals import check_nothing_waits

OPAQUE = (type, ModuleType, FunctionType, BuiltinFunctionType, str, bytes, int, float)
# Each of these types represents an operation in progress.
UNDER_WAY = (
    PendingPublish,
    SpilledPublish,
    Spoolable,
    Settlement,
    RemoteClaim,
    Claim,
    Takeover,
    Handover,
    Move,
    Resignation,
    CatchUp,
    DiscardBatch,
    RemoteCommand,
)


def reachable(node):
    """Yield every object reachable from a node, with the path that leads to it."""
    seen = {id(node)}
    wave = [(node, "node")]
    while wave:
        yield from wave
        following = []
        for thing, path in wave:
            for each in gc.get_referents(thing):
                if id(each) not in seen and not isinstance(each, OPAQUE):
                    seen.add(id(each))
                    following.append((each, f"{path} {type(each).__name__}"))
        wave = following


def messages_of(broker, queue_id, has_counts=False):
    """Return a node's index ranges and in-memory messages for a replicated queue.

    Delivery counts are included only with `has_counts`. The ranges of a priority level are None if
    one of its segments has gaps that are recorded only in the segment's file.
    """
    queue = broker.queues_by_id[queue_id]
    indexes, messages = {}, {}
    has_counts = has_counts and queue.rules.counts_deliveries
    for line in queue.lines():
        copy = line.log.observer
        if found := copy.indexes():
            segments = line.log.backlog.segments
            is_exact = all(each.last - each.first + 1 == each.count for each in segments)
            indexes[line.id - queue_id] = merged(found) if is_exact else None
        for index, entry in copy.entries.items():
            deliveries = entry.deliveries if has_counts else 0
            message = entry.message
            # A transient message that was read from disk is flagged as persistent.
            lasts = message.persistent or not check_properties(message.header) & IS_PERSISTENT
            content = (message.address, message.header, message.body, lasts)
            known = (content, entry.expires_at, deliveries)
            messages[line.id - queue_id, index] = known
    return indexes, messages


def _as_scheduled(queue, place, content, expires_at, deliveries):
    """Apply a leader's schedule to a mirror's deadline. Only the stored deadline is replicated."""
    priority, index = place
    (line,) = [each for each in queue.lines() if each.id == queue.id + priority]
    entry = QueueEntry(line.log.observer.entries[index].message, line, index)
    entry.expires_at = expires_at
    if queue.find(Schedule) is not None:
        queue.find(Schedule).correct_deadline(entry)
    return content, entry.expires_at, deliveries


def check_copies(cluster, *, has_counts=False):
    """Check that all in-sync replicas have the same messages and publish numbers.

    Delivery counts are compared only with `has_counts`, because they can differ after a node
    failure.
    """
    brokers = {node.node.cluster.own_id: node.node.broker for node in cluster.up()}
    for queue_id, queue in next(iter(brokers.values())).queues_by_id.items():
        if queue.placement is None:
            continue
        leader = brokers[queue.leader]
        indexes, messages = messages_of(leader, queue_id, has_counts)
        numbers = leader.cluster.publish_numbers.last_numbers_of(queue_id)
        for node in queue.placement.in_sync:
            name = f"{queue.name} on {node}, led by {queue.leader}"
            copied, found = messages_of(brokers[node], queue_id, has_counts)
            for priority in copied.keys() | indexes.keys():
                here, there = copied.get(priority, []), indexes.get(priority, [])
                assert here == there or None in (here, there), f"{name}: {here}, not {there}"
            for place in found.keys() & messages.keys():
                here, there = found[place], messages[place]
                if here != there:
                    here = _as_scheduled(leader.queues_by_id[queue_id], place, *here)
                assert here == there, f"{name}, {place}: {here}, not {there}"
            assert brokers[node].cluster.publish_numbers.last_numbers_of(queue_id) == numbers, name
            if queue.stream is not None:
                here, there = (
                    each.queues_by_id[queue_id].stream for each in (brokers[node], leader)
                )
                assert here.checkpoint.encode() == there.checkpoint.encode(), f"{name}: checkpoint"


def check_placements(cluster, gone=frozenset()):
    """Check that each replicated queue has its configured number of replicas, all in sync.

    Replicas on the nodes in `gone`, which have left but are not forgotten, count only where there
    are too few members.
    """
    broker = cluster.up()[0].node.broker
    members = cluster.register.members.keys()
    absent = cluster.register.absent_members.keys() & gone
    for queue in broker.queues_by_id.values():
        if queue.placement is not None:
            wanted = configured_replicas(broker, queue) or ReplicaSpec(1)
            placed = set(queue.placement.replicas)
            copies, in_sync = placed - absent, set(queue.placement.in_sync)
            assert copies == in_sync, f"{queue.name}: {in_sync} in sync of {copies}"
            assert copies <= members, f"{queue.name} on {copies}, with nodes {set(members)}"
            if not wanted.names:
                count = min(wanted.count or len(members), len(members))
                assert len(copies) == count, f"{queue.name} on {copies}, with nodes {set(members)}"
                known = members | absent
                count = min(wanted.count or len(known), len(known))
                assert len(placed) == count, f"{queue.name} on {placed}, with nodes {known}"


def check_nothing_is_under_way(cluster):
    """Check that no node has an operation in progress."""
    for node in cluster.up():
        # Finished acks are kept for a while, and must be gone after that.
        claims, now = node.node.broker.cluster.claims, node.node.broker.now
        assert all(now - at <= RECENT_ACK_AGE_MAX_S + 1 for at, _ in claims._recent_acks)
        claims.tick(now + RECENT_ACK_AGE_MAX_S + 1)
        for thing, path in reachable(node.node):
            assert not isinstance(thing, UNDER_WAY), f"{node.name}: {path}"
            if isinstance(thing, PublishBuffer):
                assert (thing.bytes, thing._detached_count) == (0, 0), f"{node.name}: {path}"
        broker = node.node.broker
        check_nothing_waits(broker)
        channels = [
            *registry_of(broker).channels_awaiting_journal,
            *registry_of(broker).channels_awaiting_remote,
            *registry_of(broker).channels_awaiting_retry,
        ]
        assert not channels, f"{node.name}: {channels}"
        assert not broker.journal.definitions_to_replicate, f"{node.name} has changes for nobody"
        others = broker.cluster
        tables = {
            "queues that lack messages on a mirror": others.queue_leaders.incomplete_queues,
            "queues that have more to settle": others.queue_leaders.queues_with_settlements,
            "leaders that are to come": others.mirrored_queues._pending_terms,
            "damaged replicas": others._broker.context.damage.damaged_replicas,
            "copies that are read": others.mirrored_queues._readers,
            "proxies of lost connections": others.sessions.lost_proxies,
            "handshakes with early claims": others.failover._early_claims,
            "queues that take publishes later": others.forwarding._deferred_queues,
        }
        for what, table in tables.items():
            assert not table, f"{node.name} has {what}: {table}"


def check_accounts(cluster):
    """Check each node's accounting of messages in memory and in journal files."""
    for node in cluster.up():
        broker = node.node.broker
        held = [entry for holder in broker.holders() for entry in holder.held_entries()]
        entries = [entry for entry in held if entry.file != ON_REMOTE_NODE]
        for line in broker.all_lines():
            copy = None if line.log is None else line.log.observer
            if copy is not None:
                written = len(copy.entries)
                assert sum(line.log.live.values()) == written, f"{node.name}: {line.queue.name}"
            is_stream = line.queue.stream is not None
            is_copy = copy is not None and (is_stream or not line.queue.is_served())
            entries += copy.entries.values() if is_copy else line.ready.entries()
        for queue in broker.all_queues():
            entries += [] if deduplication_of(queue) is None else deduplication_of(queue).entries()
        loaded = [entry.message for entry in entries if not entry.message.is_evicted()]
        cost = sum({id(message): message.cost for message in loaded}.values())
        streams = [queue.stream for queue in broker.all_queues() if queue.stream is not None]
        cost += sum(int(stream.storage.recent.bytes) for stream in streams)
        expected = (cost + len(loaded) * ENTRY_OVERHEAD_BYTES, len(entries) - len(loaded))
        known = (broker.memory.bytes, broker.memory.evicted_unacked_count)
        assert known == expected, f"{node.name}: {known} instead of {expected}"
