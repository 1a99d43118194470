"""Decides when a link consumes from its source, and when it acknowledges.

amqbroker requeues a link's messages in order, without counting a delivery attempt. RabbitMQ counts
one, and a quorum queue may reorder them. From such a *fragile* source, a link avoids fetching
messages that it would have to requeue:

- It consumes only as many messages as its limit and a local destination queue have room for.
- Its prefetch count keeps the messages within the window's size, because the source closes a
  connection that is not read. It therefore starts on a backlog with one message, to learn the size.
- An ack makes the source send another message. To lower its prefetch count or to stop, the link
  withholds its acks until no delivery is on its way, and only then cancels its consumer.
- After a broken connection, it waits until the source has noticed. Otherwise new messages would
  overtake those that the old consumer still holds.
"""

import math
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.errors import PRECONDITION_FAILED
from amqbroker.queue_options import TIME_MS_MAX
from amqbroker.queues.consumers import LINK_ARGUMENT
from amqbroker.queues.limits.public import UNLIMITED, room
from amqbroker.queues.link_ids import CONSUMER_ARGUMENT
from amqbroker.rabbitmq_versions import DELAYS_ACKS
from amqbroker.sessions.consume.ack_timeouts import TIMEOUT_ARGUMENT
from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.scripts import RefusedError, Script
from amqbroker.transfer.relay.spec import LinkDriver, LinkSpec, Peer, Subscription, local_queue
from amqbroker.transfer.relay.stream_detection import detect_stream
from amqbroker.transfer.relay.window import WINDOW_BYTES_MAX, Window
from amqbroker.wire import methods as m

PREFETCH_MAX: Final = 0xFFFF
# The interval between checks of the source queue, while it is idle and while messages are moving.
CHECK_INTERVAL_S: Final = 10.0
BUSY_CHECK_INTERVAL_S: Final = 1.0
# After this long without a delivery, none is on its way from a queue that is reported empty.
EMPTY_QUIET_S: Final = 0.25
# The same for any other queue.
QUIET_S: Final = 2.0
# A version 1 classic queue of RabbitMQ 3 stores its acks only after 200 ms without activity.
REST_S: Final = 0.6
# The number of messages between two rests of a shovel that migrates such a queue. A crash of
# RabbitMQ repeats up to this many messages of each queue.
MIGRATION_REST_AFTER: Final = 1000
# The number of messages after which the window's moving average of their sizes has settled.
SIZE_SAMPLE_COUNT: Final = 32
# A server drops a dead connection within this many heartbeat intervals.
HEARTBEATS_TO_NOTICE: Final = 3


@final
class Intake:
    """The consumer of one link. It outlives the connections to the source."""

    def __init__(
        self, broker: Broker, spec: LinkSpec, driver: LinkDriver, window: Window, name: str
    ) -> None:
        """`name` identifies the link to its source, also after a restart or a failover."""
        self.subscription: Subscription | None = None
        # The number of ready messages at the last check. None for a stream.
        self.backlog: int | None = None
        # Whether a requeue at the source costs a delivery attempt or changes the order.
        self.is_fragile = False
        self._broker = broker
        self._spec = spec
        self._driver = driver
        self._window = window
        self._name = name
        self._source = Peer(spec.source.uris[0], {})
        self._wants_link_ids = False
        self._delays_acks = False
        # From RabbitMQ 4.3 on, only quorum queues have a consumer timeout, and accept its argument.
        self._accepts_timeout = True
        self._prefetch_max = spec.prefetch_count or UNLIMITED
        self._prefetch_count = 0
        # Whether the queue survives the loss of its consumer; None until that matters.
        self._survives_cancel: bool | None = None
        self._withheld_since: float | None = None
        self._received = 0
        self._received_at = 0.0
        self._checked_at = 0.0
        self._forwarded_at_check = 0
        self._other_consumers = self._consumer_count = 0
        self._old_consumer_ends_at = 0.0
        self._forwarded_at_rest = 0
        self._resting_since = -math.inf

    def begin(self, subscription: Subscription, source: Peer, wants_link_ids: bool) -> Script[None]:
        """Adopt a source that the driver has prepared."""
        self.subscription, self._source = subscription, source
        self._wants_link_ids = wants_link_ids
        self._delays_acks = source.is_rabbitmq(DELAYS_ACKS)
        self._accepts_timeout = True
        yield from self._classify_source()
        yield from self._measure()

    def on_source_lost(self) -> None:
        """Forget the subscription. Call this before the window is cleared."""
        window = self._window
        if self.is_fragile and self._prefetch_count:
            delay_s = HEARTBEATS_TO_NOTICE * self._source.uri.heartbeat_s
            self._old_consumer_ends_at = self._broker.now + delay_s
        if window.is_full():
            # A server drops a client that does not read.
            self._prefetch_max = min(max(window.count() // 2, 1), PREFETCH_MAX)
        self.subscription = self._withheld_since = None

    def next_script(
        self, connection: LinkConnection, is_wanted: bool, may_start: bool
    ) -> Script[None] | None:
        """Return the script that starts or cancels the consumer, if one is due.

        `may_start` is false while the destination accepts nothing.
        """
        is_wanted = is_wanted and self._window.allowance > 0 and self._driver.wants_messages()
        if is_wanted and self._survives_cancel is None and self._is_short_of_room():
            return self._probe()
        if not connection.is_consuming:
            self._withheld_since = None
            can_start = may_start and self._next_prefetch_count() > 0 and self._is_settled()
            return self._consume() if is_wanted and can_start else None
        if is_wanted and self._has_suitable_prefetch_count():
            self._withheld_since = None
            return None
        if self._withheld_since is None:
            self._withheld_since = self._broker.now
        return self._cancel() if not self._is_careful() or self._is_quiet() else None

    def next_check(self, connection: LinkConnection) -> Script[None] | None:
        """Return the periodic check of the source, if it is due."""
        return self._check(connection) if self.is_check_due() else None

    def is_check_due(self) -> bool:
        """Return whether it is time for the periodic check of the source."""
        position = self._driver.stream_position
        is_busy = self.backlog or self._window.forwarded != self._forwarded_at_check
        is_verifying = position is not None and position.is_verifying
        if is_verifying or self.lacks_room() or self._driver.is_yielding():
            is_busy = True
        interval_s = BUSY_CHECK_INTERVAL_S if is_busy else CHECK_INTERVAL_S
        if self._withheld_since is not None or self._awaits_old_consumer():
            interval_s = EMPTY_QUIET_S
        return self._broker.now >= self._checked_at + interval_s and not self._is_resting()

    def may_acknowledge(self, connection: LinkConnection, is_wanted: bool) -> bool:
        """Return whether the source may be asked for more messages."""
        window = self._window
        if window.received != self._received:
            self._received, self._received_at = window.received, self._broker.now
        if self._is_careful() and connection.is_consuming:
            is_wanted = is_wanted and window.allowance > 0 and self._driver.wants_messages()
            if not (is_wanted and self._has_suitable_prefetch_count()):
                return False
        return not self._is_resting()

    def on_acknowledged(self) -> None:
        """Start a rest if one is due."""
        count, forwarded = self._rest_after(), self._window.forwarded
        if count and forwarded - self._forwarded_at_rest >= count:
            self._forwarded_at_rest, self._resting_since = forwarded, self._broker.now

    def deadline(self) -> float:
        """Return the time at which a wait may end without any input."""
        if self._is_resting():
            return self._rest_ends_at()
        return math.inf if self._withheld_since is None else self._broker.now + EMPTY_QUIET_S / 2

    def watches_room(self) -> bool:
        """Return whether the link must be woken when its destination queue has been served."""
        return self._is_careful() and self._room() != UNLIMITED

    def lacks_room(self) -> bool:
        """Return whether the link fetches nothing because its destination queue is full."""
        return bool(self._survives_cancel) and self._is_careful() and self._room() == 0

    # The prefetch count.

    def _is_careful(self) -> bool:
        # A federated queue must stop fetching as soon as its consumers are busy.
        return self.is_fragile and not self._driver.follows_demand

    def _room(self) -> int:
        """Return how many messages a destination queue on this node accepts now."""
        queue = local_queue(self._broker, self._spec.destination)
        if queue is None or not queue.is_served():
            return UNLIMITED
        return room(queue, self._window.largest_body)

    def _capacity(self) -> int:
        """Return how many unconfirmed messages the link should hold at most."""
        window = self._window
        size = window.mean_size()
        if window.received < SIZE_SAMPLE_COUNT:
            size = max(size, window.largest_body)
        if window.received == 0 and (self.backlog or 0) > 1:
            size = WINDOW_BYTES_MAX
        fitting = max(WINDOW_BYTES_MAX // max(size, 1), 1)
        return min(window.allowance + window.pending, self._room(), fitting)

    def _is_short_of_room(self) -> bool:
        return self._is_careful() and self._capacity() < min(self._prefetch_max, PREFETCH_MAX)

    def _next_prefetch_count(self) -> int:
        count = min(self._prefetch_max, self._window.allowance)
        if self._is_careful() and self._survives_cancel:
            # With half of the capacity, acks can continue while the capacity fluctuates.
            count = min(count, (self._capacity() + 1) // 2)
        return count

    def _has_suitable_prefetch_count(self) -> bool:
        if not (self._is_careful() and self._is_short_of_room()):
            capacity = UNLIMITED
        elif self._survives_cancel is False:
            return True
        else:
            capacity = self._capacity()
        count = self._prefetch_count
        can_grow = count < min(4 * count, self._prefetch_max) <= self._next_prefetch_count()
        return count <= capacity and not (self._is_careful() and self.backlog and can_grow)

    def _probe(self) -> Script[None]:
        """Find out whether the queue is auto-delete, which only a declaration can reveal.

        The flags are compared before the arguments. A queue that may be auto-delete keeps its
        consumer: it is a classic queue, which has no delivery limit.
        """
        assert self.subscription is not None
        if not self._source.can_quote(self.subscription.queue):
            self._survives_cancel = False
            return
        try:
            yield m.QueueDeclare(queue=self.subscription.queue, durable=True)
            self._survives_cancel = True
        except RefusedError as error:
            self._survives_cancel = error.code == PRECONDITION_FAILED and "arg 'x-" in str(error)

    # Waiting.

    def _is_quiet(self) -> bool:
        """Return whether the withheld acks have stopped all deliveries."""
        now, since = self._broker.now, self._withheld_since or 0.0
        if self._window.unacknowledged >= self._prefetch_count:
            return True
        if self.backlog == 0 and self._checked_at > since:
            return now - self._received_at >= EMPTY_QUIET_S or now - since >= QUIET_S
        return self._checked_at - max(self._received_at, since) >= QUIET_S

    def _is_settled(self) -> bool:
        """Return whether no earlier consumer of the link holds messages."""
        if not self._is_careful():
            return True
        return self._window.unacknowledged == 0 and not self._awaits_old_consumer()

    def _awaits_old_consumer(self) -> bool:
        is_possible = self._broker.now < self._old_consumer_ends_at
        return is_possible and self._consumer_count > self._other_consumers

    def _rest_after(self) -> int:
        if self._spec.rest_after is not None:
            return self._spec.rest_after
        is_migration = self.is_fragile and self._spec.destination.keeps_address
        return MIGRATION_REST_AFTER if is_migration and self._delays_acks else 0

    def _rest_ends_at(self) -> float:
        since = self._resting_since
        return min(max(since, self._received_at) + REST_S, since + QUIET_S)

    def _is_resting(self) -> bool:
        return self._broker.now < self._rest_ends_at()

    # Scripts.

    def _classify_source(self) -> Script[None]:
        driver, source = self._driver, self._source
        if (position := driver.tentative_position) is not None:
            is_stream = yield from detect_stream(self._broker, self._spec, source, position)
            driver.stream_position = position if is_stream else None
        self.is_fragile = not source.supports_links and driver.stream_position is None

    def _consume(self) -> Script[None]:
        if self._driver.stream_position is None:
            yield from self._classify_source()
        subscription, position = self.subscription, self._driver.stream_position
        assert subscription is not None
        # Waiting for the destination must not cost a delivery attempt. Heartbeats detect a link
        # that has died.
        timeout = {TIMEOUT_ARGUMENT: TIME_MS_MAX} if self._accepts_timeout else {}
        arguments = {**timeout, **subscription.arguments}
        if position is not None:
            arguments.update(position.subscribe(self._broker.wall_ms()))
        elif self._source.supports_links:
            arguments[LINK_ARGUMENT] = self._name
        if self._wants_link_ids:
            arguments[CONSUMER_ARGUMENT] = True
        self._other_consumers, self._old_consumer_ends_at = self._consumer_count, 0.0
        self._prefetch_count = count = self._next_prefetch_count()
        qos = m.BasicQos(prefetch_count=count if count <= PREFETCH_MAX else 0)
        name, tag = subscription.queue, subscription.consumer_tag
        yield qos
        try:
            yield m.BasicConsume(queue=name, consumer_tag=tag, arguments=arguments)
        except RefusedError as error:
            is_refused = error.code == PRECONDITION_FAILED and f"'{TIMEOUT_ARGUMENT}'" in str(error)
            if not (timeout and is_refused) or TIMEOUT_ARGUMENT in subscription.arguments:
                raise
            self._accepts_timeout = False
            del arguments[TIMEOUT_ARGUMENT]
            yield qos
            yield m.BasicConsume(queue=name, consumer_tag=tag, arguments=arguments)

    def _cancel(self) -> Script[None]:
        assert self.subscription is not None
        yield m.BasicCancel(self.subscription.consumer_tag)
        self._consumer_count = self._other_consumers

    def _check(self, connection: LinkConnection) -> Script[None]:
        yield from self._measure()
        if self._driver.stream_position is not None and connection.is_consuming:
            self._driver.stream_position.on_source_responded(self._broker.now)
        self._driver.is_consuming = connection.is_consuming
        yield from self._driver.check_source() or ()

    def _measure(self) -> Script[None]:
        assert self.subscription is not None
        started_at = self._broker.now
        reply = yield m.QueueDeclare(queue=self.subscription.queue, passive=True)
        # The length of a stream includes the messages that the link has forwarded.
        self.backlog = reply.message_count if self._driver.stream_position is None else None
        self._consumer_count = reply.consumer_count
        self._checked_at = started_at
        self._forwarded_at_check = self._window.forwarded
