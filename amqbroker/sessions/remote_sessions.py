"""Remote sessions: commands of this node's clients that other nodes execute.

A queue's messages are with the node that leads it, definitions are the controller's. A method that
needs either raises `Redirect`. The client then has a remote session on that node, where a proxy
(proxies.py) runs the same frame on a channel of the same number, by the same code. What it answers
comes back in the frames that the client would get: answers are passed on as they are, deliveries
get a tag of this channel.

While an answer is under way the channel waits, as it does for the journal. A command whose node is
not there, or that gets no answer, is carried out anew when the cluster has changed.

Two clients may declare a queue at once, and a node hear of it before another does. A proxy that
would itself need another node asks none: it answers with channel.flow, which has no other use
between nodes, once its node's changes are in force everywhere.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, cast, final

from librt.strings import BytesWriter
from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.core.cluster_api import CONTROLLER, ClusterApi, Redirect
from amqbroker.core.names import queue_resource
from amqbroker.errors import ChannelException, ConnectionException, not_found
from amqbroker.exchanges.base import Table
from amqbroker.message import HELD_ELSEWHERE, LET_GO, Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.groups import key_of, only_key
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.sessions.remote_confirms import ChannelPublisher
from amqbroker.sessions.transaction_buffer import ACK, FAIL, REQUEUE
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method
from amqbroker.wire.replies import Content, read_replies
from amqbroker.wire.writer import append_ack, write_get_ok

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client

# Channel.waiting_position of a channel that waits for another node.
OTHER_NODE: Final = -2
# The other node is told when the client has taken so much more. It sends on until a window of a
# MiB is full (proxies.py).
ROOM_BYTES: Final = 64 * 1024


@final
class RemoteCommand:
    """A command that another node executes. `queue` is set if the node was chosen because it leads
    this queue. `is_asked` is set while the node has it and has not answered."""

    __slots__ = ("is_asked", "method", "node", "queue", "term")

    def __init__(self, node: str, method: Method, queue: Queue | None) -> None:
        self.node = node
        self.method = method
        self.queue = queue
        self.term = term_of(queue)
        self.is_asked = False

    def is_outdated(self) -> bool:
        """Whether the queue's leader knows nothing of this. If the same node leads it anew, it has
        forgotten its consumers, but not what a purge did."""
        queue = self.queue
        if queue is None or queue.leader != self.node:
            return queue is not None
        takes = isinstance(self.method.frame, (m.BasicConsume, m.BasicGet))
        return takes and term_of(queue) != self.term


@final
class RemoteChannel:
    """A channel of the client, as another node has it."""

    __slots__ = ("consumers", "expected", "full", "rejoining", "revoked")

    def __init__(self) -> None:
        # Whose answers come next, None for those of no concern.
        self.expected: deque[RemoteCommand | None] = deque()
        self.consumers: dict[str, ChannelConsumer] = {}
        # Deliveries that the limit of the whole channel has no room for yet.
        self.full: deque[Content] = deque()
        # By consumer: what comes before the answer to this command is from an earlier term.
        self.rejoining: dict[str, RemoteCommand] = {}
        # Tags of deliveries that were revoked (revoked.py), and may still be on their way here.
        self.revoked: set[int] = set()

    def revoke(self, tags: list[int]) -> None:
        """Do not pass these deliveries on to the client."""
        self.revoked.update(tags)
        self.full = deque([each for each in self.full if each.delivery_tag not in self.revoked])

    def is_revoked(self, tag: int) -> bool:
        """Whether the delivery that has just arrived is revoked. Lower tags cannot follow it."""
        found = tag in self.revoked
        self.revoked = {each for each in self.revoked if each > tag}
        return found


@final
class RemoteSession:
    """One client's session on another node."""

    __slots__ = ("_acks", "channels", "client", "closing", "node", "others", "owed")

    def __init__(self, client: Client, node: str, others: ClusterApi) -> None:
        self.client = client
        self.node = node
        self.others = others
        self.channels: dict[int, RemoteChannel] = {}
        # How many channels of a number are closed here, and not yet there: what comes from them is
        # of no concern, though there may be another one of that number.
        self.closing: dict[int, int] = {}
        # Acknowledgements that are to be sent, and before anything else.
        self._acks = BytesWriter()
        # What the client has not taken yet of what came for it.
        self.owed: i64 = 0
        others.open_session(
            node,
            client.id,
            client.name,
            client.host,
            client.user.qualified_name(),
            client.vhost_name,
        )

    def remote_channel(self, channel: Channel) -> RemoteChannel:
        """The channel's counterpart on the other node. If need be it is opened there, with the
        limits that the channel has here."""
        number = int(channel.number)
        remote = self.channels.get(number)
        if remote is None:
            remote = RemoteChannel()
            self.channels[number] = remote
            self.ask(number, m.ChannelOpen(), None)
            if channel.prefetch_default != 0:
                self.ask(number, m.BasicQos(0, int(channel.prefetch_default), False), None)
            if channel.prefetch_global != 0:
                self.ask(number, m.BasicQos(0, int(channel.prefetch_global), True), None)
        return remote

    def rejoin(self, channel: Channel, remote: RemoteChannel, tag: str) -> None:
        """Let a consumer go on with a node that may have led its queue before. What that node sent
        then, and is late, goes to consumers once more: nobody may see it here."""
        frame = m.BasicQos(0, int(channel.prefetch_default), False)
        command = RemoteCommand(self.node, Method(channel.number, frame), None)
        remote.rejoining[tag] = command
        remote.full = deque([each for each in remote.full if each.tag != tag])
        self.ask(int(channel.number), frame, command)

    def ask(self, number: int, frame: Frame, command: RemoteCommand | None) -> None:
        """Send a method that is answered."""
        self.channels[number].expected.append(command)
        self.tell(number, frame)

    def tell(self, number: int, frame: Frame) -> None:
        """Send a method without an answer."""
        self.send_acks()
        self.others.send(self.node, self.client.id, m.encode_method(number, frame))

    def send_acks(self) -> None:
        """Send the acknowledgements that were collected."""
        if len(self._acks) > 0:
            self.others.send(self.node, self.client.id, self._acks.getvalue())
            self._acks.truncate(0)

    def receive(self, data: bytes) -> None:
        """Take the frames that the proxy got for this client."""
        self.owed += len(data)
        for reply in read_replies(data):
            if isinstance(reply, Content):
                number = int(reply.channel)
                channel = self.client.channels.get(number)
                remote = self.channels.get(number)
                if channel is None or remote is None or number in self.closing:
                    continue
                if remote.revoked and remote.is_revoked(int(reply.delivery_tag)):
                    if reply.tag is None:
                        _get_again(channel, remote.expected.popleft())
                elif reply.tag is None:
                    self._got(channel, remote, reply)
                elif reply.tag not in remote.rejoining and (remote.full or channel.is_full()):
                    remote.full.append(reply)
                else:
                    self.deliver(channel, remote, reply)
            elif isinstance(reply, Method):
                self._method(reply)
        self.give_room()

    def give_room(self) -> None:
        """Let the other node send more, as soon as the client takes the bytes that are here."""
        if self.owed >= ROOM_BYTES and self.client.has_room():
            self.others.give_room(self.node, self.client.id, self.owed)
            self.owed = 0

    def deliver(self, channel: Channel, remote: RemoteChannel, content: Content) -> None:
        """Pass a message on to a consumer of this channel."""
        tag = content.tag or ""
        consumer = remote.consumers.get(tag)
        if consumer is None or tag in remote.rejoining:
            # It was cancelled, or has another leader, since this was sent: nobody has seen the
            # message.
            self.settle(int(channel.number), content.delivery_tag, REQUEUE)
            return
        delivery_tag = consumer.write(content.message, content.redelivered)
        if not consumer.no_ack:
            _hold(channel, consumer.queue, content, delivery_tag, consumer)

    def _got(self, channel: Channel, remote: RemoteChannel, content: Content) -> None:
        """Pass on the answer to basic.get."""
        command = remote.expected.popleft()
        if command is None or command.queue is None or channel.remote_command is not command:
            # Another leader was asked meanwhile.
            self.settle(int(channel.number), content.delivery_tag, REQUEUE)
            return
        if command.is_outdated():
            self.settle(int(channel.number), content.delivery_tag, REQUEUE)
            _get_again(channel, command)
            return
        client = self.client
        tag = channel.next_delivery_tag
        channel.next_delivery_tag = tag + 1
        write_get_ok(
            client.output,
            channel.number,
            tag,
            content.redelivered,
            content.message,
            content.count,
            client.payload_size_max,
        )
        client.mark_output()
        if content.redelivered:
            channel.traffic.redelivered += 1
        if cast("m.BasicGet", command.method.frame).no_ack:
            channel.traffic.got_no_ack += 1
        else:
            channel.traffic.got += 1
            _hold(channel, command.queue, content, tag, None)
        _go_on(channel)

    def _method(self, reply: Method) -> None:
        client = self.client
        frame = reply.frame
        number = int(reply.channel)
        if isinstance(frame, m.ConnectionClose):
            client.close(ConnectionException(*_reason(frame)))
            return
        if number in self.closing:
            if isinstance(frame, m.ChannelCloseOk):
                self.closing[number] -= 1
                if self.closing[number] == 0:
                    del self.closing[number]
            return
        channel = client.channels.get(number)
        remote = self.channels.get(number)
        if channel is None or remote is None:
            return
        if isinstance(frame, m.ChannelClose):
            del self.channels[number]
            self.tell(number, m.ChannelCloseOk())
            client.fail_channel(channel, ChannelException(*_reason(frame)))
        elif isinstance(frame, m.BasicCancel):
            tag = frame.consumer_tag or ""
            if remote.consumers.pop(tag, None) is not None:
                client.cancels.tell(channel, tag)
        elif remote.expected:
            command = remote.expected.popleft()
            for tag, boundary in list(remote.rejoining.items()):
                if boundary is command:
                    del remote.rejoining[tag]
            if command is None or channel.remote_command is not command:
                return
            command.is_asked = False
            if isinstance(frame, m.ChannelFlow):
                self._sent_away(channel, command)
            elif command.is_outdated():
                if isinstance(frame, m.BasicConsumeOk):
                    # In case that the leader did it in its new term.
                    self.tell(number, m.BasicCancel(frame.consumer_tag or "", True))
                _begin_anew(channel)
            else:
                self._answered(channel, remote, command, frame)

    def _sent_away(self, channel: Channel, command: RemoteCommand) -> None:
        """Retry a command that the node sent back. If this node is the controller, the command
        waits until all nodes know the same. If the controller has sent it back, it is retried at
        once. Otherwise the controller is asked."""
        others = self.others
        if others.is_controller():
            self.client.broker.sent_away.append(channel)
        elif self.node == others.controller():
            _begin_anew(channel)
        else:
            _start(channel, RemoteCommand(others.controller(), command.method, command.queue))

    def _answered(
        self, channel: Channel, remote: RemoteChannel, command: RemoteCommand, frame: Frame
    ) -> None:
        asked = command.method.frame
        if isinstance(frame, m.QueueDeclareOk):
            channel.last_queue = frame.queue or ""
        elif isinstance(frame, m.BasicConsumeOk):
            assert command.queue is not None
            consume = cast("m.BasicConsume", asked)
            tag = frame.consumer_tag or ""
            arguments: Table = dict(consume.arguments or {})
            priority = arguments.get("x-priority", 0)
            remote.consumers[tag] = ChannelConsumer(
                channel,
                command.queue,
                tag,
                consume.no_ack,
                consume.exclusive,
                priority if isinstance(priority, int) else 0,
                channel.prefetch_default,
                arguments,
            )
        elif isinstance(frame, m.BasicCancelOk):
            remote.consumers.pop(frame.consumer_tag or "", None)
        elif isinstance(frame, m.BasicGetEmpty):
            channel.traffic.got_nothing += 1
        if not getattr(asked, "nowait", False):
            channel.send(frame)
        _go_on(channel)

    def settle(self, number: int, tag: i64, outcome: int) -> None:
        """Settle a message on the other node. After an ACK, `send_acks` must follow."""
        if outcome == ACK:
            append_ack(self._acks, number, tag, False)
        elif outcome == FAIL:
            self.tell(number, m.BasicReject(int(tag), True))
        else:
            self.tell(number, m.BasicNack(int(tag), False, outcome == REQUEUE))


def is_claimed(queue: Queue) -> bool:
    """Whether clients of other nodes keep their messages of this queue when a link breaks. Those
    of other queues are requeued."""
    return queue.placement is not None or queue.groups is not None


def term_of(queue: Queue | None) -> int:
    """The term of a queue's leader; 0 for a queue without mirrors."""
    placement = None if queue is None else queue.placement
    return 0 if placement is None else int(placement.term)


def _hold(
    channel: Channel,
    queue: Queue,
    content: Content,
    tag: i64,
    consumer: ChannelConsumer | None,
) -> None:
    """Keep a message of another node's queue until the client settles it. `deliveries` of the entry
    is the delivery tag on that node."""
    groups = queue.groups
    left = LET_GO if groups is None else only_key(key_of(content.message, groups.header))
    entry = QueueEntry(left, queue.line, content.index)
    entry.queue_id = content.line_id
    entry.deliveries = content.delivery_tag
    entry.delivery_tag = tag
    entry.consumer = consumer
    entry.file = HELD_ELSEWHERE
    if channel.prefetch_global != 0:
        entry.limited = True
        channel.unacked_global += 1
    channel.unacked.add(entry)


def _get_again(channel: Channel, command: RemoteCommand | None) -> None:
    """Repeat a basic.get whose answer cannot be passed on, if the channel still waits for it."""
    if command is not None and channel.remote_command is command:
        command.is_asked = False
        _begin_anew(channel)


def _go_on(channel: Channel) -> None:
    channel.waiting_position = 0
    channel.remote_command = None
    channel.client.run(channel.take_deferred())


def _reason(close: Frame) -> tuple[int, str, int, int]:
    """The code, the explanation, the class and the method of a close method."""
    found = cast("m.ChannelClose", close)
    _, _, explanation = found.reply_text.partition(" - ")
    return found.reply_code or 0, explanation, found.class_id or 0, found.method_id or 0


# What a session calls.


def go(client: Client, method: Method, elsewhere: Redirect) -> None:
    """Let another node execute a command. Raises 404 if that node is gone with the queue."""
    others = client.broker.others
    channel = client.channels[int(method.channel)]
    assert others is not None
    if client.proxy_for:
        channel.reply_when_durable(int(client.broker.journal.position), m.ChannelFlow(False))
        return
    queue = elsewhere.queue
    node = others.controller() if elsewhere.node == CONTROLLER else elsewhere.node
    if queue is not None and queue.durable and not others.can_be_led(queue):
        raise not_found(
            f"home node '{others.name_of(node)}' of durable "
            f"{queue_resource(queue.name, channel.vhost.name)} is down or inaccessible"
        )
    _start(channel, RemoteCommand(node, method, queue))


def _start(channel: Channel, command: RemoteCommand) -> None:
    """Send a command to its node, and let the channel wait for the answer."""
    client = channel.client
    others = client.broker.others
    assert others is not None
    node = command.node
    channel.waiting_position = OTHER_NODE
    channel.remote_command = command
    if not node or node == others.home or not others.is_up(node):
        client.broker.awaiting_others.append(channel)
        return
    follow(client, channel, node, None)
    _ask(client.remote_sessions[node], channel, command)


def _ask(session: RemoteSession, channel: Channel, command: RemoteCommand) -> None:
    """Send a method as the client sent it, except that it is always answered and names its
    queue."""
    frame = command.method.frame
    nowait = getattr(frame, "nowait", False)
    if nowait:
        frame.nowait = False  # type: ignore[attr-defined]  # these methods have it
    if isinstance(frame, (m.QueueBind, m.QueueUnbind)) and not frame.queue:
        frame.queue = channel.last_queue
        frame.routing_key = frame.routing_key or channel.last_queue
    elif isinstance(frame, (m.BasicConsume, m.BasicGet, m.QueuePurge, m.QueueDelete)):
        frame.queue = frame.queue or channel.last_queue
    session.ask(int(channel.number), frame, command)
    command.is_asked = True
    if nowait:
        frame.nowait = True  # type: ignore[attr-defined]


def try_again(broker: Broker) -> None:
    """Retry the commands that wait for another node, as the cluster has changed."""
    channels = broker.awaiting_others
    broker.awaiting_others = []
    for channel in channels:
        _begin_anew(channel)


def all_know(broker: Broker) -> None:
    """Retry the commands that waited until all nodes have applied this controller's changes."""
    channels = broker.sent_away
    broker.sent_away = []
    for channel in channels:
        _begin_anew(channel)


def _begin_anew(channel: Channel) -> None:
    """Retry the command of a channel, unless a node has it already."""
    command = channel.remote_command
    if command is None or command.is_asked:
        return
    channel.waiting_position = 0
    channel.remote_command = None
    channel.client.run([command.method, *channel.take_deferred()])


def heard(client: Client, node: str, data: bytes) -> None:
    """Take bytes from a client's proxy on another node."""
    session = client.remote_sessions.get(node)
    if session is not None:
        session.receive(data)


def lost(client: Client, node: str) -> None:
    """End a client's session on a node that cannot be reached, or that closed it. Its consumers are
    cancelled or detached, and its commands are retried."""
    session = client.remote_sessions.pop(node, None)
    if session is None:
        return
    for number, remote in session.channels.items():
        channel = client.channels.get(number)
        if channel is None:
            continue
        for entry in channel.held():
            if entry.file == HELD_ELSEWHERE and entry.line.queue.leader == node:
                # The next proxy gives its tags to other messages.
                entry.deliveries = 0
        for tag, consumer in remote.consumers.items():
            if consumer.queue.placement is not None and not consumer.queue.deleted:
                channel.detached[tag] = consumer
            else:
                client.cancels.tell(channel, tag)
        command = channel.remote_command
        if command is not None and command.is_asked and command.node == node:
            command.is_asked = False
            client.broker.awaiting_others.append(channel)


def follow(client: Client, channel: Channel, node: str, consumer: ChannelConsumer | None) -> None:
    """Open the channel's counterpart on the node that leads a queue now, and let it have this
    consumer."""
    others = client.broker.others
    assert others is not None
    session = client.remote_sessions.get(node)
    if session is None:
        session = RemoteSession(client, node, others)
        client.remote_sessions[node] = session
    is_known = int(channel.number) in session.channels
    remote = session.remote_channel(channel)
    if consumer is not None:
        remote.consumers[consumer.tag] = consumer
        if is_known:
            session.rejoin(channel, remote, consumer.tag)


def close_channel(channel: Channel) -> None:
    """Close the counterparts of a channel that is closed."""
    number = int(channel.number)
    for session in channel.client.remote_sessions.values():
        if session.channels.pop(number, None) is not None:
            session.closing[number] = session.closing.get(number, 0) + 1
            session.tell(number, m.ChannelClose(200, "", 0, 0))


def end(client: Client) -> None:
    """End all remote sessions of a client that is gone."""
    for session in client.remote_sessions.values():
        session.others.end_session(session.node, client.id)
    client.remote_sessions = {}


def has_room(client: Client) -> None:
    """Let other nodes send more, as the client's socket has taken the bytes that waited."""
    for session in client.remote_sessions.values():
        session.give_room()


def must_have(channel: Channel, tag: str) -> None:
    """Raise Elsewhere if another node has this consumer."""
    for session in channel.client.remote_sessions.values():
        remote = session.channels.get(int(channel.number))
        if remote is not None and tag in remote.consumers:
            raise Redirect(session.node)


def knows(channel: Channel, tag: str) -> bool:
    """Whether another node has a consumer of this tag."""
    number = int(channel.number)
    return tag in channel.detached or any(
        number in session.channels and tag in session.channels[number].consumers
        for session in channel.client.remote_sessions.values()
    )


def limit(channel: Channel, method: m.BasicQos) -> None:
    """Set the channel's limits on other nodes as well."""
    number = int(channel.number)
    for session in channel.client.remote_sessions.values():
        if number in session.channels:
            session.ask(number, method, None)


def settle(channel: Channel, entries: list[QueueEntry], outcome: int) -> list[QueueEntry]:
    """Tell other nodes which of their messages were settled; the entries of this node."""
    own: list[QueueEntry] = []
    released: i64 = 0
    for entry in entries:
        if entry.file != HELD_ELSEWHERE:
            own.append(entry)
            continue
        number = int(channel.number)
        queue = entry.line.queue
        if is_claimed(queue) and channel.client.broker.others is not None:
            channel.client.broker.others.settled(channel.client.id, number, entry, outcome)
        session = channel.client.remote_sessions.get(queue.leader)
        if session is not None and number in session.channels and entry.deliveries != 0:
            session.settle(number, entry.deliveries, outcome)
        if entry.limited:
            entry.limited = False
            released += 1
    if len(own) < len(entries):
        for session in channel.client.remote_sessions.values():
            session.send_acks()
    if released > 0:
        channel.release(released)
    return own


def deliver_full(channel: Channel) -> None:
    """Deliver messages that had to wait, as the channel's limit has room again."""
    number = int(channel.number)
    for session in channel.client.remote_sessions.values():
        remote = session.channels.get(number)
        while remote is not None and remote.full and not channel.is_full():
            session.deliver(channel, remote, remote.full.popleft())


def publish(channel: Channel, queue: Queue, message: Message) -> i64:
    """Publish a message to a queue that another node leads. The answer is that of
    `Queue.publish`."""
    others = channel.client.broker.others
    assert others is not None
    confirms = channel.confirms
    sequence: i64 = 0 if confirms is None else confirms.publish_seq + 1
    if queue.role == ELSEWHERE:
        channel.client.publishes_to = queue.leader
    if channel.publisher is None:
        channel.publisher = ChannelPublisher(channel)
    return others.publish(queue, message, channel.publisher, sequence)
