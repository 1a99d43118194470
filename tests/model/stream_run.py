"""One run with a stream: its steps, and the comparison of the node with the model after each.

The model predicts every delivery. It adopts two things from the node, within bounds: the oldest
offset, because retention runs once a second and removes whole segments, and the offsets of names
after a crash.
"""

from dataclasses import replace
from datetime import UTC, datetime

from pamqp.commands import Basic, Channel, Queue, Tx

from amqbroker.management.errors import ManagementError
from amqbroker.queues.progress import Progress
from tests.model.driver import Driver
from tests.model.node import Node
from tests.model.rules import ID_HEADER, TICK_MS
from tests.model.stream import OVERHEAD_MAX, OVERHEAD_MIN, Reader, Stream
from tests.support.transports import WALL_AT_ZERO

STREAM = "log"
NAMES = ("billing", "audit")
FILTER_VALUES = ("red", "red", "blue", None)
FILTERS = (None, None, None, ("red",), ("red", "blue"), ("blue", None))
RETENTIONS = ({}, {"max-length-bytes": 5000}, {"max-length-bytes": 10_500}, {"max-age": "2s"})
# The possible sizes of a padding header, which dominates the message size.
PADDINGS = (0, 1000, 2000)
CONSUMERS_MAX = 5
# An offset that no run reaches.
FAR_OFFSET = 1_000_000
# Retention runs and named offsets are stored within this many ticks.
UPKEEP_TICKS = 11
# The model's clock may differ from the node's by this much.
SLACK_MS = 20


class StreamRun(Driver):
    """The node, the model of its stream, and a channel for each consumer."""

    def __init__(self, random):
        super().__init__(random)
        self.stream = Stream()
        chosen = [key for key in ("message-deduplication", "link-ids") if self.chance(0.4)]
        self.arguments = dict.fromkeys(chosen, True)
        self.link_ids = {}  # the link id of each offset
        self.stored_offsets = {}  # by name: the lowest offset that a crash may leave
        self.future_offsets = []  # the messages that were stamped by a wrong clock
        self.stored_step_age_ms = 0  # the age of those messages after a crash
        self.publisher = self.node.memory_node.channel()

    def now_ms(self):
        return round((WALL_AT_ZERO + self.node.now) * 1000)

    def set_age_of_future_stamps(self, age_ms):
        """Set the age of the messages that were published while the clock was wrongly ahead."""
        self.stored_step_age_ms = age_ms
        for offset in self.future_offsets:
            message = self.stream.messages[offset]
            self.stream.messages[offset] = replace(message, time_ms=self.now_ms() - age_ms)

    def readers(self):
        """Return the channels that have unsettled deliveries, even if they no longer consume."""
        return [reader for reader in self.wires if reader.held]

    def follow(self):
        """Let the node become idle, and compare it with the model."""
        self.hear()
        deliveries, self.view.deliveries = self.view.deliveries, []
        for reader in self.wires:
            shown = [each for channel, each in deliveries if channel is reader]
            is_consuming = reader in self.stream.consumers
            expected = list(self.stream.deliveries_to(reader)) if is_consuming else []
            offsets, wanted = [each.offset for each in shown], [offset for offset, _ in expected]
            assert offsets == wanted, f"{reader} gets the offsets {offsets}, not {wanted}"
            for each, (_, is_requeued) in zip(shown, expected, strict=True):
                self.tell(f"    {reader} gets offset {each.offset}")
                self._check_delivery(reader, each, is_requeued)
        assert not self.answers, f"unexpected replies: {self.answers}"
        assert not self.view.cancels, f"cancelled: {self.view.cancels}"
        self._check_reports()
        buffers = self.node.node.broker.memory.stream_buffers
        assert buffers.bytes <= buffers.budget(), f"idle readers hold {buffers.bytes} bytes"

    def _check_delivery(self, reader, shown, is_requeued):
        message = self.stream.messages[shown.offset]
        assert shown.body == message.body, f"{shown} is not {message}"
        if reader.name:
            received = self.stream.received[reader.name]
            assert shown.redelivered or shown.offset not in received, f"{shown} is a repeat"
            received.add(shown.offset)
        may_repeat = shown.offset < self.stream.reached[reader.name]
        is_right = shown.redelivered == is_requeued or (shown.redelivered and may_repeat)
        assert is_right, f"{shown} has the wrong redelivered flag"
        is_due = message.has_link_id and reader.wants_link_ids
        assert bool(shown.link_id) == is_due, f"{shown} has the wrong link id"
        if is_due:
            known = self.link_ids.setdefault(shown.offset, shown.link_id)
            assert known == shown.link_id, f"{shown} has a new link id"
            assert len(set(self.link_ids.values())) == len(self.link_ids), f"{shown} shares its id"

    def _check_reports(self):
        stream = self.stream
        count = stream.end() - stream.first
        expected = {"messages": count, "messages_ready": count, "messages_unacknowledged": 0}
        expected["consumers"] = len(stream.consumers)
        expected["first_offset"] = stream.first if count else None
        expected["last_offset"] = stream.end() - 1 if count else None
        (row,) = self.node.ctl("list_queues", columns=list(expected))
        assert row == expected, f"list_queues shows {row}, not {expected}"
        wanted = {}
        for name, position in stream.names.items():
            offset = position.resume_offset()
            lag = max(stream.end() - max(offset, stream.first), 0)
            wanted[name] = offset, lag, len(stream.named(name))
        assert self.named_offsets() == wanted, f"names at {self.named_offsets()}, not {wanted}"

    def named_offsets(self):
        """Return the offset, lag and consumer count that the node reports for each name."""
        rows = self.node.ctl("list_stream_offsets")
        return {row["name"]: (row["offset"], row["lag"], row["consumers"]) for row in rows}

    def adopt_retention(self):
        """Adopt the node's oldest offset, after checking that retention has kept enough."""
        self.node.run()
        stream, (row,) = self.stream, self.node.ctl("list_queues", columns=["messages"])
        first, limit = (
            stream.end() - row["messages"],
            stream.first_to_keep(self.now_ms() + SLACK_MS, OVERHEAD_MAX),
        )
        assert stream.first <= first <= limit, f"the oldest offset is {first}, not at most {limit}"
        stream.first = first

    def disconnect(self):
        """Forget all channels, because the node has restarted."""
        self.wires, self.stream.consumers, self.stream.cancelled = {}, [], []
        self.publisher = self.node.memory_node.channel()


# Publishing.


def declare(run):
    """Declare the stream."""
    arguments = {f"x-{key}": value for key, value in run.arguments.items()}
    run.tell(f"declare {arguments}")
    run.publisher.declare_queue(
        STREAM, durable=True, arguments={"x-queue-type": "stream", **arguments}
    )
    run.stream.options = dict(run.arguments)
    run.follow()


def publish(run):
    """Publish some messages, sometimes in a transaction that may be rolled back."""
    is_transaction, is_rolled_back = run.chance(0.3), run.chance(0.3)
    channel = run.publisher.peer.open_channel() if is_transaction else run.publisher
    if is_transaction:
        channel.call(Tx.Select(), Tx.SelectOk)
    for _ in range(run.random.randint(1, 6)):
        body, value = f"{run.number():04}", run.random.choice(FILTER_VALUES)
        id = run.random.randint(max(run.numbers - 10, 0), run.numbers)
        headers = {ID_HEADER: id, "x-stream-filter-value": value}
        # Neither the delivery mode, nor an expiration, nor a publisher's offset has any effect.
        headers |= {"x-stream-offset": 7} if run.chance(0.2) else {}
        mode, expiration = run.random.choice((1, 2)), run.random.choice((None, "0"))
        padding = run.random.choice(PADDINGS)
        run.tell(f"publish {body} {headers} with {padding} bytes of padding")
        headers["padding"] = "x" * padding
        properties = Basic.Properties(delivery_mode=mode, expiration=expiration, headers=headers)
        channel.publish(body.encode(), key=STREAM, properties=properties)
        if not (is_transaction and is_rolled_back):
            run.stream.publish(body, run.now_ms(), value, id, padding)
    if is_transaction:
        run.tell("roll back" if is_rolled_back else "commit")
        channel.call(
            *(Tx.Rollback(), Tx.RollbackOk) if is_rolled_back else (Tx.Commit(), Tx.CommitOk)
        )
        channel.close()
    run.follow()


def publish_with_wrong_clock(run):
    """Publish while the clock is a year ahead, and then correct the clock.

    The messages count as having arrived at the moment of the correction.
    """
    stream, node = run.stream, run.node
    # A forward clock jump would expire messages and deduplication ids, like a long suspend.
    if "max-age" in stream.options or "message-deduplication" in stream.options:
        return
    end = stream.end()
    for ahead_s in (365 * 86400, 0):
        run.tell(f"the clock is {ahead_s} s ahead")
        node.tick()
        run.adopt_retention()
        node.memory_node.clock_set_s = ahead_s
        node.node.check_clock(node.now)
        while ahead_s and stream.end() == end:
            publish(run)
    run.future_offsets += range(end, stream.end())
    run.set_age_of_future_stamps(0)
    node.tick()
    run.adopt_retention()
    run.follow()


# Consuming.


def _starts(run):
    """Return values of `x-stream-offset`, each with the offset at which it starts."""
    stream, now_ms = run.stream, run.now_ms()
    number = run.random.randint(-1, stream.end() + 2)
    starts = [
        ("first", stream.first),
        ("last", max(stream.end() - 1, stream.first)),
        ("next", stream.end()),
        (number, max(number, stream.first)),
    ]
    second = now_ms // 1000 + run.random.randint(-2, 1)
    for start, since_ms in (
        ("1s", now_ms - 1000),
        (datetime.fromtimestamp(second, UTC), second * 1000),
    ):
        if stream.offset_since(since_ms - SLACK_MS) == stream.offset_since(since_ms + SLACK_MS):
            starts.append((start, stream.offset_since(since_ms)))
    return starts


def consume(run):
    """Start a consumer on a new connection."""
    if len(run.stream.consumers) >= CONSUMERS_MAX:
        return
    choice = run.random.choice
    name, (start, offset) = choice(("", "", *NAMES)), choice(_starts(run))
    reader = Reader(f"c{run.number()}", choice((1, 2, 5)), name, choice(FILTERS), run.chance(0.3))
    arguments = {"x-stream-offset": start, "x-link-ids": reader.wants_link_ids}
    if name:
        arguments["x-stream-consumer-name"] = name
    if reader.filter:
        arguments["x-stream-filter"] = [value for value in reader.filter if value]
        arguments["x-stream-match-unfiltered"] = None in reader.filter
    run.wires[reader] = run.node.memory_node.channel()
    run.call(reader, Basic.Qos(prefetch_count=reader.prefetch), Basic.QosOk)
    reader.is_transactional = run.chance(0.3)
    if reader.is_transactional:
        run.call(reader, Tx.Select(), Tx.SelectOk)
    method = Basic.Consume(queue=STREAM, consumer_tag=reader.tag, arguments=arguments)
    run.call(reader, method, Basic.ConsumeOk)
    run.stream.add(reader, offset)
    run.follow()


def settle(run):
    """Acknowledge, reject or requeue one delivery, or all up to a tag."""
    if reader := run.pick(run.readers()):
        tag, multiple, requeue = (
            run.random.choice(list(reader.held)),
            run.chance(0.4),
            run.chance(0.6),
        )
        method = run.random.choice(
            [
                *[Basic.Ack(tag, multiple)] * 3,
                Basic.Nack(tag, multiple, requeue),
                Basic.Reject(tag, requeue),
            ]
        )
        run.call(reader, method)
        is_multiple = getattr(method, "multiple", False)
        tags = [each for each in reader.held if each == tag or (is_multiple and each < tag)]
        is_requeued = getattr(method, "requeue", False)
        reader.settle(tags, requeue=is_requeued)
        if reader.is_transactional:
            run.call(reader, Tx.Commit(), Tx.CommitOk)
            if not is_requeued and run.stream.names.get(reader.name) is reader.position:
                run.stored_offsets[reader.name] = reader.position.resume_offset()
        run.follow()


def recover(run):
    """Requeue all deliveries of a channel."""
    if reader := run.pick(run.readers()):
        run.call(reader, Basic.Recover(requeue=True), Basic.RecoverOk)
        reader.settle(list(reader.held), requeue=True)
        run.follow()


def cancel(run):
    """Cancel a consumer. Its consumer name stays in use until its deliveries are settled."""
    if reader := run.pick(run.stream.consumers):
        run.call(reader, Basic.Cancel(consumer_tag=reader.tag), Basic.CancelOk)
        run.stream.consumers.remove(reader)
        run.stream.cancelled.append(reader)
        run.follow()


def close(run):
    """Close a consumer's channel, or drop its connection."""
    if reader := run.pick(run.wires):
        if run.chance(0.5):
            run.call(reader, Channel.Close(200, "", 0, 0), Channel.CloseOk)
        run.tell(f"{reader} disconnects")
        run.wires.pop(reader).peer.drop()
        run.stream.consumers = [each for each in run.stream.consumers if each is not reader]
        run.stream.cancelled = [each for each in run.stream.cancelled if each is not reader]
        run.follow()


# Operators and time.


def peek(run):
    """Read messages from any offset, without a consumer."""
    stream, offset = run.stream, run.random.randint(0, run.stream.end() + 1)
    bodies = [row["payload"] for row in run.ctl("peek", name=STREAM, offset=offset, count=4)]
    expected = [message.body for message in stream.messages[max(offset, stream.first) :][:4]]
    assert bodies == expected, f"peek shows {bodies}, not {expected}"
    run.follow()


def change_name(run):
    """Set or delete the offset of a name. Both are refused while the name has a consumer."""
    stream, name = run.stream, run.random.choice(NAMES)
    offset = run.random.choice((None, run.random.randint(0, stream.end() + 1)))
    is_valid = name in stream.names if offset is None else offset <= stream.end()
    try:
        if offset is None:
            run.ctl("delete_stream_offset", name=STREAM, consumer_name=name)
            stream.delete_name(name)
        else:
            run.ctl("set_stream_offset", name=STREAM, consumer_name=name, offset=offset)
            stream.move_name(name, offset)
    except ManagementError as error:
        refusal = error.text
    else:
        refusal = ""
        run.stored_offsets[name] = offset or 0
    assert bool(refusal) == (not is_valid or bool(stream.named(name))), refusal or "not refused"
    run.follow()


def inherit_name(run):
    """Store a consumer's offset far beyond the end of the stream, as release 0.4 allowed."""
    name = run.random.choice(NAMES)
    if not run.stream.named(name):
        run.tell(f"{name} is stored at offset {FAR_OFFSET}")
        run.node.memory_node.queue(STREAM).stream._set_bookmark(name, Progress(FAR_OFFSET, 0, True))
        run.stream.move_name(name, FAR_OFFSET)
        run.stored_offsets[name] = FAR_OFFSET
        run.follow()
        list_findings(run)


def list_findings(run):
    """Check that a finding is listed if, and only if, a stored offset is far beyond the end."""
    kinds = [row["kind"] for row in run.ctl("list_findings") if row["name"] == STREAM]
    is_far = any(position.next == FAR_OFFSET for position in run.stream.names.values())
    assert kinds == ["name_beyond_end"] * is_far, f"the findings are {kinds}"


def limit_memory(run):
    """Change the memory budget, so that readers cache all, some or none of what they read."""
    bytes_max = run.random.choice((0, 20_000, 1 << 20))
    run.tell(f"messages may use {bytes_max} bytes")
    run.node.node.limit_memory(1 << 30, bytes_max)
    run.follow()


def change_retention(run):
    """Replace the stream's limits through a policy."""
    limits = run.random.choice(RETENTIONS)
    definition = {"initial-cluster-size": 1, **limits}
    run.ctl("set_policy", name="limits", pattern=STREAM, definition=definition, apply_to="streams")
    run.stream.options = run.arguments | limits
    run.adopt_retention()
    run.follow()


def wait(run):
    """Advance time. After a second, named offsets are stored and retention has run."""
    ticks, stream = run.random.choice((1, 3, UPKEEP_TICKS)), run.stream
    due = stream.first_to_keep(run.now_ms() - SLACK_MS, OVERHEAD_MIN)
    offsets = {name: position.resume_offset() for name, position in stream.names.items()}
    run.tell(f"{ticks * TICK_MS} ms pass")
    for _ in range(ticks):
        run.node.tick()
        run.adopt_retention()
    if ticks == UPKEEP_TICKS:
        run.stored_offsets = offsets
        is_due = (
            stream.first < due and not run.node.memory_node.queue(STREAM).stream.storage.segments()
        )
        assert not is_due, f"retention has stopped at offset {stream.first}, before {due}"
    run.follow()


def restart(run):
    """Stop or crash the node. Only a crash may rewind a named offset to its stored value."""
    clean, stream = run.chance(0.5), run.stream
    # Let the removals of retention reach the disk, since a crash could undo them.
    while run.node.node.broker.journal.pending_ranges:
        run.node.tick()
        run.adopt_retention()
    run.tell("the node stops" if clean else "the node crashes")
    if clean:
        with run.one_turn():
            run.node.node.shut_down("shutdown", run.node.now)
            for channel in (run.publisher, *run.wires.values()):
                channel.peer.drop()
        run.node.run()
    # The age of a clock step excludes the downtime, and a crash loses its unsaved part.
    age_ms = run.stored_step_age_ms
    if clean and run.future_offsets:
        age_ms = run.now_ms() - stream.messages[run.future_offsets[0]].time_ms
    run.node.restart(clean=clean)
    run.set_age_of_future_stamps(age_ms)
    run.disconnect()
    for name, (offset, _, _) in run.named_offsets().items():
        newest = stream.names[name].resume_offset()
        oldest = newest if clean else run.stored_offsets.get(name, 0)
        assert oldest <= offset <= newest, f"{name} is at {offset}, not {oldest} to {newest}"
        stream.move_name(name, offset)
        if not clean:
            stream.reached[name] = max(stream.reached[name], stream.end())
    run.adopt_retention()
    run.follow()


def start_afresh(run):
    """Delete the stream and declare it again, or import its definition into a new node."""
    if run.chance(0.5):
        run.tell("delete the stream")
        count = run.publisher.call(Queue.Delete(queue=STREAM), Queue.DeleteOk).message_count
        assert count == run.stream.end() - run.stream.first, f"deleted {count} messages"
        run.hear()
        cancels, run.view.cancels = sorted(run.view.cancels), []
        assert cancels == sorted(each.tag for each in run.stream.consumers), f"cancelled {cancels}"
    else:
        run.tell("a new node imports the definitions")
        document = run.node.export()
        run.node.close()
        run.node = Node(pages=run.pages)
        run.node.ctl("import_definitions", definitions=document)
    options, run.stream = run.stream.options, Stream()
    run.link_ids, run.stored_offsets, run.future_offsets = {}, {}, []
    run.disconnect()
    declare(run)
    run.stream.options = options


OPENING = [publish, consume]
# Relative frequencies of the steps after the opening.
WEIGHTS = {
    publish: 14,
    publish_with_wrong_clock: 1.5,
    consume: 10,
    settle: 36,
    recover: 2,
    cancel: 3,
    close: 5,
    peek: 2,
    change_name: 2,
    inherit_name: 0.5,
    list_findings: 1,
    limit_memory: 1,
    change_retention: 2,
    wait: 10,
    restart: 2,
    start_afresh: 0.5,
}
