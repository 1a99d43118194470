"""Commands that are sent while earlier ones are still in progress.

A *burst* is a few commands that a channel sends without waiting for replies. As soon as its last
reply arrives, a channel on another node sends the next burst. The model executes all commands in
the order in which they were sent, and every reply must match. This checks that a channel's commands
take effect in order, and that a reply's effect is visible on every node.

Each command sends its method, and returns the function that applies it to the
model. That function takes the channel's next replies from the view.
"""

from functools import partial

from pamqp.commands import Basic, Channel, Connection, Tx
from pamqp.commands import Queue as QueueMethod

from tests.model import clients, rules
from tests.model.channel import ACK, FAILED, REJECT, RETURNED, Consumer
from tests.model.queue import DELAYED, SCHEDULED, WAITING, Queue
from tests.support.messages import Message, show


class RefusedError(Exception):
    """The model closes the channel with this reply code."""


class Burst:
    """The commands of one channel for one queue, which may be deleted and declared again."""

    def __init__(self, run, channel, queue):
        self.run, self.model, self.channel = run, run.model, channel
        self.name, self.template = queue.name, queue
        self.tags = [tag for tag, each in channel.unacked.items() if each.queue is queue]
        self.consumers = [tag for tag, each in channel.consumers.items() if each.queue is queue]
        self.effects = []
        self.closed = []  # the channels that the last command closes
        self.reply_count = 0
        self.publish_count = len(channel.confirms or [])
        self.is_last = self.awaits_confirms = False

    def send(self, method):
        self.run.tell(f"{self.channel}, in a burst: {show(method)}")
        self.run.wires[self.channel].send(method)
        self.reply_count += method.synchronous and not getattr(method, "nowait", False)

    def draw_nowait(self):
        return not self.is_last and self.run.chance(0.5)

    def is_answered(self):
        """Return whether the last reply has arrived."""
        self.run.sort_received()
        answers = self.run.answers.get(self.channel, [])
        if self.run.wires[self.channel].peer._inbox[0]:
            return True
        if self.awaits_confirms:
            return len(self.run.confirms.get(self.channel, [])) == self.publish_count
        return len(answers) >= self.reply_count or Channel.Close in map(type, answers)

    def has_urgent_error(self):
        """Return whether an error may have preceded its effects (see differences.py)."""
        if Channel.Close not in map(type, self.run.answers.get(self.channel, [])):
            return False
        used = (*self.channel.held(), *self.channel.consumers.values())
        queues = [self.template, *(each.queue for each in used)]
        return any(each.allows_one_worker() for each in queues)

    def reply(self, view, kind):
        """Take the channel's next reply, which must be of this kind."""
        found = next((each for each in view.replies if each[0] is self.channel), None)
        assert found, f"{self.channel} gets no {kind.name}"
        method = found[1].method if isinstance(found[1], Message) else found[1]
        assert isinstance(method, kind), f"{self.channel} gets {show(method)}, not {kind.name}"
        view.replies.remove(found)
        return found[1]

    def queue(self):
        """Return the model's queue, or refuse the command."""
        queue = self.model.queues.get(self.name)
        if not queue or queue.owner not in (None, self.channel.connection):
            raise RefusedError(405 if queue else 404)
        return queue

    def _fail(self, view, code):
        close = self.reply(view, Channel.Close)
        assert close.reply_code == code, show(close)
        self.model.cross_urgent_error(self.channel)
        self.model.close_channel(self.channel)

    def apply(self, view):
        """Execute the commands in the model."""
        for effect in self.effects:
            yield
            if self.closed and effect is not self.effects[-1] and self.model.order.deviates():
                self.model.close_elsewhere(self.closed, self.template.leader)
                yield
            try:
                if self.channel in self.model.channels:
                    yield from effect(view) or ()
            except RefusedError as error:
                self._fail(view, *error.args)
            self.model.room_comes_in_turns = True


def publish(burst, exchange=""):
    run, channel = burst.run, burst.channel
    content, method = clients.draw_content(run), Basic.Publish(0, exchange, burst.name)
    clients.send_message(run, channel, method, content)
    burst.publish_count += 1
    burst.awaits_confirms = burst.is_last

    def effect(_view):
        queue = run.model.queues.get(burst.name)
        is_taken = not queue or run.model.publish(channel, queue, content)
        if channel.confirms is not None:
            # A channel that closes gets no more confirms.
            shown, *_ = *run.confirms.get(channel, [])[len(channel.confirms) :], is_taken
            assert shown == is_taken, f"{content} is {'confirmed' if shown else 'nacked'}"
            channel.confirms.append(is_taken)

    return effect


def publish_through_binding(burst):
    binding = {"queue": burst.name, "exchange": "amq.topic", "routing_key": burst.name}
    burst.send(QueueMethod.Bind(**binding, nowait=True))
    publish_effect = publish(burst, "amq.topic")

    def effect(view):
        burst.queue()
        publish_effect(view)

    return effect


def commit(burst):
    burst.send(Tx.Commit())

    def effect(view):
        burst.reply(view, Tx.CommitOk)
        yield from burst.channel.commit(view)

    return effect


def settle(burst):
    if not burst.tags:
        return publish(burst)
    tag = burst.tags.pop(burst.run.random.randrange(len(burst.tags)))
    methods = {
        ACK: Basic.Ack(tag),
        RETURNED: Basic.Nack(tag, requeue=True),
        FAILED: Basic.Reject(tag, requeue=True),
        REJECT: Basic.Reject(tag, requeue=False),
    }
    outcome = burst.run.random.choice(list(methods))
    burst.send(methods[outcome])
    return lambda _view: burst.channel.settle(tag, False, outcome)


def get(burst):
    no_ack = burst.run.chance(0.2)
    burst.send(Basic.Get(queue=burst.name, no_ack=no_ack))

    def effect(view):
        queue = burst.queue()
        has_message = not burst.model.hides_waiting(queue) and queue.next()
        answer = burst.reply(view, Basic.GetOk if has_message else Basic.GetEmpty)
        if has_message:
            message = clients.expected_for(queue, answer)
            burst.channel.deliver(queue, message, None, no_ack, answer.tag)

    return effect


def get_from_another_queue(burst):
    """Make the later commands wait for another leader."""
    others = [each for each in burst.model.queues.values() if each.name != burst.name]
    other = Burst(burst.run, burst.channel, burst.run.pick(others) or burst.template)
    burst.reply_count += 1
    return get(other)


def _check_counts(burst, view):
    queue = burst.queue()
    ok = burst.reply(view, QueueMethod.DeclareOk)
    # A length limit drops committed messages while the newer ones cannot expire yet.
    while queue.awaits_commit() and len(waiting := queue.having(WAITING)) > ok.message_count:
        if not (waiting[0].offered and queue.drop_head(at_most=1)):
            break
    counts = (
        0 if burst.model.hides_waiting(queue) else len(queue.having(WAITING)),
        len(queue.consumers),
    )
    assert (ok.message_count, ok.consumer_count) == counts, f"{show(ok)}, not {counts}"


def count(burst):
    burst.send(QueueMethod.Declare(queue=burst.name, passive=True))
    return partial(_check_counts, burst)


def declare(burst):
    old, method = burst.template, clients.declaration(burst.template, burst.template.history[-1])
    method.nowait = burst.draw_nowait()
    burst.send(method)

    def effect(view):
        if old.name not in burst.model.queues:
            flags = old.durable, old.auto_delete, old.owner and burst.channel.connection
            new = Queue(burst.model, old.name, old.history[-1:], *flags)
            new.leader, new.is_bound = burst.channel.node, False
            burst.model.declare(new)
        burst.queue()
        if not method.nowait:
            _check_counts(burst, view)

    return effect


def purge(burst):
    nowait = burst.draw_nowait()
    burst.send(QueueMethod.Purge(queue=burst.name, nowait=nowait))

    def effect(view):
        queue = burst.queue()
        expected = (
            queue.purge([DELAYED, SCHEDULED]) if burst.model.hides_waiting(queue) else queue.purge()
        )
        purged = expected if nowait else burst.reply(view, QueueMethod.PurgeOk).message_count
        assert purged == expected, f"purged {purged}, not {expected}"

    return effect


def delete(burst):
    nowait, if_unused = burst.draw_nowait(), burst.run.chance(0.5)
    burst.send(QueueMethod.Delete(queue=burst.name, if_unused=if_unused, nowait=nowait))

    def effect(view):
        expected = 0
        if burst.name in burst.model.queues:
            queue = burst.queue()
            if if_unused and queue.consumers:
                raise RefusedError(406)
            expected = len(queue.having(WAITING, DELAYED, SCHEDULED))
            burst.model.delete(queue)
        deleted = expected if nowait else burst.reply(view, QueueMethod.DeleteOk).message_count
        assert deleted == expected, f"deleted {deleted}, not {expected}"

    return effect


def consume(burst):
    run, channel = burst.run, burst.channel
    tag, no_ack, exclusive = f"c{run.number()}", run.chance(0.2), run.chance(0.25)
    nowait = burst.draw_nowait()
    burst.send(Basic.Consume(0, burst.name, tag, False, no_ack, exclusive, nowait))
    burst.consumers.append(tag)

    def effect(view):
        queue = burst.queue()
        if queue.is_locked() or (exclusive and (queue.consumers or queue.rules.single_consumer)):
            raise RefusedError(403)
        if not nowait:
            burst.reply(view, Basic.ConsumeOk)
        consumer = Consumer(channel, queue, tag, no_ack, 0, channel.prefetch, exclusive=exclusive)
        channel.consumers[tag] = consumer
        queue.add(consumer)

    return effect


def cancel(burst):
    if not burst.consumers:
        return count(burst)
    tag, nowait = burst.consumers.pop(), burst.draw_nowait()
    burst.send(Basic.Cancel(tag, nowait))

    def effect(view):
        if not nowait:
            burst.reply(view, Basic.CancelOk)
        if tag in burst.channel.consumers:
            burst.model.cancel(burst.channel.consumers[tag])

    return effect


def qos(burst):
    limit, is_global = burst.run.random.choice([0, 1, 2, 4]), burst.run.chance(0.6)
    burst.send(Basic.Qos(prefetch_count=limit, global_=is_global))

    def effect(view):
        burst.reply(view, Basic.QosOk)
        burst.channel.set_prefetch(limit, is_global)

    return effect


def recover(burst):
    burst.send(Basic.Recover(requeue=True))

    def effect(view):
        burst.reply(view, Basic.RecoverOk)
        burst.channel.give_back(list(burst.channel.unacked.values()), RETURNED)

    return effect


def close_channel(burst):
    burst.send(Channel.Close(200, "", 0, 0))
    burst.closed = [burst.channel]

    def effect(view):
        burst.reply(view, Channel.CloseOk)
        burst.model.close_channel(burst.channel)

    return effect


def close_connection(burst):
    connection = burst.channel.connection
    burst.closed = [each for each in burst.model.channels if each.connection == connection]
    burst.run.tell(f"{burst.channel}, in a burst: its connection closes")
    burst.run.peers.pop(connection).send(0, Connection.Close(200, "", 0, 0))
    burst.reply_count += 1
    return lambda _view: burst.model.close_connection(connection)


# Commands by relative frequency. Those of `ANSWERED` have a reply from the queue.
ANSWERED = {get: 5, count: 3, declare: 2, consume: 3, cancel: 4, purge: 1, delete: 0.5}
UNANSWERED = {publish: 12, settle: 8}
OTHERS = {qos: 1, publish_through_binding: 1}
CLOSES = {close_channel: 2, close_connection: 1}


def _draw_commands(run, channel, *, is_first):
    def draw(weights, counts=(1,)):
        return run.random.choices(list(weights), weights.values(), k=run.random.choice(counts))

    if channel.transaction:
        return [commit]
    if is_first and channel.confirms is not None and run.chance(0.3):
        return [*draw(UNANSWERED, (0, 1)), publish]
    if is_first and run.chance(0.15):
        return draw({qos: 1, recover: 1})
    if is_first and run.chance(0.25):
        # A close discards the commands that still wait for a reply.
        return draw(UNANSWERED, (0, 0, 1, 2)) + draw(CLOSES)
    return draw(ANSWERED | UNANSWERED | OTHERS, (0, 1, 2, 3)) + draw(ANSWERED)


def _draw_channels(run, queue):
    """Return a channel, preferably one that uses the queue, and mostly one on another node."""
    channels = [each for each in run.model.channels if not each.transaction]
    users = [
        channel
        for channel in run.model.channels
        if channel.connection == queue.owner
        or any(each.queue is queue for each in (*channel.held(), *channel.consumers.values()))
        if not channel.transaction or clients.is_commit_certain(run, channel)
    ]
    first = run.pick(users) or run.pick(channels) or run.open_channel()
    second = run.pick(each for each in channels if each.node != first.node)
    return [first, second] if second and run.chance(0.8) else [first]


def play(run):
    """Send one or two bursts for the same queue."""
    queue = run.pick(run.model.queues.values())
    if not queue:
        return
    bursts = [Burst(run, channel, queue) for channel in _draw_channels(run, queue)]
    with run.one_turn():
        for burst in bursts:
            commands = _draw_commands(run, burst.channel, is_first=burst is bursts[0])
            if commands[-1] in ANSWERED and run.chance(0.3):
                commands.insert(run.random.randrange(len(commands)), get_from_another_queue)
            for place, command in enumerate(commands, 1):
                burst.is_last = place == len(commands)
                burst.effects.append(command(burst))
                for _ in range(run.random.choice([0, 0, 0, 2, 8])):
                    run.node.network.turn()
            run.node.network.run_until(burst.is_answered)
            assert burst.is_answered(), f"{burst.channel} waits for a reply"
            if burst.has_urgent_error():
                run.node.network.run_until(lambda: False)
    run.hear()
    for burst in bursts:
        _collect_replies(run, burst.channel)
    run.follow(*(burst.apply for burst in bursts))
    run.wires = {channel: run.wires[channel] for channel in run.model.channels}
    if (new := run.model.queues.get(queue.name)) and not new.is_bound:
        _bind(run, new)


def _collect_replies(run, channel):
    for answer in run.answers.pop(channel, []):
        run.tell(f"    {channel} gets {show(answer)}")
        run.view.replies.append((channel, answer))
        if isinstance(answer, Channel.Close):
            run.wires[channel].send(Channel.CloseOk())


def _bind(run, queue):
    wire = run.peers[queue.owner].open_channel() if queue.owner else run.observer
    wire.bind(queue.name, rules.exchange_of(queue.name), queue.name)
    queue.is_bound = True
