"""The model of the broker: its queues and channels, and the consequences of each step.

`settle` takes a `View` of the real node and adopts the node's outcome where the documentation
allows several:

- the order of the events that one step sets off (orders.py)
- which of the eligible consumers receives a message
- the order of the dead letters of one step, except from a plain queue
- whether a closing channel's dead letters reach a queue before its requeues to that queue
- the jitter of a retry delay, within its bounds
- the time of a consumer timeout, within two ticks
- the time at which a refused dead letter is retried, within a second
- the dead-letter reason of a paged-out message that is both expired and over a limit
- whether a paged-out message of a lower priority still takes space after it has expired
- whether a recovered, paged-out retry expires during its delay or at the head, under a schedule
- whether a deleted queue first expires or drops messages that are paged out
- when in a step a dead-lettered message frees its group's slot, and hence whether a new message of
  that group with a TTL of 0 is delivered or expires
- whether a dead letter gets the space that a full queue frees in the same step; a deduplicating
  queue may count that space as free before it delivers
- whether an expired message that is not at the head of a queue with groups is removed at once
- whether an expired message is removed at once behind tasks that are not exempt from a TTL
- whether limits and expiry apply to the publishes of a commit before its requeues free capacity
  under the channel's prefetch limit
"""

from dataclasses import replace
from functools import partial

from tests.model.channel import FAILED
from tests.model.orders import Order, in_some_order
from tests.model.queue import (
    DEAD_LETTERING,
    DELAYED,
    MAYBE,
    SCHEDULED,
    UNACKNOWLEDGED,
    WAITING,
    Queue,
)
from tests.model.rules import (
    DEAD_QUEUES,
    TICK_MS,
    UNLIMITED,
    Rules,
    definition_for,
    ignores_backoff,
)

TIMEOUT_LATE_MS = 2 * TICK_MS
LETTER_LATE_MS = 1000 + TICK_MS


class Broker:
    """The model of one virtual host."""

    is_cluster = False
    is_paced = False  # whether this step has minimal budgets

    def __init__(self, *, pages):
        self.pages = pages  # whether the node keeps its messages on disk
        self.now = 0
        self.queues = {}
        self.channels = []
        self.policies = {}
        self.operator_policies = {}
        self.letters = []  # dead letters in transit, oldest first
        self.cancels = []  # the tags of the consumers that the broker cancelled in this step
        # Consumers gained capacity one after another in this step, so priorities need not apply.
        self.room_comes_in_turns = False
        self.order = Order(0)
        self.served = []  # this step's deliveries: the channel, or None for a get, and the queue
        self.settlements = []  # those of this step that have yet to reach their queues
        self.doubtful_ids = []  # ids that may or may not have survived a restart

    # Choices that only a cluster has (cluster/differences.py).

    def uncommitted(self, queue):
        return []

    def drops_late(self, queue):
        return False

    def lacks_credit(self, queue):
        return False

    def is_replicated(self, queue):
        return False

    # Queues.

    def declare(self, queue):
        """Add a queue."""
        self.queues[queue.name] = queue
        self.update_rules()

    def update_rules(self):
        """Recompute the rules of all queues after a change of arguments or policies."""
        for name, queue in self.queues.items():
            is_quorum, kinds = (
                "queue-type" in queue.history[-1],
                (self.policies, self.operator_policies),
            )
            policies = (definition_for(name, each, is_quorum) for each in kinds)
            ignores = not is_quorum and ignores_backoff(name, self.policies)
            queue.set_rules(Rules(queue.history[-1], *policies, ignores_backoff=ignores))
        for channel in self.channels:
            for delivery in channel.held():
                if delivery.timeout != delivery.queue.rules.consumer_timeout:
                    delivery.timeout = UNLIMITED

    def delete(self, queue):
        """Delete a queue and cancel its consumers."""
        del self.queues[queue.name]
        queue.deleted = True
        for consumer in list(queue.consumers):
            queue.dismiss(consumer)
            self.cancels.append(consumer.tag)

    def held_by(self, channel):
        """Return the messages that a channel has yet to settle."""
        return [delivery.message for delivery in channel.held()]

    def arrivals_of(self, channel):
        """Return the messages that a channel's commit adds to each queue, excluding duplicates."""
        arrivals, held = {}, self.held_by(channel)
        for content, names in channel.transaction.publishes:
            for queue in (self.queues[name] for name in names if name in self.queues):
                earlier = arrivals.setdefault(queue, [])
                is_repeated = any(queue.repeats(content, each) for each in earlier)
                if not is_repeated and not queue.is_duplicate(content, held):
                    earlier.append(content)
        return arrivals

    # Cancelling and closing.

    def cancel(self, *consumers):
        """Remove consumers, and delete auto-delete queues that lose their last one."""
        for consumer in consumers:
            queue = consumer.queue
            queue.dismiss(consumer)
            if queue.auto_delete and not queue.consumers:
                self.delete(queue)

    def close_channel(self, channel, how=FAILED):
        """Close a channel and requeue its deliveries."""
        self.channels.remove(channel)
        self.release(channel, lambda _: True, how)

    def release(self, channel, is_affected, how=FAILED):
        """Remove a closing channel's consumers and deliveries from the affected queues."""
        for each in [] if channel.consumers or channel.is_closing else channel.held():
            # A worker that is stopped cancels its consumers first.
            is_task = each.consumer and each.message.content.is_task
            each.message.returns_free = is_task and each.queue.rules.counts_returns
        channel.is_closing = True
        self.cancel(*(each for each in channel.consumers.values() if is_affected(each.queue)))
        channel.roll_back()
        held = [each for each in channel.held() if is_affected(each.queue)]
        if any(each.queue.rules.dead_letters_to for each in held):
            # The first requeues may cause dead letters, which can overtake the later requeues.
            late = [each for each in held if each.queue.name in DEAD_QUEUES]
            self.settlements += [partial(channel.finish, [each], how) for each in late]
            held = [each for each in held if each not in late]
            for each in late:
                del channel.unacked[each.tag]
        channel.give_back(held, how)

    def _continue_settlements(self):
        """Let the next settlement reach its queue. Return False if there is none."""
        if not self.settlements:
            return False
        self.settlements.pop(0)()
        return True

    def close_connection(self, connection, how=FAILED):
        """Close a connection's channels and delete its exclusive queues."""
        for channel in [each for each in self.channels if each.connection == connection]:
            self.close_channel(channel, how)
        for queue in [each for each in self.queues.values() if each.owner == connection]:
            # Requeued messages that have expired are dead-lettered before the deletion.
            queue.apply_rules()
            self.delete(queue)

    def restart(self, view, *, clean, marks_max=None):
        """Model a restart: only durable queues and messages survive.

        Waiting dead letters become ready after a crash, or if their target was not durable. A crash
        marks the delivered messages, and at most `marks_max[name]` waiting ones.
        """
        waiting = [e for e in self.letters if clean and (e.target is None or e.target.durable)]
        still_dead = [letter.message for letter in waiting]
        self.channels, self.letters = [], []
        self.queues = {name: queue for name, queue in self.queues.items() if queue.durable}
        for queue in self.queues.values():
            queue.consumers, queue.active = [], None
            queue.passed_over = {}
            queue.ids = {id: known for id, known in queue.ids.items() if known[1]}
            self.doubtful_ids += [id for id, known in queue.ids.items() if known[1] == MAYBE]
            self.doubtful_ids += queue.cleared_ids
            queue.messages = [each for each in queue.messages if self._survives(queue, each, view)]
            queue.hold_ids()
            if not clean:
                self._mark_after_crash(queue, view, marks_max.get(queue.name, UNLIMITED))
            for message in queue.messages:
                if message.content.persistent is not True:
                    is_open = self.pages and queue.stores_transient()
                    message.content = replace(
                        message.content, persistent=MAYBE if is_open else True
                    )
                if self.pages and any(each.expires_at != UNLIMITED for each in queue.messages):
                    # The node may know only that some message of the same segment has expired.
                    self.doubtful_ids += message.held_ids
                message.is_exempt &= queue.has_limit()
                message.durable = message.is_recovered = True
                message.was_witnessed |= message.state == DEAD_LETTERING
                message.redelivered |= clean and message.state == DEAD_LETTERING
                message.offered = True
                if not self._stays_delayed(message) and message.state != SCHEDULED:
                    if message.state == DEAD_LETTERING and message not in still_dead:
                        queue.revive(message)
                    else:
                        message.state, message.has_slot = WAITING, False
        for letter in waiting:
            source = letter.source
            is_kept = source in self.queues.values() and letter.message in source.messages
            if is_kept and source.rules.dead_letters_to:
                letter.message.state = DEAD_LETTERING
                source.die(letter.message, letter.content.death[1])
        self.forget_returns(view)

    def _stays_delayed(self, message):
        """Return whether a retry delay outlasts a restart, or the message's TTL."""
        if message.state != DELAYED:
            return False
        if message.due_at == message.expires_at <= self.now:
            return not self.order.deviates()
        return message.due_at > min(self.now, message.expires_at)

    @staticmethod
    def _mark_after_crash(queue, view, marks_max):
        # The window begins behind the last delivery, which may have overtaken scheduled messages.
        last = max((each.place[2] for each in queue.messages if each.last_tag), default=-1)
        for message in queue.messages:
            is_overtaken = message.due_at > 0 and message.place[2] < last
            found = [
                view.find(queue, state, message)
                for name, state in view.messages
                if name == queue.name
            ]
            shown = next(filter(None, found), None)
            if message.state == UNACKNOWLEDGED or shown is None:
                message.redelivered = True
            elif shown.redelivered and not message.redelivered:
                message.redelivered = True
                marks_max -= message.state == WAITING and not is_overtaken
        assert marks_max >= 0, f"{queue.name} has marks beyond its window"

    def _survives(self, queue, message, view):
        if message.durable != MAYBE:
            return message.durable
        # A missing message may also have expired or been dropped right after the restart.
        return (
            any(view.find(queue, each, message) for each in (WAITING, DELAYED, SCHEDULED))
            or self.order.deviates()
        )

    def forget_returns(self, view):
        """Adopt the node's delivery counts where they are lower than the model's.

        The node does not store a count on disk unless one of the queue's rules needs it.
        """
        for queue in self.queues.values():
            for message in queue.messages:
                shown = view.find(queue, message.state, message)
                most = message.returns + message.lost_returns * self.is_cluster
                if shown and message.saved_returns <= shown.returns <= most:
                    message.returns, message.lost_returns = shown.returns, most - shown.returns
                message.is_count_unseen = not shown

    def keep_only_definitions(self):
        """Model an import into a new node: all non-exclusive queues exist, and are empty."""
        self.channels, self.letters = [], []
        old, self.queues = self.queues.values(), {}
        for queue in old:
            if queue.owner is None:
                self.declare(
                    Queue(self, queue.name, queue.history, queue.durable, queue.auto_delete)
                )

    # Time.

    def tick(self, view):
        """Advance time by one tick: end retry delays and apply consumer timeouts."""
        self.now += TICK_MS
        timers = [partial(queue.pass_time, self.now) for queue in self.queues.values()]
        for channel in self.channels:
            # Each consumer has its own timer, and so have a channel's gets from each queue.
            late = {}
            for delivery in channel.unacked.values():
                key, is_open = (
                    (delivery.consumer, delivery.queue),
                    delivery.tag in view.open_tags[channel],
                )
                is_subscribed = delivery.consumer in channel.consumers.values()
                if key in late and is_subscribed and delivery.queue.rules.single_consumer:
                    assert not is_open, f"the next consumer overtakes {delivery.message.content}"
                    late[key].append(delivery)
                elif self._times_out(delivery, is_open):
                    late.setdefault(key, []).append(delivery)
            timers += [partial(self._take_back, channel, each, view) for each in late.values()]
        for timer in self.order.arrange(timers):
            timer()

    def _take_back(self, channel, deliveries, view):
        """Requeue deliveries that have timed out, and cancel their consumer."""
        consumer = deliveries[0].consumer
        if consumer in channel.consumers.values() and deliveries[0].queue.rules.single_consumer:
            deliveries = channel.undo_settlements(consumer) + deliveries
        channel.timed_out += [delivery.tag for delivery in deliveries]
        channel.give_back(deliveries, FAILED)
        # Cancel last, so that an auto-delete queue dead-letters before it is deleted.
        if consumer in channel.consumers.values() and consumer.tag in view.cancels:
            self.cancels.append(consumer.tag)
            self.cancel(consumer)

    def _times_out(self, delivery, is_open):
        age, content = self.now - delivery.at, delivery.message.content
        if is_open:
            assert age <= delivery.timeout + TIMEOUT_LATE_MS, f"no timeout for {content}"
        else:
            assert age >= delivery.queue.rules.consumer_timeout, f"{content} timed out too early"
        return not is_open

    # After each step.

    def settle(self, view, actions):
        """Finish a step with `actions` and all their consequences, and check the result.

        An action that spans several turns is a generator. Other events may occur where it yields.
        """

        def attempt(order):
            self.order = order
            parts = _parts(actions, view)
            next(parts, False)
            self._run_until_idle(view, partial(next, parts, False))
            assert sorted(view.rows) == sorted(self.queues), f"the queues are {list(view.rows)}"
            for queue in self.queues.values():
                view.check_messages(queue)
                view.check_blocked(queue)

        queues = {*self.queues.values(), *(letter.source for letter in self.letters)}
        messages = [message for queue in queues for message in queue.messages]
        objects = [self, view, *queues, *messages, *self.letters, *self.channels]
        objects += [delivery for channel in self.channels for delivery in channel.held()]
        in_some_order(
            attempt,
            objects,
            lambda: len(view.replies + view.deliveries + view.deaths),
            is_cluster=self.is_cluster,
        )

    def _run_until_idle(self, view, continue_step):
        """Deliver, drop and dead-letter messages, and check that this explains all events."""
        served, queues = [], self.queues.values()
        self.order.exhaust(
            [
                lambda: self._continue_settlements() or continue_step(),
                *(partial(queue.end_schedules, view) for queue in queues),
                *(queue.end_delays_without_backoff for queue in queues),
                *(partial(self._changes, name, self._expire, view) for name in self.queues),
                *(partial(self._deliver, channel, view, served) for channel in self.channels),
                *(partial(self._changes, name, _apply_rules_if_idle) for name in self.queues),
                partial(self._try_again, view),
                partial(self._pass_on, view),
            ]
        )
        assert not view.deliveries, f"not the next of their queues: {view.deliveries}"
        assert not view.replies, f"unexpected replies: {view.replies}"
        assert not view.deaths, f"unexpected dead letters: {view.deaths}"
        if self.pages:
            self.letters = [each for each in self.letters if not each.may_be_deleted_unseen()]
        missing = [letter.content for letter in self.letters if not letter.target]
        assert not missing, f"missing dead letters: {missing}"
        for queue in self.queues.values():
            assert not (queue.next() and queue.takers()), f"{queue.name} keeps {queue.next()}"
            queue.departed, queue.freed, queue.blocked = [], [], view.blocked(queue)
        for consumer in [] if self.room_comes_in_turns else served:
            above = [each for each in consumer.queue.takers() if each.priority > consumer.priority]
            assert not above, f"{consumer.tag} was served, though {above} had room"
        assert sorted(view.cancels) == sorted(self.cancels), f"cancelled: {view.cancels}"
        self.cancels, self.room_comes_in_turns = [], False
        if self.pages:
            self.forget_returns(view)

    def _changes(self, name, action, *arguments):
        """Call `action` for a queue, and return whether that changed any of its messages."""
        if not (queue := self.queues.get(name)):
            return False
        before = [(message, message.state, message.offered) for message in queue.messages]
        action(queue, *arguments)
        return before != [(message, message.state, message.offered) for message in queue.messages]

    def _deliver(self, channel, view, served):
        """Replay the node's next delivery on a channel. Return whether the model allows it now."""
        candidates = self._next_deliveries(channel, view)
        return any(self._replay(channel, shown, view, served) for shown in candidates)

    def _next_deliveries(self, channel, view):
        return filter(None, [view.next_delivery(channel)])

    def _deliverable(self, queue):
        return queue.candidates()

    def _replay(self, channel, shown, view, served):
        consumer = channel.consumers.get(shown.consumer)
        if not consumer or (self.settlements and consumer.queue.name in DEAD_QUEUES):
            return False
        queue = consumer.queue
        message = next(filter(shown.is_of, self._deliverable(queue)), None)
        if not message or consumer not in queue.takers():
            return False
        shown.check(message, queue.rules)
        channel.deliver(queue, message, consumer, consumer.no_ack, shown.tag)
        view.deliveries.remove((channel, shown))
        served.append(consumer)
        return True

    def _expire(self, queue, view):
        queue.expire_delayed()
        queue.expire()
        if tasks := queue.tasks():
            kept = [m for m in queue.having(WAITING) if view.find(queue, WAITING, m)]
            passed = [each for each in tasks if not queue.has_expired(each)]
            queue.expire(behind=passed, kept=kept)
        for message in queue.having(WAITING) if queue.rules.has_groups else []:
            if not queue.has_expired(message) or view.find(queue, WAITING, message):
                continue
            if message.offered or (queue.was_blocked(message) and not view.delivers(message)):
                queue.die(message, "expired")

    def _try_again(self, view):
        """Retry the dead letters that a full queue has refused. Return whether one was accepted."""
        firsts = {letter.route(): letter for letter in reversed(self._in_line())}
        for first in self._arrange_routes(firsts.values(), view):
            target = first.target
            letter = self._next_in_line(first, view)
            if not target.deleted and target.refuses(letter.content):
                letter.refused_at = self.now
                if self._must_refuse(letter, target):
                    continue
            is_due = target.deleted or self.now > letter.refused_at + LETTER_LATE_MS
            if is_due or self._has_left(letter, target, view):
                return self._arrive(letter, target)
        return False

    def _in_line(self):
        return [letter for letter in self.letters if letter.is_in_line()]

    def _arrange_routes(self, letters, view):
        return letters

    def _next_in_line(self, first, view):
        """Return the dead letter that arrives next in the target queue of the dead letter `first`.

        Normally that is `first` itself. After a restart, however, the order is unknown between dead
        letters that have already reached the `witness` queue and those that have not. Nor does the
        witness show whether a restored retry delay has made a message expire after the ready ones.
        """

        def kind(letter):
            is_unseen = letter.message.was_witnessed
            return letter.source, is_unseen, is_unseen and letter.message.due_at > 0

        waiting = [each for each in self._in_line() if each.route() == first.route()]
        heads = {kind(each): each for each in reversed(waiting)}
        for other in sorted(heads.values(), key=waiting.index)[1:]:
            is_unordered = first.message.was_witnessed or other.message.was_witnessed
            has_left = is_unordered and not other.source.deleted and not view.holds_back(other)
            if has_left and (view.holds_back(first) or self.order.deviates()):
                return other
        return first

    def _has_left(self, letter, target, view):
        """Return whether the node has put a dead letter into its target."""
        if letter.may_wait() and not letter.source.deleted:
            return not view.holds_back(letter)
        # The source no longer lists it. If the target does not either, the target may have dropped
        # it.
        return view.has(target, letter) or self.order.deviates()

    def _pass_on(self, view):
        """Replay the node's next dead letter. Return whether the model has a matching one."""
        new = [letter for letter in self.letters if not letter.target]
        for letter in new if self.pages and view.deaths else []:
            late = letter.message.content.dead(letter.source, "expired")
            is_both = not letter.may_wait() and letter.source.has_expired(letter.message)
            if is_both and view.deaths[0].identity() == late.identity():
                letter.content = late
        letter = next((each for each in new if view.deaths and view.deaths[0].is_of(each)), None)
        # The witness queue gets no second copy if the source's checkpoint has recorded the first.
        witnessed = (each for each in new if each.message.was_witnessed)
        unseen = next((each for each in witnessed if not view.shows_death(each)), None)
        if unseen is not None and (letter is None or self._goes_first(unseen, letter)):
            letter = unseen
        elif letter is None:
            return False
        else:
            self._check_attempts(letter, view.deaths.pop(0).attempts)
        source, target = letter.source, self.queues.get(letter.key)
        target = target if target and target.is_bound else None
        if not (
            source.rules.has_groups or source.rules.counts_returns or source.may_have_schedule()
        ):
            own = (each for each in new if each.source is source)
            first = next(each for each in own if not self._may_overtake(letter, each))
            assert letter is first, f"{letter.content} died before {first.content}"
        if not target or not self._is_refused(letter, target, view):
            return self._arrive(letter, target)
        if not letter.may_wait():
            return self._arrive(letter, None)
        letter.target, letter.refused_at = target, self.now
        letter.message.has_slot = False
        self.letters.sort(
            key=lambda each: each is letter
        )  # keep it after the dead letters that were refused earlier
        return True

    def _may_overtake(self, letter, earlier):
        """Return whether a rejection may precede an overflow, which can wait for a disk read.

        A requeue that takes several turns follows the delivery tags. A message can then also
        overflow before a more urgent one, or before an older one that had been delivered again.
        """
        reasons = [each.content.death[1] for each in (letter, earlier)]
        first, second = letter.message, earlier.message
        if self.is_paced and (
            first.place[:2] != second.place[:2] or 0 < first.last_tag < second.last_tag
        ):
            return reasons == ["maxlen", "maxlen"]
        return self.pages and reasons == ["rejected", "maxlen"]

    def _check_attempts(self, letter, shown):
        """Check a dead letter's attempts. Paging or a restart may lose an unsaved count."""
        message = letter.message
        may_forget = self.pages or message.is_count_unseen
        unsaved = message.returns - message.saved_returns if may_forget else 0
        allowed = (
            [None]
            if letter.attempts is None
            else range(letter.attempts - unsaved, letter.attempts + 1)
        )
        assert shown in allowed, f"{letter.content} shows {shown} attempts, not {letter.attempts}"

    def _goes_first(self, unseen, seen):
        """Return whether the dead letter `unseen` arrives before `seen`.

        Only `seen` has reached the `witness` queue. The default is the order in which they were
        dead-lettered, because a wrong guess may show only in a later step.
        """
        died_earlier = self.letters.index(unseen) < self.letters.index(seen)
        return died_earlier != self.order.deviates()

    def _must_refuse(self, letter, target):
        return target.must_refuse(letter.content)

    def _must_wait(self, letter, target):
        return any(each.target is target for each in self._in_line())

    def _is_refused(self, letter, target, view):
        if self._must_wait(letter, target) or self._must_refuse(letter, target):
            return True
        # The dead letter may have arrived before the queue freed space in this step.
        was_full = target.refuses(*target.departed, letter.content)
        return was_full and not self._has_left(letter, target, view)

    def _arrive(self, letter, target):
        self.letters.remove(letter)
        letter.source.remove(letter.message)
        if target:
            target.append(letter.content).may_be_marked = letter.message.may_be_marked
        return True


def _parts(actions, view):
    """Run the actions of a step. Yield True wherever an action yields, and once at the end."""
    for action in actions:
        for _ in action(view) or ():
            yield True
    yield True


def _apply_rules_if_idle(queue):
    if not (queue.next() and queue.takers()) or queue.broker.lacks_credit(queue):
        if queue.broker.pages and queue.rules.strict_priorities and queue.broker.order.deviates():
            queue.drop_head()
        queue.apply_rules()
