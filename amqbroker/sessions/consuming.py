"""basic.consume, cancel, get and qos.

Source: RabbitMQ's `rabbit_channel` (`basic.consume`, `basic.get`, `basic.qos`),
`rabbit_amqqueue_process`, `rabbit_limiter`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast, final

from pamqp.base import Frame

from amqbroker.core.cluster_api import must_lead
from amqbroker.core.names import REPLY_QUEUE, made_up_name, queue_resource
from amqbroker.errors import access_refused, not_allowed, not_implemented, precondition_failed
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.terms import field_type
from amqbroker.queue_options import ARGUMENTS
from amqbroker.queues.arguments import check_consumer_arguments, value_error
from amqbroker.queues.consumers import WaitingGet
from amqbroker.sessions import access, leader_changes, remote_sessions
from amqbroker.sessions.ack_timeouts import TIMEOUT_ARGUMENT, watch_consumer, watch_get
from amqbroker.sessions.channel import ON_DISK
from amqbroker.sessions.commit_wait import waits_for_commit
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.sessions.reply_to import ReplyConsumer
from amqbroker.sessions.tracing import trace_delivery
from amqbroker.wire import methods as m
from amqbroker.wire.writer import deliver_prefix, write_get_ok, write_place

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


def consume(channel: Channel, frame: Frame) -> None:
    """basic.consume."""
    method = cast("m.BasicConsume", frame)
    if method.queue == REPLY_QUEUE:
        _consume_replies(channel, method)
        return
    if (
        method.consumer_tag in channel.consumers
        or _is_reply_tag(channel, method.consumer_tag)
        or remote_sessions.knows(channel, method.consumer_tag)
    ):
        raise not_allowed(f"attempt to reuse consumer tag '{method.consumer_tag}'")
    name = channel.queue_name(method.queue)
    vhost = channel.vhost
    access.check(channel.client, access.READ, access.QUEUE, name)
    queue = channel.find_queue(name)
    access.check_owner(channel.client, queue, vhost.name)
    must_lead(queue)
    if waits_for_commit(channel, queue, frame):
        return
    arguments: Table = dict(method.arguments or {})
    resource = queue_resource(name, vhost.name)
    # In RabbitMQ's order: the values that the queue's type knows, then what it does not know.
    priority = _priority(resource, arguments)
    if "x-cancel-on-ha-failover" in queue.type.consumer_arguments:
        _check_failover(resource, arguments)
    check_consumer_arguments(resource, queue.type, arguments)
    _check_timeout(resource, arguments)
    consumers = queue.consumers
    if consumers.has_exclusive() or (
        method.exclusive and (consumers.all or consumers.single_active)
    ):
        raise access_refused(f"{resource} in exclusive use")
    tag = method.consumer_tag or made_up_name("amq.ctag", channel.client.broker.random)
    consumer = ChannelConsumer(
        channel,
        queue,
        tag,
        method.no_ack,
        method.exclusive,
        priority,
        channel.prefetch_default,
        arguments,
    )
    # The messages that were published before are for the older consumers.
    queue.catch_up()
    channel.consumers[tag] = consumer
    queue.consumers.had_consumer = True
    if not method.nowait:
        # Before anything else: that it is there is an event, which may come back by this queue.
        channel.send(m.BasicConsumeOk(tag))
    consumer.join()
    watch_consumer(consumer)
    queue.wake()


def _priority(resource: str, arguments: Table) -> int:
    """The x-priority argument. Raises 406 unless it is an integer."""
    value = arguments.get("x-priority", 0)
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    raise precondition_failed(
        f"invalid arg 'x-priority' for {resource}: \"expected integer, got {field_type(value)}\""
    )


def _check_failover(resource: str, arguments: Table) -> None:
    """x-cancel-on-ha-failover must be a bool, also without a cluster. Raises 406 otherwise."""
    value = arguments.get("x-cancel-on-ha-failover", False)
    if not isinstance(value, bool):
        raise precondition_failed(
            f"invalid arg 'x-cancel-on-ha-failover' for {resource}: "
            f"{{unacceptable_type,{field_type(value)}}}"
        )


def _check_timeout(resource: str, arguments: Table) -> None:
    """The x-consumer-timeout argument. Raises 406 unless it is a time."""
    if TIMEOUT_ARGUMENT not in arguments:
        return
    reason = value_error(ARGUMENTS[TIMEOUT_ARGUMENT].values, arguments[TIMEOUT_ARGUMENT])
    if reason:
        raise precondition_failed(f"invalid arg '{TIMEOUT_ARGUMENT}' for {resource}: {reason}")


def _is_reply_tag(channel: Channel, tag: str) -> bool:
    return channel.reply_consumer is not None and channel.reply_consumer.tag == tag


def _consume_replies(channel: Channel, method: m.BasicConsume) -> None:
    """A consumer of amq.rabbitmq.reply-to."""
    if channel.reply_consumer is not None:
        raise precondition_failed("reply consumer already set")
    if not method.no_ack:
        raise precondition_failed("reply consumer cannot acknowledge")
    if method.consumer_tag in channel.consumers:
        raise not_allowed(f"attempt to reuse consumer tag '{method.consumer_tag}'")
    broker = channel.client.broker
    tag = method.consumer_tag or made_up_name("amq.ctag", broker.random)
    key = made_up_name("g", broker.random)
    if broker.others is not None:
        # Whoever replies knows by it which node has the requester.
        key = f"{broker.others.home}.{key}"
    channel.reply_consumer = ReplyConsumer(channel, tag, key, deliver_prefix(tag))
    broker.reply_consumers[key] = channel.reply_consumer
    if not method.nowait:
        channel.send(m.BasicConsumeOk(tag))


def cancel(channel: Channel, frame: Frame) -> None:
    """basic.cancel: an unknown tag is fine."""
    method = cast("m.BasicCancel", frame)
    tag = method.consumer_tag or ""
    remote_sessions.must_have(channel, tag)
    consumer = channel.consumers.get(tag)
    if consumer is not None and waits_for_commit(channel, consumer.queue, frame):
        return
    channel.detached.pop(tag, None)
    if consumer is not None:
        del channel.consumers[tag]
        queue = consumer.queue
        # It still gets the messages that were published before.
        queue.catch_up()
        consumer.leave()
        queue.wake()
        if all(other.queue is not queue for other in channel.consumers.values()):
            channel.stopped.pop(queue.id, None)
        channel.client.broker.consumer_left(channel.vhost, queue)
    elif _is_reply_tag(channel, tag):
        assert channel.reply_consumer is not None
        del channel.client.broker.reply_consumers[channel.reply_consumer.key]
        channel.reply_consumer = None
    if not method.nowait:
        channel.send(m.BasicCancelOk(tag))


def get(channel: Channel, frame: Frame) -> None:
    """basic.get."""
    method = cast("m.BasicGet", frame)
    name = channel.queue_name(method.queue)
    vhost = channel.vhost
    client = channel.client
    access.check(client, access.READ, access.QUEUE, name)
    queue = channel.find_queue(name)
    access.check_owner(client, queue, vhost.name)
    must_lead(queue)
    if not queue.has_committed_head() and waits_for_commit(channel, queue, frame):
        return
    client.broker.queue_used(vhost, queue)
    # Administrators have no connection.
    if not queue.is_head_known(client.id == 0):
        held = HeldGet(channel, queue, method.no_ack)
        channel.waiting_get = held
        channel.waiting_position = ON_DISK
        queue.consumers.waiting_gets.append(held)
        queue.wake()
        return
    _answer_get(channel, queue, method.no_ack)


@final
class HeldGet(WaitingGet):
    """A basic.get that waits for the disk; so does its channel."""

    def __init__(self, channel: Channel, queue: Queue, no_ack: bool) -> None:
        self.channel = channel
        self.queue = queue
        self.no_ack = no_ack

    def is_wanted(self) -> bool:
        """Whether the channel is still there."""
        return self.channel.waiting_get is self

    def takes_all(self) -> bool:
        """Whether an administrator asked."""
        return self.channel.client.id == 0

    def answer(self) -> None:
        """Answer with get-ok or get-empty, and let the channel go on."""
        channel = self.channel
        channel.waiting_get = None
        channel.waiting_position = 0
        _answer_get(channel, self.queue, self.no_ack)
        channel.client.run(channel.take_deferred())

    def give_up(self) -> None:
        """Ask the node that leads the queue now."""
        self.channel.waiting_get = None
        self.channel.waiting_position = 0
        leader_changes.ask_again(self.channel, self.queue, self.no_ack)


def _answer_get(channel: Channel, queue: Queue, no_ack: bool) -> None:
    client = channel.client
    # Only administrators have no connection, and take messages of a paused queue.
    is_administrator = client.id == 0
    is_stopped = queue.consumers.is_paused and not is_administrator
    entry = None if is_stopped else queue.take(is_administrator)
    if entry is None:
        channel.traffic.got_nothing += 1
        queue.traffic.got_nothing += 1
        channel.send(m.BasicGetEmpty())
        return
    entry.line.is_taken(entry)
    count_get(channel, queue, no_ack, entry.redelivered)
    original = entry.message
    message = original
    if queue.edits:
        message = entry.message_to_send()
    tag = channel.next_delivery_tag
    channel.next_delivery_tag = tag + 1
    if client.proxy_for and not no_ack:
        write_place(client.output, channel.number, entry.queue_id, entry.index)
    write_get_ok(
        client.output,
        channel.number,
        tag,
        entry.redelivered,
        message,
        queue.ready_count(),
        client.payload_size_max,
    )
    client.mark_output()
    if no_ack:
        entry.line.settle(entry)
    else:
        entry.delivery_tag = tag
        entry.consumer = None
        queue.hand_out(entry)
        channel.unacked.add(entry)
        watch_get(channel, queue)
    if channel.vhost.traced:
        # Last, as the copy's queue may deliver by that, on this channel too.
        trace_delivery(channel, queue.name, original, entry.redelivered)


def count_get(channel: Channel, queue: Queue, no_ack: bool, redelivered: bool) -> None:
    """Count a message that basic.get took."""
    for traffic in (channel.traffic, queue.traffic):
        if no_ack:
            traffic.got_no_ack += 1
        else:
            traffic.got += 1
        if redelivered:
            traffic.redelivered += 1


def qos(channel: Channel, frame: Frame) -> None:
    """basic.qos: the default of later consumers, or with global a limit on the whole channel.

    The former lifts the latter, as in RabbitMQ's `rabbit_channel`: for both, it comes first.
    """
    method = cast("m.BasicQos", frame)
    if method.prefetch_size:
        raise not_implemented(f"prefetch_size!=0 ({method.prefetch_size})")
    if method.global_:
        _limit_channel(channel, method.prefetch_count)
    else:
        channel.prefetch_default = method.prefetch_count
        if channel.prefetch_global != 0:
            _limit_channel(channel, 0)
    remote_sessions.limit(channel, method)
    channel.send(m.BasicQosOk())


def _limit_channel(channel: Channel, limit: int) -> None:
    """Set the channel's limit, or lift it with 0. Where there was none, what is outstanding now
    counts too: basic.get, and what a transaction has settled but not committed."""
    was_full = channel.is_full()
    if limit == 0 or channel.prefetch_global == 0:
        entries = channel.held()
        for entry in entries:
            entry.limited = limit != 0
        channel.unacked_global = len(entries) if limit != 0 else 0
    channel.prefetch_global = limit
    if was_full and not channel.is_full():
        channel.has_room_again()
