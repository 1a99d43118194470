"""One channel: its state, and the rules for commands that must wait.

States: open; waiting (a reply waits for the journal or the disk, later commands are kept in order);
closing (the broker sent channel.close and ignores everything but the client's close and close-ok).

What a method does is in a module of its class (settling.py, consuming.py, transactions.py, and so
on); handlers.py has which method goes where.

Source: RabbitMQ's `rabbit_channel`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.core.cluster_api import Publisher, must_decide
from amqbroker.core.vhost import Route, VirtualHost
from amqbroker.errors import broken_journal, not_found
from amqbroker.message import Message
from amqbroker.queues.arrivals import Arrivals
from amqbroker.queues.consumers import WaitingGet
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.unacked import Holder, Unacked, forget_limited
from amqbroker.sessions import remote_sessions
from amqbroker.sessions.ack_timeouts import AckWatch
from amqbroker.sessions.confirms import Confirms
from amqbroker.sessions.consumer import ChannelConsumer, left_at
from amqbroker.sessions.remote_sessions import RemoteCommand
from amqbroker.sessions.reply_to import ReplyConsumer
from amqbroker.sessions.teardown import Deliveries
from amqbroker.sessions.transaction_buffer import Transaction
from amqbroker.traffic import Traffic

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client

# What a command costs while it waits, besides its content.
DEFERRED_OVERHEAD_BYTES: Final = 200


# Late answers that one channel may give.
FORGIVEN_MAX: Final = 65_536

# Channel.waiting_position of a channel that waits for messages from disk.
ON_DISK: Final = -1


@final
class Channel(Holder):
    """One channel of one client."""

    __slots__ = (
        "ack_watches",
        "blocks",
        "claimed",
        "client",
        "closing",
        "committing",
        "confirms",
        "confirms_due",
        "confirms_waiting",
        "consumers",
        "deferred",
        "deferred_bytes",
        "deliveries",
        "detached",
        "forgiven",
        "last_address",
        "last_queue",
        "last_route",
        "last_version",
        "next_delivery_tag",
        "number",
        "prefetch_default",
        "prefetch_global",
        "publisher",
        "recovers_until",
        "remote_command",
        "reply_consumer",
        "stopped",
        "traffic",
        "transaction",
        "unacked",
        "unacked_global",
        "vhost",
        "waiting_get",
        "waiting_position",
        "waiting_reply",
    )

    def __init__(self, client: Client, number: i64, vhost: VirtualHost) -> None:
        self.client = client
        self.number: i64 = number
        self.vhost = vhost
        self.closing = False
        self.traffic = Traffic()
        self.next_delivery_tag: i64 = 1
        self.unacked = Unacked()
        # When its unacknowledged messages were delivered; None while there are none.
        self.deliveries: Arrivals | None = None
        self.consumers: dict[str, ChannelConsumer] = {}
        # Consumers whose queue has no leader that can be reached (leader_changes.py).
        self.detached: dict[str, ChannelConsumer] = {}
        # A proxy's: the tags of deliveries that its client got from an earlier leader, by line and
        # index.
        self.claimed: dict[tuple[int, int], int] = {}
        # Of consumers and gets with a timeout; and the tags of deliveries that went back to their
        # queue by that, which the client may still settle.
        self.ack_watches: list[AckWatch] = []
        self.forgiven: dict[int, None] = {}
        # The last delivery that a basic.recover gives back which takes several turns; else 0.
        self.recovers_until: i64 = 0
        # basic.qos: global false is the default of later consumers, global true a limit on the
        # channel.
        self.prefetch_default: i64 = 0
        self.prefetch_global: i64 = 0
        self.unacked_global: i64 = 0
        # Queues that would have had something for a consumer here, but for the channel's limit.
        self.stopped: dict[int, Queue] = {}
        # Grows with every consumer that leaves its queue's line.
        self.blocks: i64 = 0
        self.confirms: Confirms | None = None
        self.confirms_due = False
        self.confirms_waiting = False
        # How other nodes know it.
        self.publisher: Publisher | None = None
        self.transaction: Transaction | None = None
        # The name that an empty queue name stands for.
        self.last_queue = ""
        # The consumer tag and the secret of direct reply-to.
        self.reply_consumer: ReplyConsumer | None = None
        # The route of the last publish, valid while the virtual host has this version.
        self.last_address = b""
        self.last_route: Route | None = None
        self.last_version: i64 = -1
        # A reply that waits until this journal position is durable, and what arrived meanwhile.
        self.waiting_position: i64 = 0
        self.waiting_reply: bytes = b""
        self.committing = False
        # A basic.get that waits for the disk, with the position ON_DISK.
        self.waiting_get: WaitingGet | None = None
        # A command that another node carries out, with the position OTHER_NODE.
        self.remote_command: RemoteCommand | None = None
        self.deferred: list[object] = []
        self.deferred_bytes: i64 = 0

    def send(self, frame: Frame) -> None:
        """Write a method on this channel."""
        self.client.send(self.number, frame)

    def look_at_deliveries(self, now: float) -> None:
        """Once in a while: what was delivered up to now, and is not acknowledged?"""
        if self.unacked.count == 0:
            self.deliveries = None
            return
        if self.deliveries is None:
            self.deliveries = Arrivals()
        self.deliveries.note(now, self.unacked.first_tag(), self.next_delivery_tag)

    def reply_when_durable(self, position: i64, frame: Frame) -> None:
        """Send `frame` once the journal has reached this position; commands that arrive until then
        wait.

        Raises 541 if it never will.
        """
        if self.client.broker.is_durable(position):
            self.send(frame)
            return
        if self.client.broker.journal.broken:
            raise broken_journal()
        self._wait(position, self.client.encode(self.number, frame))

    def wait_until_known(self, position: i64) -> None:
        """Let later commands wait until other nodes know the effect of a command without an
        answer."""
        broker = self.client.broker
        is_known = broker.others is None or broker.is_durable(position)
        if not is_known and not broker.journal.broken:
            self._wait(position, b"")

    def wait(self, position: i64) -> None:
        """Go on with what is deferred once the journal has reached this position."""
        self._wait(position, b"")

    def _wait(self, position: i64, reply: bytes) -> None:
        self.waiting_position = position
        self.waiting_reply = reply
        self.client.broker.waiting.append(self)

    def queue_name(self, name: str) -> str:
        """An empty name means the last queue that this channel declared.

        Raises 404 if there is none.
        """
        if name:
            return name
        if not self.last_queue:
            raise not_found("no previously declared queue")
        return self.last_queue

    def find_queue(self, name: str) -> Queue:
        """The queue of this name. Raises 404, or Elsewhere: another node may have sent a command
        here for a queue that this node hears of only now, and the controller knows all queues."""
        if self.client.proxy_for and name not in self.vhost.queues:
            must_decide(self.client.broker.others)
        return self.vhost.queue(name)

    def confirm(self, position: i64) -> None:
        """Answer the last publish once this journal position is durable; 0 means at the end of the
        turn, REFUSED that a queue had no room for it."""
        confirms = self.confirms
        if confirms is None:
            return
        confirms.add(position)
        self.confirms_changed()

    def confirms_changed(self) -> None:
        """Look at the confirms when the turn is settled."""
        if not self.confirms_due:
            self.confirms_due = True
            self.client.broker.confirming.append(self)

    def settled(self, entry: QueueEntry) -> None:
        """Note that a message is no longer outstanding. The consumer and the channel have room
        again, and the queue may go on. The consumer's own queue comes first."""
        self.returned(entry)
        if entry.limited:
            entry.limited = False
            self.release(1)

    def returned(self, entry: QueueEntry) -> None:
        """Note that a message is no longer outstanding, like `settled`, but leave the channel's
        limit as it is. `release` makes room there."""
        queue = entry.line.queue
        queue.hand_in(entry)
        consumer = entry.consumer
        if consumer is None:
            return
        before = consumer.unacked
        consumer.unacked = before - 1
        if consumer.blocked and before == consumer.prefetch:
            if self.prefetch_global == 0:
                consumer.unblock()
            else:
                # As RabbitMQ, try all that the channel's limit has stopped on this queue.
                self._unblock(queue)

    def release(self, count: i64) -> None:
        """Take this number of deliveries off the count that the channel's limit looks at."""
        was_full = self.is_full()
        self.unacked_global -= count
        if was_full and not self.is_full():
            self.has_room_again()

    def is_full(self) -> bool:
        """Whether the channel's limit allows no more."""
        return self.prefetch_global != 0 and self.unacked_global >= self.prefetch_global

    def forgive(self, entries: list[QueueEntry]) -> None:
        """Remember the tags of deliveries that go back to their queues. The client may still settle
        them, without effect."""
        for entry in entries:
            self.forgiven[entry.delivery_tag] = None
        while len(self.forgiven) > FORGIVEN_MAX:
            del self.forgiven[next(iter(self.forgiven))]

    def has_room_again(self) -> None:
        """Let consumers go on, as the channel's limit was reached and is not any more."""
        self.stopped = {}
        self.unblock_consumers()
        if self.client.remote_sessions:
            remote_sessions.deliver_full(self)

    def unblock_consumers(self) -> None:
        """Let all consumers wait for messages again that are not at their own limit, as the channel
        or its client has room."""
        self._unblock(None)

    def _unblock(self, queue: Queue | None) -> None:
        """Unblock the consumers of one queue, or of all, in the order in which they were
        blocked."""
        back = [
            consumer
            for consumer in self.consumers.values()
            if consumer.blocked
            and not consumer.is_full()
            and (queue is None or consumer.queue is queue)
        ]
        if len(back) > 1:
            back.sort(key=left_at)
        for consumer in back:
            consumer.unblock()

    def requeue(self, entries: list[QueueEntry], failed: bool) -> None:
        """Give outstanding entries back to their queues, each to its place. `failed` is that of
        `Queue.requeue`.

        If the channel's limit has stopped a queue, others get them before it has room again:
        RabbitMQ's `rabbit_channel` tells its limiter last, which tells the queue.
        """
        by_queue: dict[int, list[QueueEntry]] = {}
        queues: list[Queue] = []
        counted = forget_limited(entries)
        self.client.broker.turn.work += len(entries)
        for entry in entries:
            self.returned(entry)
            queue = entry.line.queue
            group = by_queue.get(queue.id)
            if group is None:
                by_queue[queue.id] = [entry]
                queues.append(queue)
            else:
                group.append(entry)
        for queue in queues:
            queue.requeue(by_queue[queue.id], failed)
        if counted > 0:
            for queue in queues:
                if self.consumers and queue.id in self.stopped:
                    queue.serve()
            self.release(counted)

    def defer(self, command: object) -> None:
        """Keep a command until the reply that waits for the journal is sent."""
        self.deferred.append(command)
        size: i64 = DEFERRED_OVERHEAD_BYTES
        if isinstance(command, Message):
            size += len(command.header) + len(command.body)
        self.deferred_bytes += size
        self.client.deferred_bytes += size

    def take_deferred(self) -> list[object]:
        """The commands that were kept, in order; they are the caller's now."""
        deferred = self.deferred
        self.deferred = []
        self.client.deferred_bytes -= self.deferred_bytes
        self.deferred_bytes = 0
        return deferred

    def held(self) -> list[QueueEntry]:
        """The messages that are outstanding, or that a transaction has settled and not
        committed."""
        entries = self.unacked.entries()
        if self.transaction is not None:
            entries.extend(self.transaction.taken())
        return entries

    def replace(self, entries: dict[int, QueueEntry]) -> None:
        """Replace entries that the channel holds by others with the same delivery tags."""
        if not entries:
            return
        self.unacked.replace(entries)
        if self.transaction is not None:
            for settle in self.transaction.settles:
                settle.entries = [
                    entries.get(int(entry.delivery_tag), entry) for entry in settle.entries
                ]

    def loaded(self) -> list[QueueEntry]:
        entries = self.unacked.loaded()
        if self.transaction is not None:
            taken = self.transaction.taken()
            entries.extend([entry for entry in taken if not entry.message.is_absent()])
        return entries

    def let_go(self) -> None:
        self.unacked.take_all()
        self.transaction = None

    def counted_traffic(self) -> Traffic:
        """The counts of this channel up to now."""
        if self.confirms is not None:
            self.traffic.confirmed = self.confirms.answered_count()
            self.traffic.published_confirm = self.confirms.publish_seq
        return self.traffic

    def tear_down(self) -> None:
        """Close the channel: end its consumers, and return its outstanding messages to their
        queues."""
        if not self.client.proxy_for:
            self.vhost.traffic.add(self.counted_traffic())
            self.traffic = Traffic()
        self.take_deferred()
        self.waiting_position = 0
        self.remote_command = None
        self.waiting_get = None
        # Nothing may follow close-ok, and the number may be another channel's by the time the
        # journal is there.
        self.confirms = None
        self.publisher = None
        if self.transaction is not None and not self.transaction.has_begun:
            self.unacked.restore(self.transaction.taken())
            self.transaction = None
        for watch in self.ack_watches:
            watch.stop()
        self.ack_watches = []
        consumers = list(self.consumers.values())
        self.consumers = {}
        self.detached = {}
        for consumer in consumers:
            consumer.leave()
        # What comes back to an auto-delete queue that goes is gone with it, and does not die in it.
        for consumer in consumers:
            self.client.broker.consumer_left(self.vhost, consumer.queue)
        if self.client.remote_sessions:
            remote_sessions.close_channel(self)
        Deliveries(self).go_on()
        if self.reply_consumer is not None:
            self.client.broker.reply_consumers.pop(self.reply_consumer.key, None)
            self.reply_consumer = None
