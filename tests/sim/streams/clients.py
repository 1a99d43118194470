"""The clients of streams. They report to the `History` of each stream."""

from pamqp.commands import Basic, Confirm, Tx

from tests.sim.streams.history import FIRST, NEXT, Subscription
from tests.sim.transactions import Caller
from tests.support.peer import Message

# Publishers write to EVENTS and RECENT, and a transactional consumer of EVENTS writes to RESULTS.
EVENTS, RECENT, RESULTS = "events", "recent", "results"
# A queue whose messages expire into EVENTS.
INBOX = "inbox"
# All bodies have one size, so that retention by size is exact.
BODY_BYTES = 24
FILTER_VALUES = ("red", "blue", None)
FILTERS = (None, None, ("red",), ("blue", None))


def consumer_arguments(subscription):
    """Return the arguments of basic.consume for a subscription."""
    arguments = {"x-stream-offset": subscription.start}
    if subscription.name:
        arguments["x-stream-consumer-name"] = subscription.name
    if subscription.filter is not None:
        arguments["x-stream-filter"] = [value for value in subscription.filter if value]
        arguments["x-stream-match-unfiltered"] = None in subscription.filter
    return arguments


def result_of(body):
    """Return the message that the transactional consumer publishes for an event."""
    return body.rstrip().replace(b">", b"+>").ljust(BODY_BYTES)


class Client(Caller):
    """A client that can publish numbered messages."""

    def __init__(self, workload, name):
        super().__init__(workload)
        self.name, self.histories = name, workload.histories
        self.count = 0

    def new_body(self):
        self.count += 1
        return f"<{self.name}.{self.count}>".encode().ljust(BODY_BYTES)

    def publish(self, stream, body, *, via=None):
        """Publish to a stream, or to the queue `via` that dead-letters to it."""
        history = self.histories[stream]
        history.published(body, self.random.choice(FILTER_VALUES), None if via else self.peer)
        headers = {"x-deduplication-header": body.decode()}
        if value := history.records[body].filter_value:
            headers["x-stream-filter-value"] = value
        # A stream also keeps transient messages.
        properties = Basic.Properties(delivery_mode=self.random.choice((1, 2)), headers=headers)
        self.peer.channel(1).publish(body, key=via or stream, properties=properties)


class Publisher(Client):
    """Publishes with confirms, and repeats unconfirmed messages if the stream deduplicates."""

    opening = (Confirm.Select(),)

    def __init__(self, workload, name):
        super().__init__(workload, name)
        self.waiting, self.to_repeat = {}, []

    def connect(self):
        super().connect()
        for number in list(self.waiting):
            self._repeat_later(*self.waiting.pop(number))
        self.sequence = 0

    def _repeat_later(self, stream, body):
        history = self.histories[stream]
        if history.deduplicates and history.records[body].connection is not None:
            self.to_repeat.append((stream, body))

    def hear(self, item):
        if not isinstance(item, (Basic.Ack, Basic.Nack)):
            return
        tag = item.delivery_tag
        for number in [each for each in self.waiting if each <= tag] if item.multiple else [tag]:
            stream, body = self.waiting.pop(number)
            if isinstance(item, Basic.Ack):
                self.histories[stream].confirmed(body)
            if isinstance(item, Basic.Nack) or self.random.random() < 0.1:
                self._repeat_later(stream, body)

    def act(self, channel):
        if self.random.random() > self.part.publish_rate or len(self.waiting) > 20:
            return
        via = None
        if self.to_repeat and self.random.random() < 0.5:
            stream, body = self.to_repeat.pop(0)
        else:
            stream, body = self.random.choice((EVENTS, EVENTS, RECENT)), self.new_body()
            via = INBOX if stream == EVENTS and self.random.random() < 0.2 else None
        self.sequence += 1
        self.waiting[self.sequence] = stream, body
        self.publish(stream, body, via=via)


class TransactionalPublisher(Client):
    """Publishes to two streams in each transaction."""

    opening = (Tx.Select(),)

    def connect(self):
        super().connect()
        self.committing = {}

    def hear(self, item):
        if isinstance(item, Tx.CommitOk):
            for stream, body in self.committing.items():
                self.histories[stream].confirmed(body)
            self.committing = {}

    def act(self, channel):
        if not self.committing and self.random.random() < self.part.publish_rate / 4:
            self.committing = {stream: self.new_body() for stream in (EVENTS, RECENT)}
            for stream, body in self.committing.items():
                self.publish(stream, body)
            channel.send(Tx.Commit())


class Consumer(Client):
    """A client that keeps one consumer, sometimes replaces it, and settles in any order.

    If `template` is given, every consumer takes its name, start offset and filter from it.
    """

    def __init__(self, workload, stream, template=None):
        super().__init__(workload, "")
        self.history, self.template = workload.histories[stream], template
        self.subscription = None

    def connect(self):
        super().connect()
        # The unsettled messages by delivery tag, and the subscriptions by consumer tag.
        self.held, self.subscriptions = {}, {}
        self.subscription = None
        if self.peer is not None:
            self.peer.send(1, Basic.Qos(prefetch_count=self.random.choice((2, 5, 30))))

    def is_consuming(self):
        """Return whether the client has a consumer that neither side has cancelled."""
        is_connected = self.peer is not None and not self.peer.transport.closed
        return is_connected and self.subscription in self.history.subscriptions

    def subscribe(self):
        if self.template is not None:
            self.subscription = Subscription(*self.template)
        else:
            near_end = max(max(self.history.bodies, default=0) + self.random.randint(-20, 3), 0)
            start = self.random.choice((FIRST, NEXT, NEXT, NEXT, near_end, near_end))
            self.subscription = Subscription(start, self.random.choice(FILTERS))
        self.tag = f"consumer-{len(self.subscriptions)}"
        self.subscriptions[self.tag] = self.subscription
        self.subscribed_at, self.received_at = self.cluster.now, None
        arguments = consumer_arguments(self.subscription)
        consume = Basic.Consume(queue=self.history.name, consumer_tag=self.tag, arguments=arguments)
        self.peer.send(1, consume)

    def hear(self, item):
        if isinstance(item, Basic.ConsumeOk):
            self.history.started(self.subscriptions[item.consumer_tag])
        elif isinstance(item, Message):
            subscription = self.subscriptions[item.method.consumer_tag]
            offset = item.headers["x-stream-offset"]
            self.history.delivered(subscription, offset, item.body)
            self.history.check_flag(subscription, offset, item.redelivered)
            self.part.check_committed(self.history, item.body)
            self.held[item.tag] = subscription, offset
            if subscription is self.subscription:
                self.received_at = self.cluster.now
                self.part.on_delivery(self)
        elif isinstance(item, Basic.Cancel) and item.consumer_tag == self.tag:
            self.part.on_cancel(self)
            self.subscription = None

    def act(self, channel):
        if self.subscription is None:
            self.subscribe()
        elif self.random.random() < 0.006 and self.is_consuming():
            channel.send(Basic.Cancel(consumer_tag=self.tag))
            self.subscription = None
        elif self.held and self.random.random() < 0.4:
            self.answer(channel)

    def answer(self, channel):
        tag, chance = self.random.choice(list(self.held)), self.random.random()
        if chance < 0.1:
            del self.held[tag]
            channel.send(Basic.Nack(tag, requeue=True))
        elif chance < 0.3:
            self.history.settled(*self.held.pop(tag))
            channel.send(Basic.Reject(tag, requeue=False) if chance < 0.15 else Basic.Ack(tag))
        else:
            self.acknowledge_up_to(tag)

    def acknowledge_up_to(self, tag):
        for each in [each for each in self.held if each <= tag]:
            self.history.settled(*self.held.pop(each))
        self.peer.send(1, Basic.Ack(tag, multiple=True))

    def catch_up(self):
        """Read and acknowledge all deliveries, and return whether there were any."""
        if self.peer is None or self.peer.transport.closed or not self.read() or not self.held:
            return False
        self.acknowledge_up_to(max(self.held))
        return True


class TransactionalConsumer(Consumer):
    """Acknowledges events and publishes their results in one transaction."""

    opening = (Tx.Select(),)

    def connect(self):
        super().connect()
        # The results of each commit in flight.
        self.commits = []

    def hear(self, item):
        super().hear(item)
        if isinstance(item, Tx.CommitOk):
            for body in self.commits.pop(0):
                self.histories[RESULTS].confirmed(body)

    def answer(self, channel):
        if not self.commits:
            self.acknowledge_up_to(self.random.choice(list(self.held)))

    def acknowledge_up_to(self, tag):
        offsets = [offset for each, (_, offset) in self.held.items() if each <= tag]
        self.commits.append([result_of(self.history.bodies[offset]) for offset in offsets])
        for body in self.commits[-1]:
            self.publish(RESULTS, body)
        super().acknowledge_up_to(tag)
        self.peer.send(1, Tx.Commit())
