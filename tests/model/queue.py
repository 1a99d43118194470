"""The model of a queue: one sorted list of messages, each in exactly one state."""

from collections import Counter
from dataclasses import dataclass, field, fields, replace
from itertools import compress

from tests.model.buckets import Buckets
from tests.model.rules import UNLIMITED, Rules

# The outcome of a delivery whose connection is closed for maintenance.
DISMISSED = "dismissed"

# A waiting message is ready or blocked. The model does not distinguish them: `unblocked` says
# which ones may be delivered.
WAITING = "waiting"
DELAYED = "delayed"
SCHEDULED = "scheduled"
UNACKNOWLEDGED = "unacknowledged"
DEAD_LETTERING = "dead_lettering"
STATES = (WAITING, DELAYED, SCHEDULED, UNACKNOWLEDGED, DEAD_LETTERING)
# A quorum queue keeps a transient message across a restart. The message counts as persistent
# afterwards if it was recovered from the journal, but not if it was in a segment. So a copy that is
# dead-lettered or moved to a classic queue may or may not survive the next restart.
MAYBE = "maybe"

# The phase of a queue that has always had strict priorities, and the one in which a queue that has
# lost them ignores them until it has been empty.
FIRST_PHASE, LAST_PHASE = -1, 14


@dataclass(frozen=True)
class Content:
    """A message as published.

    `death` holds the queue and the reason of its latest dead-lettering, if any.
    """

    body: str
    persistent: bool | str = True  # or MAYBE
    priority: int | None = 0
    ttl: float = UNLIMITED
    not_before: int | None = None  # the time in its header
    has_delivery_time: bool = False  # that header is `x-opt-delivery-time`
    is_task: bool = False  # Celery has sent it
    group: object = None
    id: object = None
    link_id: bytes | None = None  # the id with which it arrived over a link
    death: tuple[str, str] | None = None

    def __repr__(self):
        given = [
            f"{f.name}={v!r}" for f in fields(self)[1:] if (v := getattr(self, f.name)) != f.default
        ]
        return " ".join([self.body, *given])

    def identity(self):
        """Return the body and `death`, which together identify a message within a queue."""
        return self.body, self.death

    def dead(self, queue, reason):
        """Return the dead letter for this message."""
        return replace(self, ttl=UNLIMITED, link_id=None, death=(queue.name, reason))


def group_name(content):
    """Return the name under which the node lists a message's group, which is empty for none."""
    return "" if content.group is None else str(content.group)


@dataclass(eq=False)
class Message:
    """A message in one queue."""

    content: Content
    place: tuple[int, int, int]  # the phase, the negated priority and the arrival number
    expires_at: float
    durable: bool | str  # or MAYBE
    state: str = WAITING
    redelivered: bool = False
    returns: int = 0
    saved_returns: int = 0  # the part of `returns` that must survive a restart
    lost_returns: int = 0  # the unsaved ones that the node has lost, and a mirror may have
    is_count_unseen: bool = False  # it left before the node showed how much of `returns` survived
    offered: bool = False  # it has been offered to consumers, so it may expire
    due_at: float = 0  # the end of its retry delay
    jitter: float = 0  # how much earlier the delay may end, until the node has shown its choice
    is_exempt: bool = False  # it is a due task that length limits ignore until its delivery
    is_released: bool = False  # an operator has made it due, so its schedule no longer applies
    returns_free: bool = False  # a stopped worker is returning it, which is no attempt
    last_tag: int = 0  # the tag of its latest delivery
    has_slot: bool = False  # it counts towards its group's limit
    has_link_id: bool = False  # it arrived with a link id, or the queue assigned one
    window_ids: dict = field(default_factory=dict)  # its remembered ids, with their expiry times
    held_ids: list = field(default_factory=list)  # the ids that it holds until it is finished
    former_ids: list = field(default_factory=list)  # the ids that it held earlier
    was_witnessed: bool = False  # the witness queue got its dead letter before a restart
    is_recovered: bool = False  # it has been through a restart
    may_be_marked: bool = False  # its leader's removal may have marked it as redelivered


@dataclass(eq=False)
class Letter:
    """A dead letter in transit. `target` is set once a full queue has refused it."""

    source: Queue
    message: Message
    content: Content
    key: str
    target: Queue | None = None
    refused_at: float = 0
    attempts: int | None = None

    def route(self):
        """Return the node and the target. Refused dead letters keep their order on each route."""
        return self.source.leader, self.target

    def is_in_line(self):
        """Return whether it waits for room. One that can never fit delays no others."""
        target = self.target
        if not target or target.deleted:
            return bool(target)
        return not (target.rules.refuses and len(self.content.body) > target.rules.max_bytes)

    def may_wait(self):
        """Return whether the dead letter waits if its target queue refuses it.

        A message that was dropped by a length limit does not wait, because its source queue would
        then exceed the limit.
        """
        return self.content.death[1] != "maxlen"

    def may_be_deleted_unseen(self):
        """Return whether the source queue may have been deleted before it sent this dead letter.

        That is possible because expiry and length limits act on a paged-out message only after
        reading it from disk.
        """
        is_by_rule = self.content.death[1] in ("expired", "maxlen")
        return is_by_rule and self.source.deleted and not self.target


@dataclass(eq=False)
class Queue:
    """A queue. `history` lists every set of arguments it has had, the current one last."""

    broker: object = field(repr=False)
    name: str
    history: list[dict]
    durable: bool = True
    auto_delete: bool = False
    owner: int | None = None  # the connection to which it is exclusive
    rules: Rules | None = None
    leader: str = ""  # its node, in a cluster
    has_horizon: bool = False  # a delivery may have to wait for a sync
    is_bound: bool = True
    paused: bool = False
    deleted: bool = False
    messages: list[Message] = field(default_factory=list)
    ids: dict = field(default_factory=dict)  # id -> (expiry time, whether it is durable)
    cleared_ids: list = field(default_factory=list)  # a restart may restore these ids
    consumers: list = field(default_factory=list)
    active: object = None  # the single active consumer
    had_consumer: bool = False
    has_scheduled: bool = False
    buckets: Buckets = field(default_factory=Buckets)
    group_buckets: Buckets = field(default_factory=Buckets)
    # For each group's first deliverable message: how often each other group was served instead.
    passed_over: dict = field(default_factory=dict)
    # Whether the queue has ever been without strict priorities.
    was_switched: bool = False
    has_lost_backoff: bool = False  # the backoff was removed in this step
    arrivals: int = 0
    inherited_arrivals: int = 0  # the number of those that an earlier leader has accepted
    freed: list = field(default_factory=list)  # groups with a slot freed during this step
    departed: list[Content] = field(default_factory=list)  # delivered or expired in this step
    blocked: list[Message] = field(default_factory=list)  # as the node reported before this step

    def having(self, *states):
        """Return the messages in these states, in queue order."""
        return [message for message in self.messages if message.state in states]

    def unblocked(self, contents):
        """Yield, for each of `contents` in order, whether its group has a slot and a token."""
        taken = Counter(each.content.group for each in self.messages if each.has_slot)
        needed = Counter()
        for content in contents:
            taken[content.group] += 1
            needed[content.group] += 1
            if needed[content.group] > self.group_buckets.tokens(content.group, self.broker.now):
                yield False
                continue
            is_free = not self.rules.has_groups or content.group in (None, "")
            yield is_free or taken[content.group] <= self.rules.group_limit

    def candidates(self):
        """Yield the messages that may be delivered next.

        Normally that is only the first unblocked message. If its group was unblocked during this
        step, messages of other groups may have been delivered before it. Groups that take turns
        may be served in any order that `take_tokens` finds fair.
        """
        is_stopped = self.paused or not self.tokens()
        alive = [] if is_stopped else [m for m in self.having(WAITING) if not self.is_overdue(m)]
        passed = set()
        for message in compress(alive, self.unblocked(each.content for each in alive)):
            if message.content.group not in passed:
                yield message
            if message.content.group not in self.freed and not self.rules.takes_turns:
                break
            passed.add(message.content.group)

    def was_blocked(self, message):
        """Return whether a waiting message was blocked by its group until this step."""
        group, waiting = message.content.group, self.having(WAITING)
        before = [m for m in self.messages if m.has_slot] + waiting[: waiting.index(message)]
        taken = sum(each.content.group == group for each in before) + self.freed.count(group)
        return group in self.freed and taken >= self.rules.group_limit

    def next(self):
        """Return the first deliverable message, or None."""
        return next(self.candidates(), None)

    def awaits_commit(self):
        """Return whether the queue delivers a message only once it is stored."""
        needs_replicas = self.rules.is_quorum or self.rules.has_groups
        return self.rules.deduplicates or (needs_replicas and self.broker.is_replicated(self))

    def depends_on_turns(self):
        """Return whether the result of several publishes depends on whether they share a turn.

        Between turns, consumers free capacity. A deduplicating queue also commits its messages
        between turns, and only then applies its rules to them. The model learns only between turns
        which messages are blocked, and so which ones can expire behind them.
        """
        takers = self.consumers if self.rules.has_groups else self.takers()
        return self.may_invert_priorities() or (
            self.rules.refuses and (self.awaits_commit() or takers)
        )

    def may_invert_priorities(self):
        """Return whether a message may be delivered before a more urgent one of the same turn.

        The latter may be uncommitted. With default priorities, an idle consumer also gets a
        message as soon as it arrives.
        """
        is_direct = self.rules.strict_priorities and not self.was_switched and self.takers()
        return is_direct or (self.awaits_commit() and self.rules.has_priorities())

    # Rate limits.

    def tokens(self):
        """Return how many deliveries the rate limit of the whole queue allows now."""
        return self.buckets.tokens(None, self.broker.now)

    def take_tokens(self, message):
        """Count a delivery to a client against the rate limits."""
        self._check_turn(group_name(message.content))
        self.buckets = self.buckets.after_delivery(None, self.broker.now)
        if (group := message.content.group) not in (None, ""):
            self.group_buckets = self.group_buckets.after_delivery(group, self.broker.now)

    def _check_turn(self, served):
        """Check that no group waits for more than the rest of one round and the next round.

        All messages without a group count as one group. If a group's first message leaves without
        a delivery, the next one may be too new for the current round, so its wait starts afresh.
        """
        waiting = [m for m in self.having(WAITING) if not self.is_overdue(m)]
        first = {}
        for message in compress(waiting, self.unblocked(each.content for each in waiting)):
            if self.rules.takes_turns and group_name(message.content) != served:
                first.setdefault(group_name(message.content), message.content.identity())
        self.passed_over = {each: Counter(self.passed_over.get(each)) for each in first.items()}
        for (group, _), counts in self.passed_over.items():
            counts[served] += 1
            assert counts[served] <= 2, f"group {group!r} starves behind group {served!r}"

    # Enqueueing.

    def is_duplicate(self, content, held=()):
        """Return whether the queue remembers the id of this message, or an unfinished message holds
        it. `held` lists the messages that the publisher's channel has yet to settle.
        """
        id = self.rules.id_of(content)
        if id in self.ids and self.ids[id][0] > self.broker.now:
            return True
        return self.holds_id_of(content, held)

    def holds_id_of(self, content, held=()):
        """Return whether an unfinished message other than those in `held` has this message's id."""
        return any(
            self.rules.held_id_of(content) in message.held_ids
            and (message.durable or not self.stores(content))
            and message not in held
            and not (message.state in (WAITING, SCHEDULED) and self.is_overdue(message))
            for message in self.having(WAITING, DELAYED, SCHEDULED, UNACKNOWLEDGED)
        )

    def stores(self, content):
        """Return whether this message would survive a restart."""
        return self.durable and (self.stores_transient() or content.persistent)

    def stores_transient(self):
        return self.rules.is_quorum or self.broker.is_replicated(self)

    def repeats(self, content, earlier):
        """Return whether a message is a duplicate of an earlier one of its transaction."""
        id, held_id = self.rules.id_of(content), self.rules.held_id_of(content)
        if id is not None and id == self.rules.id_of(earlier):
            return True
        is_same = held_id is not None and held_id == self.rules.held_id_of(earlier)
        return is_same and (self.stores(earlier) or not self.stores(content))

    def counted(self):
        """Return the messages that count towards the length limits."""
        return [message for message in self.having(WAITING) if not message.is_exempt]

    def has_limit(self):
        return min(self.rules.max_length, self.rules.max_bytes) < UNLIMITED

    def exceeds_limits(self, contents):
        """Return whether these waiting messages would exceed the length or byte limit."""
        size = sum(len(content.body) for content in contents)
        return len(contents) > self.rules.max_length or size > self.rules.max_bytes

    def refuses(self, *contents):
        """Return whether the queue rejects publishes when full, and has no room for `contents`."""
        waiting = [message.content for message in self.counted()]
        return self.rules.refuses and self.exceeds_limits([*waiting, *self.timed(), *contents])

    def timed(self):
        """Return the scheduled messages that use room in a queue that refuses publishes."""
        return [] if self.rules.has_schedule else [each.content for each in self.having(SCHEDULED)]

    def may_have_schedule(self):
        return self.rules.has_schedule or self.has_scheduled

    def schedules(self, content):
        obeys = self.rules.is_quorum if content.has_delivery_time else self.rules.has_schedule
        return obeys and (content.not_before or 0) > self.broker.now

    def refuses_commit(self, contents, taken=0):
        """Return whether one of a commit's messages finds the queue full, if consumers take the
        first `taken`. A scheduled message needs room, but uses none with `schedule-header`.
        """
        kept = []
        for content in contents:
            if taken and not self.schedules(content):
                taken -= 1
            elif self.refuses(*kept, content):
                return True
            elif not (self.schedules(content) and self.rules.has_schedule):
                kept.append(content)
        return self.refuses(*kept)

    def must_refuse(self, content):
        """Return whether the queue must refuse the message in every order of events.

        A deduplicating queue without groups may count the free capacity of its consumers as room
        while its messages are uncommitted.
        """
        counts_on_takers = self.awaits_commit() and not self.rules.has_groups
        room = sum(consumer.room() for consumer in self.takers()) if counts_on_takers else 0
        left = [each.content for place, each in enumerate(self.counted()) if place >= room]
        return self.rules.refuses and self.exceeds_limits([*left, *self.timed(), content])

    def has_room_for(self, content):
        """Return whether the message fits.

        If the queue is full, first drop expired messages, including those queued behind blocked
        messages.
        """
        if self.refuses(content):
            self.expire(also_new=True, behind=self.blocked)
        return not self.refuses(content)

    def publish(self, content, held=()):
        """Handle a publish. Return False if it is nacked."""
        if self.is_duplicate(content, held):
            return True
        if self.has_room_for(content):
            self.append(content)
            return True
        return self.refuse(content)

    def refuse(self, content):
        if self.rules.buries_refused:
            self.die(self._insert(content), "maxlen")
        return False

    def append(self, content):
        """Enqueue a message regardless of deduplication and limits."""
        message = self._insert(content)
        if self.schedules(content):
            message.state, self.has_scheduled = SCHEDULED, True
            # The queue's TTL starts when the message is due, and its own when it arrives.
            own_deadline = self.broker.now + content.ttl
            message.expires_at = min(own_deadline, content.not_before + self.rules.ttl)
            if content.is_task and self.had_consumer:
                message.expires_at = UNLIMITED
            message.due_at = min(content.not_before, message.expires_at)
        message.has_link_id = self.rules.has_link_ids or content.link_id is not None
        if (id := self.rules.id_of(content)) is not None:
            self._remember(id, message)
        if (id := self.rules.held_id_of(content)) is not None:
            self._hold(id, message)
            if message.durable == MAYBE:
                self.broker.doubtful_ids.append(id)
        return message

    def _hold(self, id, message):
        """Let a message take an id over from any other."""
        for other in self.messages:
            if id in other.held_ids and other is not message:
                other.held_ids = [each for each in other.held_ids if each != id]
                other.former_ids = [*other.former_ids, id]
        message.held_ids = [*message.held_ids, id]

    def _remember(self, id, message):
        on_disk = message.durable or self.ids.get(id, (0, False))[1]
        self.ids[id] = (self.broker.now + self.rules.id_ttl, on_disk)
        message.window_ids = message.window_ids | {id: self.ids[id][0]}

    def hold_ids(self):
        """Let each message hold those of its ids that the queue still remembers."""
        for message in self.messages if self.rules.holds_ids else ():
            known = [id for id, until in message.window_ids.items() if until > self.broker.now]
            for id in known:
                self._hold(id, message)
        for message in self.messages if self.rules.holds_ids else ():
            # The node may still have the record of an id that a message held before.
            self.broker.doubtful_ids += [i for i in message.former_ids if i not in message.held_ids]

    def _release_ids(self):
        """End the mode `until-finished`. With a deduplication window, each id starts a new one."""
        for message in self.messages:
            for id in message.held_ids if self.rules.has_publisher_ids else ():
                self._remember(id, message)
            # The node may also remember an id that a newer message has taken over.
            self.broker.doubtful_ids += message.former_ids
            message.former_ids, message.held_ids = message.former_ids + message.held_ids, []

    def _next_phase(self):
        """Return a new message's phase, which keeps it behind those from before a switch."""
        is_on = self.rules.strict_priorities
        if is_on and not self.was_switched:
            return FIRST_PHASE
        places = [each.place for each in self.messages]
        phase = max([0, *(place[0] for place in places)])
        if phase != LAST_PHASE and any(place[0] < 0 and place[1] != -4 for place in places):
            return FIRST_PHASE if is_on else LAST_PHASE
        return phase if phase == LAST_PHASE else phase + (phase % 2 != is_on)

    def _insert(self, content):
        self.arrivals += 1
        phase = self._next_phase()
        # The odd phases have priorities.
        lowest = min((-m.place[1] for m in self.messages if m.place[0] == phase), default=UNLIMITED)
        priority = 0 if phase == LAST_PHASE else self.rules.priority_of(content, lowest)
        place = (phase, -priority, self.arrivals)
        expires_at = self.broker.now + min(content.ttl, self.rules.ttl)
        message = Message(content, place, expires_at, self.stores_transient() or content.persistent)
        self.messages.append(message)
        self.messages.sort(key=lambda each: each.place)
        return message

    # Delivery, removal and requeueing.

    def hand_out(self, message):
        """Mark a message as taken by a client or an operator."""
        message.state, message.offered, message.has_slot = UNACKNOWLEDGED, True, True
        message.is_exempt = False

    def remove(self, message, *, is_late=False):
        """Remove a message.

        With `is_late`, the node may deliver other messages before it unblocks this message's group.
        """
        is_late = is_late or message.state != UNACKNOWLEDGED
        if self.rules.has_groups and message.has_slot and is_late:
            self.freed += [message.content.group] if message.content.group else []
        if not self.deleted:
            self.messages.remove(message)

    def die(self, message, reason):
        """Drop or dead-letter a message. It stays in the queue until its dead letter has
        arrived."""
        self.departed += [message.content] if message.state == WAITING else []
        if self.deleted or not self.rules.dead_letters_to:
            self.remove(message)
            return
        message.state, message.is_exempt = DEAD_LETTERING, False
        content = message.content.dead(self, reason)
        letter = Letter(self, message, content, self.rules.dead_letters_to)
        if self.rules.records_attempts:
            letter.attempts = message.returns + (reason == "rejected")
        self.broker.letters.append(letter)

    def take_back(self, messages, how):
        """Requeue unacknowledged messages. `how` is FAILED, RETURNED or DISMISSED."""
        if self.deleted:
            return
        at_once = []
        for message in messages:
            message.redelivered = True
            if how == DISMISSED or message.returns_free:
                message.returns_free = False
                at_once.append(message)
                continue
            # A worker only holds a task until its time, which is no attempt.
            early_ms = (
                message.content.not_before - self.broker.now if message.content.is_task else 0
            )
            message.returns += not (early_ms > 0 and self.rules.counts_returns)
            if message.returns > self.rules.delivery_limit:
                self.die(message, "delivery_limit")
                continue
            message.saved_returns = message.returns if self.rules.counts_returns else 0
            if delay := self.rules.delay(max(message.returns, 1), how):
                self._delay(message, delay, at_most=early_ms if early_ms > 0 else UNLIMITED)
            else:
                at_once.append(message)
        self.put_back(at_once)

    def _delay(self, message, delay, at_most=UNLIMITED):
        shortest, longest = (min(each, at_most) for each in self.rules.delay_range(delay))
        message.state, message.due_at = DELAYED, self.broker.now + longest
        message.jitter = longest - shortest

    def put_back(self, messages):
        """Requeue messages at their original positions. Each may overflow a drop-head queue."""
        for message in messages:
            message.state, message.has_slot = WAITING, False
        if not self.broker.drops_late(self):
            self.drop_head(at_most=len(messages), ignored=self.broker.uncommitted(self))

    def end_delays(self, until=UNLIMITED):
        """End the retry delays that are due by `until`, and return their number."""
        due = [message for message in self.having(DELAYED) if message.due_at <= until]
        self.put_back(due)
        return len(due)

    def pass_time(self, now):
        """Expire delayed messages, and end the retry delays that are due."""
        self.expire_delayed()
        self.end_delays(now)

    def end_schedules(self, view):
        """Make the due scheduled messages ready, and return whether any has changed its state.

        One that expires before its time dies instead, but may wait until it reaches the head.
        """
        scheduled = self.having(SCHEDULED)
        for message in [each for each in scheduled if each.due_at <= self.broker.now]:
            if message.due_at < message.expires_at:
                self._make_due(message)
            elif not (view.find(self, SCHEDULED, message) and view.messages[self.name, WAITING]):
                self.die(message, "expired")
        return scheduled != self.having(SCHEDULED)

    def revive(self, message):
        """Undo a death at a restart. A task is rescued if its first worker has arrived since."""
        message.state, message.has_slot, content = WAITING, False, message.content
        if (
            message in self.tasks()
            and self.had_consumer
            and not message.is_released
            and message.expires_at < content.not_before
        ):
            message.expires_at, message.due_at = UNLIMITED, content.not_before
            message.state = SCHEDULED if self.schedules(content) else WAITING

    def _make_due(self, message):
        message.state, message.offered = WAITING, True
        message.is_exempt = message.content.is_task and self.has_limit() and self.had_consumer

    def release(self, message):
        """Make a scheduled message due now, which starts the queue's TTL."""
        self._make_due(message)
        message.is_released = True
        if message.expires_at < UNLIMITED:
            message.expires_at = min(message.expires_at, self.broker.now + self.rules.ttl)

    def is_claimed(self):
        """Return whether consumers have room for all waiting messages, which then do not count."""
        room = min(sum(consumer.room() for consumer in self.takers()), self.tokens())
        return not self.rules.has_groups and 0 < len(self.having(WAITING)) <= room

    def purge(self, states=(WAITING, DELAYED, SCHEDULED)):
        """Drop the waiting and delayed messages and the refused dead letters, and return their
        number."""
        refused = [each for each in self.broker.letters if each.source is self and each.target]
        purged = self.having(*states) + [each.message for each in refused]
        self.broker.letters = [each for each in self.broker.letters if each not in refused]
        for message in purged:
            self.remove(message)
        return len(purged)

    # Rules.

    def set_rules(self, rules):
        """Apply changed arguments or policies."""
        before, self.rules = self.rules or rules, rules
        self.buckets = self.buckets.changed(*rules.rate, self.broker.now)
        self.group_buckets = self.group_buckets.changed(*rules.group_rate, self.broker.now)
        self.passed_over = self.passed_over if rules.takes_turns else {}
        self.was_switched |= not rules.strict_priorities
        if rules.is_quorum and not before.is_quorum:
            self.ids = {id: (known[0], True) for id, known in self.ids.items()}
            for message in self.messages:
                message.durable = True
        if before.holds_ids and not rules.holds_ids:
            self._release_ids()
        elif not before.holds_ids:
            self.hold_ids()
        if not rules.deduplicates:
            self.cleared_ids += self.ids
            self.ids = {}
        for message in self.messages:
            message.has_slot &= rules.has_groups == before.has_groups
            message.saved_returns *= rules.counts_returns
            message.window_ids = message.window_ids if rules.deduplicates else {}
        may_be_longer = rules.backoff() != before.backoff() or before.ignores_backoff
        if not (rules.retries or rules.ignores_backoff):
            self.has_lost_backoff |= before.retries or before.ignores_backoff
        if rules.retries and may_be_longer and not rules.ignores_backoff:
            for message in self.having(DELAYED):
                delay = rules.delay(message.returns, rules.retry_type)
                if message.due_at > self.broker.now + rules.delay_range(delay)[1]:
                    self._delay(message, delay)
        if rules.has_groups and not before.has_groups:
            self.end_delays()

    def end_delays_without_backoff(self):
        """End all retry delays if the backoff was removed. Return whether any ended."""
        is_due, self.has_lost_backoff = self.has_lost_backoff, False
        return is_due and self.end_delays() > 0

    def has_expired(self, message):
        return message.expires_at <= self.broker.now

    def is_overdue(self, message):
        """Return whether a message has expired and was already offered to consumers."""
        return message.offered and self.has_expired(message)

    def expire_delayed(self):
        """Expire delayed messages, wherever they are in the queue."""
        for message in filter(self.has_expired, self.having(DELAYED)):
            may_be_unread = self.broker.pages and self.may_have_schedule() and message.is_recovered
            if may_be_unread and self.broker.order.deviates():
                # Its header could extend its deadline, so the node reads it at the head.
                self.put_back([message])
            else:
                self.die(message, "expired")

    def is_exempt_from_ttl(self, message):
        has_ttl = min(self.rules.ttl, message.content.ttl) < UNLIMITED
        return has_ttl and message.expires_at == UNLIMITED and message in self.tasks()

    def tasks(self):
        return [m for m in self.having(WAITING) if m.content.is_task and self.rules.has_schedule]

    def expire(self, *, also_new=False, behind=(), kept=()):
        """Drop expired messages from the head of the queue, looking past the messages in `behind`.

        Messages that have not been offered to consumers yet expire only with `also_new`. With
        strict priorities, each priority has a head of its own. Those in `kept` count as live.
        """
        live_heads = set()
        for message in [each for each in self.having(WAITING) if each not in behind]:
            if self.is_exempt_from_ttl(message):
                continue
            head = None if self.rules.max_priority else message.place[:2]
            is_live = not self.has_expired(message) or message in kept
            if is_live or not (message.offered or also_new):
                live_heads.add(head)
            elif head not in live_heads:
                self.die(message, "expired")

    def drop_head(self, at_most=UNLIMITED, ignored=()):
        """Drop messages from the head while a drop-head queue is over its limits. Return the
        count."""
        waiting, dropped = [] if self.rules.refuses else self.counted(), 0
        waiting = [each for each in waiting if each not in ignored]
        while dropped < at_most and self.exceeds_limits([each.content for each in waiting]):
            dropped += 1
            victim = self._first_to_drop(waiting)
            waiting.remove(victim)
            self.die(victim, "maxlen")
        return dropped

    def _first_to_drop(self, waiting):
        """Return the oldest message with default priorities, and otherwise the head.

        The node has only approximate ages for messages from before a restart or a new leader.
        """
        if not self.rules.has_default_priorities():
            return waiting[0]
        heads = {each.place[:2]: each for each in reversed(waiting)}
        oldest, *others = sorted(heads.values(), key=lambda each: each.place[2])
        for other in others:
            is_inherited = other.is_recovered or other.place[2] <= self.inherited_arrivals
            if is_inherited and self.broker.order.deviates():
                return other
        return oldest

    def apply_rules(self):
        """Apply expiry and length limits, after consumers have taken what they can."""
        # Act as if messages arrived one at a time. A limit of 0 takes precedence over expiry.
        if not (self.rules.max_length and self.rules.max_bytes):
            self.drop_head()
        self.expire(also_new=True)
        while self.drop_head(at_most=1):
            # The limit sets aside the exempt tasks that it passes.
            passed = [m for m in self.tasks() if m.is_exempt and not self.has_expired(m)]
            is_passed = passed and self.broker.order.deviates()
            self.expire(also_new=True, behind=passed if is_passed else ())
        for message in self.messages:
            message.offered = True

    # Consumers.

    def takers(self):
        """Return the consumers that can receive a message now."""
        is_stopped = self.paused or not self.tokens()
        return [] if is_stopped else [consumer for consumer in self.eligible() if consumer.room()]

    def eligible(self):
        """Return the consumers that are not on standby."""
        return [self.active] if self.rules.single_consumer and self.active else self.consumers

    def allows_one_worker(self):
        return self.rules.single_consumer or self.rules.has_groups

    def is_locked(self):
        """Return whether the queue has an exclusive consumer."""
        return any(consumer.exclusive for consumer in self.consumers)

    def add(self, consumer):
        """Add a consumer."""
        self.consumers.append(consumer)
        self.had_consumer = True
        self.active = self.active or consumer

    def dismiss(self, consumer):
        """Remove a consumer. If it was active, the oldest one with the highest priority takes
        over."""
        self.consumers.remove(consumer)
        del consumer.channel.consumers[consumer.tag]
        if self.active is consumer:
            self.active = max(self.consumers, key=lambda each: each.priority, default=None)
