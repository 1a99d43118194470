"""Describes a match of a search: where the message is, and why it waits or who holds it."""

from amqbroker.core.broker import Broker
from amqbroker.management.actions import MESSAGE_COLUMNS, message_row
from amqbroker.management.findings.idle_consumers import (
    gate_reason,
    group_rate_reason,
    stall_reason,
)
from amqbroker.management.findings.queue_purposes import is_for_delays
from amqbroker.management.listings.connections import channel_name, describe_client
from amqbroker.management.search.collectors import Match
from amqbroker.queues.delayed_exchange.public import remaining_delay_ms
from amqbroker.queues.frameworks import ETA_HEADER
from amqbroker.queues.header_times import time_in
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, SCHEDULED, UNACKNOWLEDGED
from amqbroker.queues.states import reported_state
from amqbroker.queues.streams.public import offset_of
from amqbroker.queues.waiting.public import (
    NEVER,
    NO_KEY,
    MessageGroups,
    Schedule,
    format_key,
    key_of,
    retries_of,
)
from amqbroker.sessions.channel import Channel
from amqbroker.transfer.leases import Leases
from amqbroker.transfer.moves import Move
from amqbroker.transfer.selection import age_s, ref_of


def describe(broker: Broker, match: Match, body_bytes_max: int) -> dict[str, object]:
    """Return a match as a JSON object, which api/openapi/objects.py describes."""
    line, message, index = match.line, match.message, match.position[1]
    queue = line.queue
    row = message_row(message, match.redelivered, match.deliveries, body_bytes_max)
    wall_ms = int(broker.wall_ms())
    expires = match.expires_at_ms != 0 and not queue.is_delay_queue
    return {
        "queue": None if queue.is_delay_queue else queue.name,
        "delayed_exchange": queue.rules.dead_letter_exchange if queue.is_delay_queue else None,
        "node": broker.name,
        "ref": ref_of(line, index, message),
        "state": reported_state(queue, match.state),
        "why": _why(match),
        "offset": offset_of(message) if queue.type.has_offsets else None,
        "on_disk": match.entry is None or match.entry.message.is_evicted(),
        "age_s": round(age_s(line, index, message), 1),
        "due_in_s": _due_in_s(broker, match),
        "expires_in_s": _seconds(match.expires_at_ms - wall_ms) if expires else None,
        "holder": holder_of(broker, match),
        **dict(zip(MESSAGE_COLUMNS, row, strict=True)),
    }


def _seconds(milliseconds: float) -> float:
    return round(max(milliseconds, 0) / 1000, 1)


def _why(match: Match) -> str:
    """Return why a message is still in its queue."""
    queue = match.line.queue
    if queue.is_delay_queue:
        return "is being routed" if match.state == DEAD_LETTERING else "waits for its delay to end"
    if queue.type.has_offsets:
        return "is retained by the stream"
    if match.state == UNACKNOWLEDGED:
        return _why_held(match)
    if match.state == DELAYED:
        return "waits for a retry"
    if match.state == SCHEDULED:
        return "waits for its delivery time"
    if match.state == DEAD_LETTERING:
        return "waits until a dead-letter queue accepts it"
    if match.state == BLOCKED:
        key = key_of(match.message, queue.rules.group_header)
        if (groups := queue.find(MessageGroups)) is not None and groups.is_throttled(key):
            return f"waits in group '{format_key(key)}' because {group_rate_reason(queue)}"
        if key == NO_KEY:
            return "waits until each group has had its turn under the rate limit"
        return f"waits for an earlier message of group '{format_key(key)}'"
    if match.expires_at_ms != 0 and is_for_delays(queue):
        return "waits in a delay queue, and is routed on when it expires"
    return _why_ready(queue)


def _why_held(match: Match) -> str:
    if isinstance(match.holder, Channel):
        if _until_eta_s(match) is not None:
            return "is held by its worker until its ETA"
        return "waits for its consumer's acknowledgement"
    if isinstance(match.holder, Leases):
        return "is leased to an HTTP client"
    if isinstance(match.holder, Move):
        return "is being moved"
    return "is reserved for a consumer whose node is unreachable"


def _why_ready(queue: Queue) -> str:
    if queue.settings().is_paused:
        return "waits because the queue is paused"
    if queue.is_suspended:
        return "waits because too many retries or dead letters have suspended deliveries"
    if reason := stall_reason(queue) or gate_reason(queue):
        return f"waits because {reason}"
    if not queue.consumers.all:
        return "waits because the queue has no consumers"
    if not queue.consumers.can_any_take():
        return "waits because all consumers are busy"
    return "waits for its turn"


def _due_in_s(broker: Broker, match: Match) -> float | None:
    queue, entry = match.line.queue, match.entry
    if queue.is_delay_queue:
        return _seconds(remaining_delay_ms(match.message, broker.context))
    if match.state == SCHEDULED and (schedule := queue.find(Schedule)) is not None:
        found = schedule.find(match.line.id, match.position[1])
        if found is None or found.due_ms() == NEVER:
            return 0.0
        return _seconds(int(found.due_ms() - broker.context.system_ms()))
    retries = retries_of(queue)
    if match.state != DELAYED or retries is None or entry is None:
        return _until_eta_s(match)
    is_still_delayed = retries.entries.first_from(entry.queue_id, entry.index) is entry
    return _seconds(1000 * (retries.due_at(entry) - broker.now)) if is_still_delayed else 0.0


def _until_eta_s(match: Match) -> float | None:
    """Return the time until the `eta` of a Celery task, or None unless that is in the future."""
    due_ms = int(time_in(match.message.header, ETA_HEADER, True))
    return _seconds(due_ms - int(match.line.queue.context.system_ms())) or None


def holder_of(broker: Broker, match: Match) -> dict[str, object] | None:
    """Describe the AMQP client that holds a message, or return None if there is none."""
    channel, entry = match.holder, match.entry
    if not isinstance(channel, Channel) or entry is None:
        return None
    client, times = channel.client, channel.delivery_times
    return {
        "consumer_tag": None if entry.consumer is None else entry.consumer.tag,
        "connection": client.name,
        "channel": channel_name(channel),
        "host": client.host,
        "user": client.user.name,
        "client": describe_client(client),
        "held_s": round(times.age(broker.now, entry.delivery_tag), 1) if times else 0.0,
    }
