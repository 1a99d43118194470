"""The model of a queue: one sorted list of messages, each in exactly one state."""

from collections import Counter
from dataclasses import dataclass, field, fields, replace
from itertools import compress

from tests.model.rules import UNLIMITED, Rules

# A waiting message is ready or blocked. The model does not keep these apart: `unblocked` says
# which ones may be delivered.
WAITING = "waiting"
DELAYED = "delayed"
UNACKNOWLEDGED = "unacknowledged"
DEAD_LETTERING = "dead_lettering"
STATES = (WAITING, DELAYED, UNACKNOWLEDGED, DEAD_LETTERING)


@dataclass(frozen=True)
class Content:
    """A message as it was published. `death` is the queue where it died last, and the reason."""

    body: str
    persistent: bool = True
    priority: int = 0
    ttl: float = UNLIMITED
    group: object = None
    id: object = None
    death: tuple[str, str] | None = None

    def __repr__(self):
        given = [
            f"{f.name}={v!r}" for f in fields(self)[1:] if (v := getattr(self, f.name)) != f.default
        ]
        return " ".join([self.body, *given])

    def identity(self):
        """The body and the last death, which no other message of a queue has."""
        return self.body, self.death

    def dead(self, queue, reason):
        """The dead letter of this message."""
        return replace(self, ttl=UNLIMITED, death=(queue.name, reason))


@dataclass(eq=False)
class Message:
    """A message in one queue."""

    content: Content
    place: tuple[int, int]
    expires_at: float
    durable: bool
    state: str = WAITING
    redelivered: bool = False
    returns: int = 0
    saved_returns: int = 0  # so many outlive a restart for sure
    offered: bool = False  # consumers have had their chance, so it may expire
    due_at: float = 0  # the end of its delay
    has_slot: bool = False  # it counts for the limit of its group


@dataclass(eq=False)
class Letter:
    """A dead letter on its way. Once a full `target` has refused it, it waits for that queue."""

    source: "Queue"
    message: Message
    content: Content
    key: str
    target: "Queue | None" = None
    refused_at: float = 0

    def may_wait(self):
        """Whether it waits if it is refused. It must not break the limit of its own queue."""
        return self.content.death[1] != "maxlen"


@dataclass(eq=False)
class Queue:
    """A queue. `history` has all arguments that it has had, the present ones last."""

    broker: object = field(repr=False)
    name: str
    history: list[dict]
    durable: bool = True
    auto_delete: bool = False
    owner: int | None = None  # the connection to which it is exclusive
    rules: Rules | None = None
    paused: bool = False
    deleted: bool = False
    messages: list[Message] = field(default_factory=list)
    ids: dict = field(default_factory=dict)  # until when each is remembered, and if on disk
    consumers: list = field(default_factory=list)
    active: object = None  # the consumer that is served if only one is
    had_consumer: bool = False
    arrivals: int = 0
    freed: list = field(default_factory=list)  # groups that got a slot in the course of this step
    departed: list[Content] = field(default_factory=list)  # delivered or expired in this step
    blocked: list[Message] = field(default_factory=list)  # as the node showed before this step

    def having(self, *states):
        """The messages in these states, in the order of the queue."""
        return [message for message in self.messages if message.state in states]

    def unblocked(self, contents):
        """For each of these messages, whether its group has room if all before it go first."""
        taken = Counter(each.content.group for each in self.messages if each.has_slot)
        for content in contents:
            taken[content.group] += 1
            is_free = not self.rules.has_groups or content.group in (None, "")
            yield is_free or taken[content.group] <= self.rules.group_limit

    def candidates(self):
        """The messages of which a client gets one next. That is the first unblocked one, unless its
        group was freed only in the course of this step. None overtakes one of its own group."""
        alive = [] if self.paused else [m for m in self.having(WAITING) if not self.is_overdue(m)]
        passed = set()
        for message in compress(alive, self.unblocked(each.content for each in alive)):
            if message.content.group not in passed:
                yield message
            if message.content.group not in self.freed:
                break
            passed.add(message.content.group)

    def was_blocked(self, message):
        """Whether a waiting message has its turn only by a slot that was freed in this step."""
        group, waiting = message.content.group, self.having(WAITING)
        before = [m for m in self.messages if m.has_slot] + waiting[: waiting.index(message)]
        taken = sum(each.content.group == group for each in before) + self.freed.count(group)
        return group in self.freed and taken >= self.rules.group_limit

    def next(self):
        """The message that a client gets next, or None."""
        return next(self.candidates(), None)

    def depends_on_turns(self):
        """Whether it matters if new messages come in one turn: between two turns consumers make
        room, and a deduplicating queue has its messages on disk, so that its rules apply."""
        if self.rules.deduplicates:
            return self.rules.refuses or self.rules.max_priority
        return self.rules.refuses and self.takers()

    # In.

    def is_duplicate(self, content):
        """Whether the id of a published message is remembered."""
        return content.id in self.ids and self.ids[content.id][0] > self.broker.now

    def exceeds_limits(self, contents):
        """Whether so many waiting messages would be too many, or too large."""
        size = sum(len(content.body) for content in contents)
        return len(contents) > self.rules.max_length or size > self.rules.max_bytes

    def refuses(self, *contents):
        """Whether the queue has no room for these, and makes none."""
        waiting = [message.content for message in self.having(WAITING)]
        return self.rules.refuses and self.exceeds_limits([*waiting, *contents])

    def must_refuse(self, content):
        """Whether the queue has no room even if consumers take what they may. A deduplicating queue
        without groups counts on that while the messages wait for the disk."""
        counts_on_takers = self.rules.deduplicates and not self.rules.has_groups
        room = sum(consumer.room() for consumer in self.takers()) if counts_on_takers else 0
        left = [each.content for place, each in enumerate(self.having(WAITING)) if place >= room]
        return self.rules.refuses and self.exceeds_limits([*left, content])

    def has_room_for(self, content):
        """Whether the queue takes a message. Expired ones give way to it, also behind blocked
        ones."""
        if self.refuses(content):
            self.expire(also_new=True, behind=self.blocked)
        return not self.refuses(content)

    def publish(self, content):
        """Take a message of a publisher; False if that gets a nack."""
        if self.is_duplicate(content):
            return True
        if self.has_room_for(content):
            self.append(content)
            return True
        if self.rules.buries_refused:
            self.die(self._insert(content), "maxlen")
        return False

    def append(self, content):
        """Take a message, whatever its id and the limits are."""
        message = self._insert(content)
        if self.rules.deduplicates and content.id not in (None, ""):
            on_disk = message.durable or self.ids.get(content.id, (0, False))[1]
            self.ids[content.id] = (self.broker.now + self.rules.id_ttl, on_disk)

    def _insert(self, content):
        self.arrivals += 1
        place = (-min(content.priority, self.rules.max_priority), self.arrivals)
        expires_at = self.broker.now + min(content.ttl, self.rules.ttl)
        message = Message(content, place, expires_at, content.persistent or self.rules.is_quorum)
        self.messages.append(message)
        self.messages.sort(key=lambda each: each.place)
        return message

    # Out, and back.

    def hand_out(self, message):
        """A client or an operator takes a message."""
        message.state, message.offered, message.has_slot = UNACKNOWLEDGED, True, True

    def remove(self, message, *, is_late=False):
        """A message is gone for good. If its ack `is_late`, others may be delivered before that."""
        is_late = is_late or message.state != UNACKNOWLEDGED
        if self.rules.has_groups and message.has_slot and is_late:
            self.freed += [message.content.group] if message.content.group else []
        if not self.deleted:
            self.messages.remove(message)

    def die(self, message, reason):
        """A message leaves without an ack. It stays until its dead letter has arrived."""
        self.departed += [message.content] if message.state == WAITING else []
        if self.deleted or not self.rules.dead_letters_to:
            self.remove(message)
            return
        message.state = DEAD_LETTERING
        content = message.content.dead(self, reason)
        self.broker.letters.append(Letter(self, message, content, self.rules.dead_letters_to))

    def take_back(self, messages, how):
        """Unacknowledged messages come back, as "failed" or as "returned"."""
        if self.deleted:
            return
        at_once = []
        for message in messages:
            message.redelivered = True
            message.returns += 1
            if message.returns > self.rules.delivery_limit:
                self.die(message, "delivery_limit")
                continue
            message.saved_returns = message.returns if self.rules.counts_returns else 0
            if delay := self.rules.delay(message.returns, how):
                message.state, message.due_at = DELAYED, self.broker.now + delay
            else:
                at_once.append(message)
        self.put_back(at_once)

    def put_back(self, messages):
        """Messages wait at their places again. If that is too much, as many go from the head."""
        for message in messages:
            message.state, message.has_slot = WAITING, False
        self.drop_head(at_most=len(messages))

    def end_delays(self, until=UNLIMITED):
        """The delays end that last until then at most; their number."""
        due = [message for message in self.having(DELAYED) if message.due_at <= until]
        self.put_back(due)
        return len(due)

    def purge(self):
        """Drop the waiting and the delayed messages; their number."""
        purged = self.having(WAITING, DELAYED)
        for message in purged:
            self.remove(message)
        return len(purged)

    # Rules.

    def set_rules(self, rules):
        """Other arguments or policies apply."""
        before, self.rules = self.rules or rules, rules
        if not rules.deduplicates:
            self.ids = {}
        for message in self.messages:
            message.has_slot &= rules.has_groups == before.has_groups
            message.saved_returns *= rules.counts_returns
        if rules.shortens_delays_of(before) or (rules.has_groups and not before.has_groups):
            self.end_delays()

    def has_expired(self, message):
        """Whether the time to live of a message is over."""
        return message.expires_at <= self.broker.now

    def is_overdue(self, message):
        """Whether a message has expired after consumers had their chance."""
        return message.offered and self.has_expired(message)

    def expire_delayed(self):
        """Delayed messages go as soon as they have expired."""
        for message in filter(self.has_expired, self.having(DELAYED)):
            self.die(message, "expired")

    def expire(self, *, also_new=False, behind=()):
        """Expired messages go from the head, which may be `behind` some others. New ones are
        offered to consumers first."""
        for message in [each for each in self.having(WAITING) if each not in behind]:
            if not self.has_expired(message) or not (message.offered or also_new):
                break
            self.die(message, "expired")

    def drop_head(self, at_most=UNLIMITED):
        """Messages above the limits go from the head, unless the queue refuses new ones instead.
        The answer is their number."""
        waiting, dropped = [] if self.rules.refuses else self.having(WAITING), 0
        while dropped < at_most and self.exceeds_limits([each.content for each in waiting]):
            self.die(waiting.pop(0), "maxlen")
            dropped += 1
        return dropped

    def apply_rules(self):
        """Consumers have taken what they can: drop what has expired or is too much."""
        # As if each had come alone. A limit of 0 drops even a message that has expired.
        if not (self.rules.max_length and self.rules.max_bytes):
            self.drop_head()
        self.expire(also_new=True)
        while self.drop_head(at_most=1):
            self.expire(also_new=True)
        for message in self.messages:
            message.offered = True

    # Consumers.

    def takers(self):
        """The consumers that may take a message now."""
        served = [self.active] if self.rules.single_consumer and self.active else self.consumers
        return [] if self.paused else [consumer for consumer in served if consumer.room()]

    def add(self, consumer):
        """A consumer comes."""
        self.consumers.append(consumer)
        self.had_consumer = True
        self.active = self.active or consumer

    def dismiss(self, consumer):
        """A consumer goes. The highest priority becomes active, then the oldest consumer."""
        self.consumers.remove(consumer)
        del consumer.channel.consumers[consumer.tag]
        if self.active is consumer:
            self.active = max(self.consumers, key=lambda each: each.priority, default=None)
