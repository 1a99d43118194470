"""Client steps. Each chooses its parameters at random, and does nothing if it has nothing to act
on."""

from dataclasses import replace
from datetime import UTC, datetime
from functools import partial, wraps
from math import ceil

from pamqp import frame
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Confirm, Connection, Tx
from pamqp.commands import Queue as QueueMethod
from pamqp.header import ContentHeader

from amqbroker.runtime.scheduler import SHARE_COUNT
from tests.model import rules
from tests.model.channel import ACK, FAILED, REJECT, RETURNED, Consumer, Transaction
from tests.model.queue import (
    DEAD_LETTERING,
    DELAYED,
    SCHEDULED,
    UNACKNOWLEDGED,
    WAITING,
    Content,
    Queue,
)
from tests.model.rules import UNLIMITED
from tests.model.view import Shown
from tests.support.messages import Message, show
from tests.support.transports import WALL_AT_ZERO

CONNECTIONS_MAX = CHANNELS_MAX = 3
GROUPS = ["ann", "ann", "ann", "bob", "bob", 7, None, ""]
IDS = ["a", "b", "c", 7, "7", None, None, ""]
# Link ids for messages from a shovel or federation: a flag byte and 16 bytes.
LINK_IDS = [None, *(b"\x01" + letter * 16 for letter in (b"a", b"b", b"c", b"d"))]
STRICT_PRIORITIES = (None, 0, 3, 4, 5, 31, 200)
# pamqp encodes 7 in one byte. This placeholder takes eight, and is overwritten with 7.
WIDE_SEVEN = 0x0102030405060708


def _channel_and_queue(run):
    """Return a channel, and a queue that it may use or None."""
    channel = run.pick(run.model.channels) or run.open_channel()
    return channel, run.pick(usable_queues(run, channel))


def usable_queues(run, channel):
    queues = [q for q in run.model.queues.values() if q.owner in (None, channel.connection)]
    return sorted(queues, key=lambda each: rules.QUEUES.index(each.name))


# Connections and channels.


def open_channel(run):
    """Open a channel, possibly on a new connection."""
    connection = run.pick(run.peers)
    if connection is None or (run.chance(0.5) and len(run.peers) < CONNECTIONS_MAX):
        run.open_channel()
    elif sum(each.connection == connection for each in run.model.channels) < CHANNELS_MAX:
        run.open_channel(connection)


def _sometimes_paced(step):
    """Run about half of the steps with minimal budgets.

    A turn then requeues one message, and a get blocks one message at a time.
    """

    @wraps(step)
    def paced(run):
        if run.numbers % 2 == 0:
            step(run)
            return
        sizes = {broker.budget: broker.budget.size for broker in run.node.brokers()}
        for budget in sizes:
            budget.size = SHARE_COUNT
        run.model.is_paced = True
        step(run)
        run.model.is_paced = False
        for budget, size in sizes.items():
            budget.size = size
            budget.renew()

    return paced


@_sometimes_paced
def close_channel(run):
    """Close a channel, or make the broker close it by acknowledging an unknown tag."""
    if channel := run.pick(run.model.channels):
        if run.chance(0.5):
            run.call(channel, Channel.Close(200, "", 0, 0), Channel.CloseOk)
        else:
            # A late ack after a timeout is not an error.
            first = channel.last_tag + 1 if "timeouts" in run.features else 1
            tag = run.pick(
                t for t in range(first, channel.last_tag + 2) if t not in channel.unacked
            )
            run.wrong_acks += 1
            run.call(channel, Basic.Ack(tag, run.chance(0.5)), Channel.Close)
            run.wires[channel].send(Channel.CloseOk())
        _closed(run, channel)


def close(run, channel):
    run.call(channel, Channel.Close(200, "", 0, 0), Channel.CloseOk)
    _closed(run, channel)


def _closed(run, channel):
    del run.wires[channel]
    run.model.close_channel(channel)
    run.follow()


@_sometimes_paced
def close_connection(run):
    """Close or drop a connection."""
    if connection := run.pick(run.peers):
        peer, is_orderly = run.peers.pop(connection), run.chance(0.5)
        run.tell(f"connection {connection} {'closes' if is_orderly else 'is lost'}")
        if is_orderly:
            peer.send(0, Connection.Close(200, "", 0, 0))
            peer.expect(Connection.CloseOk)
        else:
            peer.drop()
            channels = [each for each in run.model.channels if each.connection == connection]
            run.lost_auto_acks += sum(c.no_ack for x in channels for c in x.consumers.values())
        run.wires = {channel: wire for channel, wire in run.wires.items() if wire.peer is not peer}
        run.model.close_connection(connection)
        run.follow()


# Queues.


def declare(run, name=None):
    """Declare a new queue with random options, or redeclare one with current or past arguments."""
    channel, _ = _channel_and_queue(run)
    name = name or run.random.choice(rules.QUEUES)
    queue = known = run.model.queues.get(name)
    if not known:
        options = rules.make_valid_arguments(
            name, rules.draw_options(run.random, run.features, 0.7)
        )
        kind = "queue-type" in options or run.random.choice([*"dddddd", "transient", "auto", "own"])
        owner = channel.connection if kind == "own" else None
        queue = Queue(run.model, name, [options], kind in (True, "d"), kind == "auto", owner)
    elif queue.owner not in (None, channel.connection):
        return
    method = declaration(queue, run.random.choice(queue.history))
    ok = run.call(channel, method, QueueMethod.DeclareOk)
    assert (ok.message_count, ok.consumer_count) == (
        len(queue.having(WAITING)),
        len(queue.consumers),
    )
    if not known:
        run.model.declare(queue)
        run.wires[channel].bind(name, rules.exchange_of(name), name)
    run.follow()


def declaration(queue, options):
    return QueueMethod.Declare(
        queue=queue.name,
        durable=queue.durable,
        auto_delete=queue.auto_delete,
        exclusive=queue.owner is not None,
        arguments=rules.as_arguments(options),
    )


def purge(run):
    """Purge a queue, as a client or as an operator."""
    channel, queue = _channel_and_queue(run)
    if queue:
        if run.chance(0.5):
            method = QueueMethod.Purge(queue=queue.name)
            count = run.call(channel, method, QueueMethod.PurgeOk).message_count
        else:
            count = run.ctl("purge_queue", name=queue.name)["messages"]
        assert count == (expected := queue.purge()), f"purged {count}, not {expected}"
        run.follow()


def delete(run):
    """Delete a queue, sometimes with if-empty."""
    channel, queue = _channel_and_queue(run)
    if not queue:
        return
    expected = len(queue.having(WAITING, DELAYED, SCHEDULED))
    method = QueueMethod.Delete(queue=queue.name, if_empty=run.chance(0.3))
    own = [delivery.message for delivery in channel.held()]
    held_by_others = [each for each in queue.having(UNACKNOWLEDGED) if each not in own]
    waiting = queue.having(WAITING, DELAYED, SCHEDULED, DEAD_LETTERING)
    if method.if_empty and (waiting or held_by_others):
        run.call(channel, method, Channel.Close)
        run.wires[channel].send(Channel.CloseOk())
        return _closed(run, channel)
    if run.chance(0.5) or (method.if_empty and queue.having(UNACKNOWLEDGED)):
        count = run.call(channel, method, QueueMethod.DeleteOk).message_count
    else:
        count = run.ctl("delete_queue", name=queue.name, if_empty=method.if_empty)["messages"]
    assert count == expected, f"deleted {count}, not {expected}"
    run.model.delete(queue)
    run.follow()


# Publishing.


def publish(run):
    """Publish some messages to one queue, or to all work queues."""
    publish_to(run, *_channel_and_queue(run))


def publish_to(run, channel, queue):
    exchange, key, queues = "", queue.name if queue else "nowhere", [queue] if queue else []
    if run.chance(0.15):
        exchange = "amq.fanout"
        queues = [each for each in run.model.queues.values() if each.name in rules.WORK_QUEUES]
    contents = [draw_content(run) for _ in range(run.random.randint(1, 6))]
    one_by_one = any(each.depends_on_turns() for each in queues)
    for some in [[content] for content in contents] if one_by_one else [contents]:
        with run.one_turn():
            for content in some:
                send_message(
                    run, channel, Basic.Publish(exchange=exchange, routing_key=key), content
                )
                if channel.transaction:
                    channel.transaction.publishes.append((content, [q.name for q in queues]))
                    continue
                held = run.model.held_by(channel)
                taken = [each.publish(content, held) for each in queues]
                if channel.confirms is not None:
                    channel.confirms.append(all(taken))
        run.follow()


def draw_content(run):
    choice = run.random.choice
    # With mixed sizes, a byte limit would depend on the order of requeues within a turn. Also,
    # the size of paged-out messages is only an estimate after a restart.
    padding = "" if "bytes" in run.features or run.pages else choice(["", ".", r".\t"])
    has_ids = "deduplication" in run.features or rules.UNTIL_FINISHED in run.features
    content = Content(
        body=f"{run.number():04}{padding}",
        persistent=run.chance(0.8),
        priority=choice(STRICT_PRIORITIES if rules.STRICT_PRIORITIES in run.features else range(5)),
        ttl=choice([0, 150, 450]) if "ttl" in run.features and run.chance(0.3) else UNLIMITED,
        group=choice(GROUPS) if "groups" in run.features else None,
        id=choice(IDS) if has_ids and run.chance(0.7) else None,
        link_id=choice(LINK_IDS) if rules.LINK_IDS in run.features else None,
    )
    if rules.SCHEDULE in run.features and run.chance(0.5):
        content = replace(content, not_before=run.model.now + choice(run.countdowns_ms))
        content = replace(content, is_task=run.has_tasks and int(content.body[:4]) % 2 == 0)
        content = replace(content, has_delivery_time=run.has_delivery_times and run.chance(0.8))
    is_doubtful = content.id in run.model.doubtful_ids or content.link_id in run.model.doubtful_ids
    return replace(content, id=None, link_id=None) if is_doubtful else content


def send_message(run, channel, method, content):
    run.tell(f"{channel}: publish to {method.exchange or method.routing_key} {content}")
    headers = {rules.GROUP_HEADER: content.group, rules.ID_HEADER: content.id}
    # Send None as a missing or a null header, and a number in one of two widths.
    headers = {key: value for key, value in headers.items() if value is not None or run.chance(0.3)}
    headers |= {key: WIDE_SEVEN for key, value in headers.items() if value == 7 and run.chance(0.5)}
    if content.not_before is not None:
        seconds = WALL_AT_ZERO + run.node.now + (content.not_before - run.model.now) / 1000
        if content.has_delivery_time:
            headers[rules.DELIVERY_TIME_HEADER] = ceil(seconds * 1000)
        else:
            headers[rules.TIME_HEADER] = datetime.fromtimestamp(seconds, UTC).isoformat()
    if content.is_task:
        headers.update(task="t", lang="py")
    if content.link_id:
        headers[rules.LINK_ID_HEADER] = bytearray(content.link_id)
    properties = Basic.Properties(
        delivery_mode=2 if content.persistent else 1,
        priority=content.priority,
        expiration=None if content.ttl == UNLIMITED else str(content.ttl),
        headers=headers,
    )
    body = content.body.encode()
    frames = (method, ContentHeader(0, len(body), properties), ContentBody(body))
    data = b"".join(frame.marshal(each, channel.number) for each in frames)
    run.peers[channel.connection].send_raw(data.replace(WIDE_SEVEN.to_bytes(8), (7).to_bytes(8)))


def select(run):
    """Turn on publisher confirms, or transactions."""
    channel, _ = _channel_and_queue(run)
    if channel.transaction or (channel.confirms is None and run.chance(0.5)):
        run.call(channel, Tx.Select(), Tx.SelectOk)
        channel.transaction = channel.transaction or Transaction()
    else:
        run.call(channel, Confirm.Select(), Confirm.SelectOk)
        channel.confirms = channel.confirms or []


def commit(run):
    """Commit or roll back. A commit fails if an input has timed out or a queue is full."""
    channel = run.pick(each for each in run.model.channels if each.transaction)
    if not channel:
        return
    arrivals = run.model.arrivals_of(channel).items()
    if any(_may_race(queue, channel.transaction) for queue, _ in arrivals) or run.chance(0.2):
        run.call(channel, Tx.Rollback(), Tx.RollbackOk)
        channel.roll_back()
        return run.follow()
    full = [
        (queue, contents)
        for queue, contents in arrivals
        if contents and queue.refuses_commit(contents)
    ]
    allowed = [Channel.Close] if full or channel.transaction.has_lost_input else [Tx.CommitOk]
    if full and not channel.transaction.has_lost_input and all(_may_fit(*each) for each in full):
        allowed.append(Tx.CommitOk)
    answer = run.call(channel, Tx.Commit(), *allowed)
    if isinstance(answer, Channel.Close):
        assert answer.reply_code == 406, show(answer)
        run.wires[channel].send(Channel.CloseOk())
        return _closed(run, channel)
    run.follow(channel.commit)


def is_commit_certain(run, channel):
    """Return whether a commit would succeed, with only one valid result."""
    return not channel.transaction.has_lost_input and not any(
        queue.rules.refuses or _may_race(queue, channel.transaction)
        for queue in run.model.arrivals_of(channel)
    )


def _may_race(queue, transaction):
    """Return whether a commit has several valid delivery orders.

    Consumers may receive its publishes before its requeues, and low priorities before high ones.
    """
    returns = any(outcome in (FAILED, RETURNED) for _, outcome in transaction.settles)
    return (returns and queue.takers()) or queue.may_invert_priorities()


def _may_fit(queue, contents):
    """Return whether a commit's messages fit in the queue if its consumers take all they can."""
    room = min(sum(consumer.room() for consumer in queue.takers()), queue.tokens())
    due = [each for each in contents if not queue.schedules(each)]
    free = sum(queue.unblocked([*(each.content for each in queue.having(WAITING)), *due]))
    return not queue.refuses_commit(contents, min(room, free))


# Consuming.


def qos(run, channel=None):
    """Set the prefetch limit of future consumers, or of the whole channel."""
    channel = channel or _channel_and_queue(run)[0]
    set_prefetch(run, channel, run.random.choice([0, 1, 1, 2, 3, 4]), is_global=run.chance(0.25))


def set_prefetch(run, channel, count, *, is_global):
    run.call(channel, Basic.Qos(prefetch_count=count, global_=is_global), Basic.QosOk)
    channel.set_prefetch(count, is_global)
    run.follow()


def consume(run):
    """Start a consumer, mostly with a prefetch limit."""
    channel, queue = _channel_and_queue(run)
    if not queue:
        return
    if run.chance(0.6):
        qos(run, channel)
    start_consumer(run, channel, queue)


def start_consumer(run, channel, queue):
    if queue.is_locked():
        return
    tag, no_ack, priority = f"c{run.number()}", run.chance(0.1), int(run.chance(0.3))
    arguments = {"x-priority": priority} if priority else {}
    if is_link := rules.LINK_IDS in run.features and run.chance(0.6):
        arguments["x-link-ids"] = True
    method = Basic.Consume(queue=queue.name, consumer_tag=tag, no_ack=no_ack, arguments=arguments)
    run.call(channel, method, Basic.ConsumeOk)
    channel.consumers[tag] = Consumer(
        channel, queue, tag, no_ack, priority, channel.prefetch, is_link
    )
    queue.add(channel.consumers[tag])
    run.follow()


def cancel(run):
    """Cancel a consumer. Its deliveries stay unacknowledged on the channel."""
    if consumer := run.pick(c for each in run.model.channels for c in each.consumers.values()):
        run.call(consumer.channel, Basic.Cancel(consumer_tag=consumer.tag), Basic.CancelOk)
        run.model.cancel(consumer)
        run.follow()


def _get_after_deliveries(channel, queue, method, answer, _view):
    """Apply a basic.get that the node answered only after other deliveries on the channel."""
    yield
    expected = expected_for(queue, answer)
    channel.deliver(queue, expected, None, method.no_ack, answer.tag)


def expected_for(queue, answer):
    """Check the answer to a basic.get, and return its message. Groups may be taking turns."""
    shown = Shown.of_delivery(answer)
    allowed = queue.candidates() if queue.rules.takes_turns else ()
    expected = next(filter(shown.is_of, allowed), queue.next())
    shown.check(expected, queue.rules)
    return expected


@_sometimes_paced
def get(run):
    """Get some messages, one by one."""
    channel, queue = _channel_and_queue(run)
    for _ in range(run.random.randint(1, 3) if queue else 0):
        method, expected = Basic.Get(queue=queue.name, no_ack=run.chance(0.2)), queue.next()
        answer = run.call(channel, method, Basic.GetOk if expected else Basic.GetEmpty)
        if not isinstance(answer, Message):
            return run.follow()
        expected = expected_for(queue, answer)
        if answer.tag > channel.last_tag + 1:
            return run.follow(partial(_get_after_deliveries, channel, queue, method, answer))
        channel.deliver(queue, expected, None, method.no_ack, answer.tag)
        at_most = len(queue.having(WAITING))
        queue.apply_rules()
        left, at_least = answer.method.message_count, len(queue.having(WAITING))
        # An expired message is counted until the queue reaches it, on disk or behind a blocked one.
        is_exact = not run.pages and not queue.rules.has_groups
        assert left == at_least if is_exact else left <= at_most, show(answer.method)
        run.follow()


def settle(run):
    """Acknowledge, reject or requeue one delivery, all up to a tag, or all."""
    channel = run.pick(each for each in run.model.channels if each.unacked or each.timed_out)
    if not channel:
        return
    tag = run.random.choice([*channel.unacked, *channel.timed_out])
    multiple, requeue = run.chance(0.3), run.chance(0.65)
    tag_or_all = 0 if multiple and run.chance(0.3) else tag
    method, outcome = run.random.choice(
        [
            (Basic.Ack(tag_or_all, multiple), ACK),
            (Basic.Nack(tag_or_all, multiple, requeue), RETURNED if requeue else REJECT),
            (Basic.Reject(tag, requeue), FAILED if requeue else REJECT),
        ]
    )
    tag, multiple = method.delivery_tag, getattr(method, "multiple", False)
    deliveries, transaction = channel.named(tag, multiple), channel.transaction
    if transaction and not transaction.stays_predictable(deliveries, outcome):
        return
    run.call(channel, method)
    channel.settle(tag, multiple, outcome)
    run.follow()


def recover(run):
    """Requeue all unacknowledged messages of a channel."""
    if channel := run.pick(each for each in run.model.channels if each.unacked):
        run.call(channel, Basic.Recover(requeue=True), Basic.RecoverOk)
        channel.give_back(list(channel.unacked.values()), RETURNED)
        run.follow()
