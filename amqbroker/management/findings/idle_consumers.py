"""Explain why a consumer receives nothing although its queue has ready messages."""

from typing import Final

from amqbroker.management.findings.kinds import PAUSED
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.queue import Queue
from amqbroker.queues.waiting.public import MessageGroups, retries_of
from amqbroker.sessions.consume.consumer import ChannelConsumer

NAME_IN_USE: Final = "another consumer with the same name is active"


def idle_reason(consumer: Consumer) -> str:
    """Return why the consumer gets no deliveries, or "" if nothing prevents the next delivery."""
    queue = consumer.queue
    if queue.ready_count() == 0:
        return ""
    consumers = queue.consumers
    if consumers.is_paused:
        return PAUSED
    if queue.type.has_independent_consumers:
        return _flow_control_reason(consumer) if queue.type.is_active(consumer) else NAME_IN_USE
    line = queue.first_line()
    if line.backlog is not None and line.backlog.is_tampered() and not line.is_head_loaded():
        return "a segment file fails authentication: see the log"
    if consumers.is_single_active and consumers.active_consumer is not consumer:
        return "another consumer is the single active consumer"
    if (retries := retries_of(queue)) is not None and retries.is_full:
        return "too many messages are waiting for a retry"
    if queue.is_suspended:
        return "the dead-letter queue is full"
    if reason := _flow_control_reason(consumer):
        return reason
    groups = queue.find(MessageGroups)
    if groups is not None and groups.blocked_count == queue.ready_count():
        return rate_limit_reason(queue) or "all ready messages are blocked by their groups"
    if reason := stall_reason(queue) or gate_reason(queue):
        return reason
    if any(other.priority > consumer.priority and not other.blocked for other in consumers.all):
        return "consumers with a higher priority are served first"
    return ""


def stall_reason(queue: Queue) -> str:
    """Return that a limit on blocked messages holds up all groups, or "" if it does not."""
    groups = queue.find(MessageGroups)
    if groups is None or not groups.is_stalled:
        return ""
    reason = "too many messages are blocked, which stalls all groups"
    return f"{group_rate_reason(queue)} and {reason}" if groups.is_oldest_throttled() else reason


def rate_limit_reason(queue: Queue) -> str:
    """Return which rate limit holds back the queue's oldest message, or "" if none does."""
    if (groups := queue.find(MessageGroups)) is not None and groups.is_oldest_throttled():
        return group_rate_reason(queue)
    return gate_reason(queue)


def gate_reason(queue: Queue) -> str:
    """Return why a gate, such as the queue's rate limit, holds messages back, or ""."""
    for gate in [] if queue.serving is None else queue.serving.gates:
        if reason := gate.reason():
            return reason
    return ""


def group_rate_reason(queue: Queue) -> str:
    """Return the reason for which the messages of a throttled group wait."""
    rate = queue.rules.group_rate
    assert rate is not None, queue.name
    return f"the rate limit of {rate.text} per group is reached"


def _flow_control_reason(consumer: Consumer) -> str:
    """Return why the consumer cannot accept a delivery, or "" if it can."""
    if not isinstance(consumer, ChannelConsumer):
        return ""
    channel = consumer.channel
    if not channel.client.has_buffer_space():
        return "the client is not reading from its socket"
    if channel.client.output_share.is_waiting():
        return "slow readers have used up the node's memory for outgoing messages"
    if consumer.prefetch != 0 and consumer.unacked >= consumer.prefetch:
        return f"the prefetch limit of {consumer.prefetch} is reached"
    if channel.prefetch_room() <= 0:
        return f"the channel prefetch limit of {channel.prefetch_global} is reached"
    return ""
