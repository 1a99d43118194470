"""Recounts a node's bookkeeping. These rules hold after every turn, not only at rest."""

from collections import Counter

from amqbroker.message import IN_STREAM, ON_REMOTE_NODE
from amqbroker.queues.limits.length_limits import limited_count
from amqbroker.queues.state_names import STATES
from amqbroker.queues.states import count_in, held_count
from amqbroker.queues.waiting.schedule import Schedule
from amqbroker.queues.waiting_messages import WaitingMessages
from amqbroker.sessions.registry import registry_of

READY_OWNERS = ("the ready list", "DueTasks", "SkippedMessages", "MessageGroups")


def audit_after_turn(broker):
    """Audit a node, unless it is so large that this would make a test quadratic."""
    memory = broker.memory
    is_small = (
        len(broker.queues_by_id) <= 50
        and len(registry_of(broker).clients) <= 50
        # `queues_by_id` is empty outside a cluster.
        and sum(len(vhost.queues) for vhost in broker.vhosts.values()) <= 200
    )
    if is_small and memory.bytes < 300_000 and memory.evicted_unacked_count < 500:
        audit(broker)


def audit(broker):
    """Assert that each message has one owner, and that the counters agree with the owners."""
    queues = [q for q in broker.all_queues() if q.is_served() and q.stream is None]
    owners, unacked = {}, Counter()
    for queue in queues:
        for line in queue.lines():
            ready = line.ready.entries()
            assert line.ready.count == len(ready) + line.ready.on_disk_count, "ready count"
            unread = line.backlog.unread if line.backlog else 0
            assert line.ready.on_disk_count == unread, "count on disk"
            for entry in ready:
                assert not entry.outstanding, "a ready message is marked as held"
                _claim(owners, entry, "the ready list")
    for holder in broker.holders():
        for entry in holder.held_entries():
            if entry.file in (ON_REMOTE_NODE, IN_STREAM) or entry.is_refused():
                continue
            if entry.line.queue in queues:
                _claim(owners, entry, type(holder).__name__)
                unacked[entry.line.queue] += not isinstance(holder, WaitingMessages)
    for queue in queues:
        assert queue.unacked_count == unacked[queue], "unacknowledged count"
        assert min(queue.ready_count(), limited_count(queue)) >= 0, "negative length"
        by_state = sum(count_in(queue, state) for state in STATES)
        assert held_count(queue) == by_state, "the features report other messages than the states"
        if (schedule := queue.find(Schedule)) is not None:
            _check_stubs(schedule.stubs, owners, "a stub")
            _check_stubs(schedule.exemptions, owners, "an exemption")
    _check_unserved(broker)
    assert min(broker.memory.bytes, broker.memory.evicted_unacked_count) >= 0, "negative memory"


def _check_unserved(broker):
    """Assert that no queue is half served, and that the shared empty consumers are unused."""
    for queue in broker.all_queues():
        assert queue.is_served() == (queue.serving is not None), "a queue has only resigned"
    none = broker.context.no_consumers
    flags = none.had_consumer, none.is_paused, none.shares_prefetch, none.awaited_requeues
    assert not any([none.all, none.waiting_gets, none.undecided, *flags]), "unserved consumers"


def _check_stubs(stubs, owners, kind):
    for stub in stubs.entries():
        default = "the ready list" if stub.line.ready.on_disk_count else "nowhere"
        owner = owners.get((stub.line.id, stub.index), default)
        assert owner in READY_OWNERS, f"{kind} names a message that is in {owner}"


def _claim(owners, entry, owner):
    key = entry.line.id, entry.index
    assert key not in owners, f"a message is in {owners[key]} and in {owner}"
    owners[key] = owner


def hold(ch, node, entry):
    """Make an entry that a test has taken an unacknowledged delivery of a channel."""
    channel = node.core_channel(ch)
    entry.delivery_tag = channel.next_delivery_tag
    channel.next_delivery_tag += 1
    entry.line.queue.add_unacked(entry)
    channel.unacked.add(entry)
