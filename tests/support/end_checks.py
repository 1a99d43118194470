"""Checks that run after each in-memory broker test.

They disconnect all clients, restart the broker, and verify that exactly the durable state survives.
"""

from amqbroker.core.broker import Broker
from amqbroker.message import ENTRY_OVERHEAD_BYTES, IN_STREAM, ON_REMOTE_NODE, VOLATILE
from amqbroker.queues.dead_letters.loader import any_paged_out
from amqbroker.queues.deduplication.cache import deduplication_of
from amqbroker.queues.replication.replica import sole_owner
from amqbroker.queues.waiting_messages import WaitingMessages
from amqbroker.sessions.registry import registry_of
from tests.support.balance import check_balance
from tests.support.transports import NodeBroker


def check_accounts(broker: Broker) -> None:
    """Assert that the broker's memory accounting matches the messages in memory."""
    assert broker.journal.replacing_depth == 0
    check_balance(broker)
    if not any(isinstance(holder, WaitingMessages) for holder in broker.holders()):
        assert broker.memory.saved_by_packing == broker.memory.group_cache_bytes == 0
        assert broker.context.blocked_quota.count == 0
        assert broker.context.due_task_quota.count == 0
    held = [entry for holder in broker.holders() for entry in holder.held_entries()]
    entries = [entry for entry in held if entry.file not in (ON_REMOTE_NODE, IN_STREAM)]
    assert all(entry.outstanding for entry in held), "a message is held, and not marked"
    for line in broker.all_lines():
        copy = None if line.log is None else line.log.observer
        is_copy = sole_owner(line) is not None
        ready = line.ready.entries()
        entries += copy.entries.values() if is_copy else ready
        assert line.ready.count == len(ready) + line.ready.on_disk_count, line.queue.name
        assert not any(entry.outstanding for entry in ready), line.queue.name
        if line.ready.on_disk_count == 0:
            assert line.ready.body_bytes == sum(len(entry.message.body) for entry in ready)
    for queue in broker.all_queues():
        entries += [] if deduplication_of(queue) is None else deduplication_of(queue).entries()
    loaded = [entry.message for entry in entries if not entry.message.is_evicted()]
    cost = sum({id(message): message.cost for message in loaded}.values())
    cost += sum(
        int(each.stream.storage.recent.bytes) for each in broker.all_queues() if each.stream
    )
    expected = (cost + len(loaded) * ENTRY_OVERHEAD_BYTES, len(entries) - len(loaded))
    assert (broker.memory.bytes, broker.memory.evicted_unacked_count) == expected


def check_end(node: NodeBroker) -> None:
    """Check the broker's invariants at the end of a test, before and after a crash."""
    broker = node.node._broker
    if broker.journal.broken:
        return
    node.disk_is_slow = node.sockets_are_full = False
    for connection_id in list(node._connections):
        node.lose(connection_id)
    node.advance(0.1)
    _check_clients(broker)
    assert node.node.large_bodies.received_bytes == 0
    check_accounts(broker)
    messages, durable = _messages(broker), _durable_definitions(broker)
    node.restart(clean=False)
    broker = node.node._broker
    assert _durable_definitions(broker) == durable
    after = _messages(broker)
    for name in messages.keys() & after.keys():
        assert after[name] == messages[name], name
    check_accounts(broker)


def _check_clients(broker: Broker) -> None:
    """Assert that no client state remains."""
    assert not registry_of(broker).clients
    assert not broker.cleanup.progressed.waiters
    assert broker.memory.stream_buffers.bytes == 0
    for user in broker.users.users.values():
        assert (user.connections, user.channels) == (0, 0), user.name
    for vhost in broker.vhosts.values():
        assert vhost.connections == 0, vhost.name
    lenders = [*registry_of(broker).internal_channels, *broker.context.holders.external]
    lent = [entry for lender in lenders for entry in lender.held_entries()]
    for queue in broker.all_queues():
        assert not queue.consumers.all, queue.name
        assert queue.unacked_count == sum(each.line.queue is queue for each in lent), queue.name


def _durable_definitions(broker: Broker) -> dict[bytes, bytes]:
    """Return the durable definitions, except those that the configuration recreates and the
    checkpoints of dead letters and state records, which a restart prunes.
    """
    return {
        key: value
        for key, value in broker.journal.definitions.items()
        if key[:1] not in (b"v", b"u") and not key.startswith((b"dead-letters.", b"state"), 2)
    }


def _messages(broker: Broker) -> dict[int, list[tuple[int, bytes, bytes, int, int]]]:
    """Return the persistent messages by line, for lines that are entirely in memory."""
    held = [entry for holder in broker.holders() for entry in holder.held_entries()]
    found: dict[int, list[tuple[int, bytes, bytes, int, int]]] = {}
    for line in broker.all_lines():
        entries = [*line.ready.entries(), *[entry for entry in held if entry.line is line]]
        if line.log is None or line.ready.on_disk_count > 0 or any_paged_out(entries):
            continue
        has_counts = line.queue.rules.counts_deliveries
        found[int(line.id)] = sorted(
            (
                int(each.index),
                each.message.header,
                each.message.body,
                int(each.expires_at),
                int(each.deliveries) if has_counts else 0,
            )
            for each in entries
            if each.state != VOLATILE
        )
    return found
