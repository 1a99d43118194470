"""Messages that leave a queue without having been acknowledged, and go on as dead letters.

`Queue.discard` only notes them. At the end of the turn `DeadLettering.work` sends so many of them
on: through the dead-letter exchange as it is then, to queues that may discard in their turn. What
is left is for the next turn, so neither long chains nor wide fanouts grow the stack or a turn.
Letters wait for a slow disk where publishers would (`waits_for_disk`). Meanwhile rules drop no more
that would have to be sent on: their queues stand in `turn.stalled` until letters go again. If more
than that is discarded, by consumers or since new messages push out old ones, publishers wait.
Letters of replicated queues also wait for the mirrors (dead_letter_barrier.py), and letters to a
queue below `min-in-sync` wait as for a full one.

No dead letter is lost on its way: what outlives a restart leaves its queue only once its targets
have it on disk. Until then, and while a target is full and refuses (overflow `reject-publish`), the
message belongs to its old queue, neither ready nor outstanding, and a crash brings it back there.
A queue that has too many like that (`Queue.holds_back`), or too many that were not sent on yet
(`DeadLetterBacklog.is_full`), stops its deliveries. Two kinds are dropped when they are refused:
of a queue whose strategy is `at-most-once`, and what a length limit dropped, since to keep it would
break the limit. RabbitMQ drops all that are refused, but those of quorum queues with the strategy
`at-least-once`.

Source: RabbitMQ's `rabbit_dead_letter`, `rabbit_fifo_dlx_worker`, and `dead_letter_publish` in
`rabbit_amqqueue_process`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker import log
from amqbroker.core.dead_letter_barrier import DeadLetterBarrier
from amqbroker.core.delay_queues import waiting_queue
from amqbroker.core.names import exchange_resource, queue_resource
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Exchange
from amqbroker.message import PENDING, Message
from amqbroker.queues.dead_letters import (
    BCC_FIELD,
    CC_FIELD,
    Death,
    Letter,
    LetterMaker,
    copies_in,
    shown,
    split_address,
)
from amqbroker.queues.delays import delayed, left_ms
from amqbroker.queues.discard import (
    DEAD_LETTERS_A_TURN,
    DISCARDED_MAX,
    HELD_BYTES_MAX,
    HELD_MAX,
    MAXLEN,
    REASONS,
    REJECTED,
    Discard,
)
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.placement import ALONE
from amqbroker.queues.rules import REJECT_PUBLISH_DLX
from amqbroker.timers import TimerTarget
from amqbroker.wire.properties import EXPIRATION, flags_of, headers_of

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

# With so many that left and are not on disk yet, the others wait.
UNSYNCED_MAX: Final = 65_536
# When refused letters are tried again, if no delivery of the full queue was a sign before.
RETRY_S: Final = 1.0
# Another node is asked for room for so many letters at once.
ASKED_MAX: Final = 256
# The position of an entry that has left its queue.
GONE: Final = -1
# What is said once is remembered for so many queues.
SAID_MAX: Final = 1_000


@final
class PendingDeadLetter:
    """An entry that is about to leave its queue.

    `open` of its letters are not yet where they should be; `position` is of those that are, and
    `GONE` when the entry has left. `sent` are those that other nodes take.
    """

    __slots__ = ("entry", "open", "position", "queue", "sent")

    def __init__(self, queue: Queue, entry: QueueEntry) -> None:
        self.queue = queue
        self.entry = entry
        self.open: i64 = 1
        self.position: i64 = 0
        self.sent: list[tuple[int, int]] = []


@final
class Sending:
    """A dead letter on its way to `target`, which may have it already. If the queue refuses it, it
    waits or is dropped."""

    __slots__ = ("dying", "may_be_there", "may_wait", "message", "target")

    def __init__(
        self, dying: PendingDeadLetter, message: Message, target: Queue, may_wait: bool
    ) -> None:
        self.dying = dying
        self.message = message
        self.target = target
        self.may_wait = may_wait
        self.may_be_there = False


def _needs_replicas(letter: Sending) -> bool:
    """Whether the letter waits while its target is below `min-in-sync`. A delayed message does not:
    it is delivered in time as long as one node is left."""
    return letter.may_wait and not letter.dying.queue.delays


@final
class DeadLettering(TimerTarget):
    """The dead letters of one node that are on their way."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._letters = LetterMaker()
        self._barrier = DeadLetterBarrier(broker)
        # Dead letters that wait for a full or unreachable target, by the id of that queue.
        self.blocked: dict[int, list[Sending]] = {}
        self._timer_is_set = False
        # Letters to full queues that send on what they refuse.
        self._turned_away: list[Sending] = []
        # Entries whose letters are in a batch that is not on disk yet.
        self._unsynced: list[tuple[int, PendingDeadLetter]] = []
        # Letters that other nodes take and are not sure to have, by message and queue.
        self._sent: dict[tuple[int, int], Sending] = {}
        self._said: dict[str, bool] = {}
        # A full queue may have room by now.
        self.has_room = False
        self.unsynced_max: i64 = UNSYNCED_MAX
        self.held_max: i64 = HELD_MAX
        self.held_bytes_max: i64 = HELD_BYTES_MAX

    def work(self) -> None:
        """Send on some of what was discarded."""
        turn = self._broker.turn
        discards = turn.discards
        left: i64 = DEAD_LETTERS_A_TURN
        if self.has_room:
            left -= self._try_again(left)
        done = 0
        while left > 0 and not self.waits_for_disk():
            if self._turned_away:
                held = self._turned_away.pop()
                left -= self._send(held.target, held.message, MAXLEN, held.dying)
                continue
            if done == len(discards):
                break
            discard = discards[done]
            if not self._barrier.lets_pass(discard.queue):
                break
            entry = discard.entries[discard.place]
            discard.place += 1
            turn.discarded -= 1
            discard.queue.ensure_dead_letters().mark_routed(entry)
            dying = PendingDeadLetter(discard.queue, entry)
            left -= self._send(discard.queue, entry.message, discard.reason, dying)
            if discard.place == len(discard.entries):
                done += 1
        del discards[:done]
        if turn.stalled and turn.discarded < DISCARDED_MAX:
            stalled = turn.stalled
            turn.stalled = {}
            for queue in stalled.values():
                queue.wake()

    def has_work(self) -> bool:
        """Whether `work` has something to do."""
        discards = self._broker.turn.discards
        can_send = bool(discards) and not self._barrier.is_waiting(discards[0].queue)
        return (self.has_room or can_send or bool(self._turned_away)) and not self.waits_for_disk()

    def waits_for_disk(self) -> bool:
        """Whether letters wait, since more of them would only fill the memory."""
        return len(self._unsynced) >= self.unsynced_max or self._broker.is_disk_behind()

    def look_at(self, queue: Queue) -> None:
        """Check whether a queue that was just served can now accept its blocked dead letters."""
        letters = self.blocked.get(queue.id)
        if (
            letters is not None
            and not self._must_ask(queue)
            and not queue.refuses(letters[0].message)
        ):
            self.has_room = True

    def synced(self, position: i64) -> None:
        """All batches up to this position are on disk."""
        done = 0
        for needed, dying in self._unsynced:
            if needed > position:
                break
            if dying.open == 0 and dying.position == needed:
                self._leaves(dying)
            done += 1
        del self._unsynced[:done]

    def entries(self) -> list[QueueEntry]:
        """All that is on its way, and still belongs to its old queue; some perhaps twice."""
        found = [dying.entry for _, dying in self._unsynced]
        for discard in self._broker.turn.discards:
            found.extend(discard.entries[discard.place :])
        found.extend([held.dying.entry for held in self._turned_away])
        for letters in self.blocked.values():
            found.extend([held.dying.entry for held in letters])
        return found

    def abandon(self, queue: Queue) -> list[QueueEntry]:
        """Another node serves this queue, and sends on what is not gone yet: what was on its way
        from here."""
        found: list[QueueEntry] = []
        turn = self._broker.turn
        kept: list[Discard] = []
        for discard in turn.discards:
            if discard.queue is queue:
                left = discard.entries[discard.place :]
                turn.discarded -= len(left)
                self._barrier.reset()
                found.extend(left)
            else:
                kept.append(discard)
        turn.discards = kept
        unsynced = self._unsynced
        self._unsynced = [each for each in unsynced if each[1].queue is not queue]
        for _, dying in unsynced:
            if dying.queue is queue:
                found.append(dying.entry)
                self._forget_sent(dying)
        for letters in [self._turned_away, *self.blocked.values()]:
            found.extend([held.dying.entry for held in letters if held.dying.queue is queue])
            letters[:] = [held for held in letters if held.dying.queue is not queue]
        self.blocked = {target: letters for target, letters in self.blocked.items() if letters}
        found.extend(queue.loading_dead_letters())
        # One entry may have several letters.
        return list({id(entry): entry for entry in found}.values())

    def forget(self) -> None:
        """The broker is done with, its messages are not."""
        self.blocked = {}
        self._turned_away = []
        self._unsynced = []
        self._broker.turn.discards = []

    def on_timer(self, kind: int, now: float) -> None:
        """Try refused letters again: a queue that is gone or was purged gives no other sign."""
        self._timer_is_set = False
        self.has_room = True

    # One letter.

    def _send(self, queue: Queue, message: Message, reason: int, dying: PendingDeadLetter) -> i64:
        """This message died in this queue; `dying` is the entry that it comes from in the end. What
        that cost: as many letters as went out, and 1 at least."""
        if queue.delays:
            return self._send_delayed(queue, message, dying)
        vhost = queue.vhost
        name = queue.rules.dead_letter_exchange
        if not isinstance(vhost, VirtualHost) or name is None:
            self._arrived(dying, 0)
            return 1
        exchange = vhost.exchanges.get(name)
        if exchange is None:
            self._say(
                f"{queue.id} {name}",
                f"dead letters of {queue_resource(queue.name, vhost.name)} are dropped: there is "
                f"no {exchange_resource(name, vhost.name)}. Declare it, or change the queue's "
                "dead-letter exchange",
            )
            self._arrived(dying, 0)
            return 1
        broker = self._broker
        death = Death(
            queue.name,
            REASONS[reason],
            broker.wall_ms() // 1000,
            name,
            queue.rules.dead_letter_key,
            broker.config.dead_letters.published_history == "believed",
        )
        letter = self._letters.make(message, death)
        targets = self._route(vhost, exchange, letter)
        if reason != REJECTED:
            targets = self._without_cycles(vhost, letter, targets)
        may_wait = reason != MAXLEN and not queue.rules.at_most_once
        position: i64 = 0
        for target in targets:
            if letter.has_bcc:
                target.expect_bcc()
            position = max(position, self._deliver(dying, letter.message, target, may_wait))
        self._arrived(dying, position)
        return max(len(targets), 1)

    def _send_delayed(self, queue: Queue, message: Message, dying: PendingDeadLetter) -> i64:
        """Send on a message of a delayed exchange. It is like `_send`, but the message is no dead
        letter."""
        message, queues = self._go_on(queue, message)
        position: i64 = 0
        for target in queues:
            position = max(position, self._deliver(dying, message, target, True))
        self._arrived(dying, position)
        return max(len(queues), 1)

    def _go_on(self, queue: Queue, message: Message) -> tuple[Message, list[Queue]]:
        """A message has waited in this queue: where it goes now, and as what."""
        vhost = queue.vhost
        assert isinstance(vhost, VirtualHost), queue.name
        exchange = vhost.exchanges.get(queue.rules.dead_letter_exchange or "")
        if exchange is None or not exchange.delays:
            return message, []
        left = left_ms(message, int(self._broker.wall_ms()))
        if left > 0:
            return message, [waiting_queue(self._broker, vhost, exchange, left)]
        message = delayed(message)
        return message, self._route_delayed(vhost, exchange, message)

    def _route_delayed(
        self, vhost: VirtualHost, exchange: Exchange, message: Message
    ) -> list[Queue]:
        header = message.header
        hidden = copies_in(header, BCC_FIELD)
        keys = [split_address(message.address)[1], *copies_in(header, CC_FIELD), *hidden]
        header = shown(header)
        walk = vhost.walk(exchange, keys, dict(headers_of(header) or {}), header)
        queues = self._broker.targets(vhost, walk)
        for queue in queues:
            if hidden:
                queue.expect_bcc()
            if flags_of(header) & EXPIRATION != 0:
                queue.expect_expiry()
        return queues

    def _route(self, vhost: VirtualHost, exchange: Exchange, letter: Letter) -> list[Queue]:
        """The queues that a publish with the letter's keys would go to."""
        message = letter.message
        if len(letter.keys) == 1:
            route = vhost.route(message.address)
            message.address = route.address
            if not route.by_headers:
                return route.queues
        header = shown(message.header)
        walk = vhost.walk(exchange, letter.keys, dict(headers_of(header) or {}), header)
        return self._broker.targets(vhost, walk)

    def _without_cycles(
        self, vhost: VirtualHost, letter: Letter, targets: list[Queue]
    ) -> list[Queue]:
        """Leave out the queues where the letter died before, unless a consumer rejected it
        since."""
        found: list[Queue] = []
        for target in targets:
            if not letter.deaths.is_cycle(target.name):
                found.append(target)
                continue
            path = ", ".join([target.name, *letter.deaths.queues()])
            self._say(
                path,
                f"dead letters are dropped in vhost '{vhost.name}', because they go in a cycle and "
                f"no consumer rejected them. Change the dead-letter exchange of one of these "
                f"queues (the last one first): {path}",
            )
        return found

    def _deliver(
        self, dying: PendingDeadLetter, message: Message, target: Queue, may_wait: bool
    ) -> i64:
        """To one queue; the position to wait for, or 0 if it refused and the letter is on its way
        elsewhere, waits, or is dropped."""
        letter = Sending(dying, message, target, may_wait)
        is_short = self._is_short(target)
        must_ask = self._must_ask(target)
        if is_short and _needs_replicas(letter):
            dying.open += 1
            self._hold(letter)
            return 0
        if must_ask and may_wait and not self._refuses(target, message):
            dying.open += 1
            self.has_room = self.has_room or target.id not in self.blocked
            self._keep(letter)
            return 0
        if is_short or must_ask or target.id not in self.blocked:
            if self._refuses(target, message):
                # Consumers may take, and time may have taken, what is in the way.
                target.catch_up()
            if not self._refuses(target, message):
                return self._put(letter)
        rules = target.rules
        passes_on = rules.overflow == REJECT_PUBLISH_DLX and rules.dead_letter_exchange is not None
        # A queue without a leader is not full, nor is one that earlier letters still wait for.
        if passes_on and (not may_wait or target.refuses(message)):
            dying.open += 1
            self._turned_away.append(letter)
        elif may_wait:
            dying.open += 1
            self._hold(letter)
        return 0

    def _must_ask(self, target: Queue) -> bool:
        """Whether only another node knows if the queue has room."""
        others = self._broker.others
        return others is not None and others.must_ask_for_room(target)

    def _is_short(self, target: Queue) -> bool:
        """Whether the queue can have a leader, but has fewer replicas in sync than it needs."""
        others = self._broker.others
        if others is None or target.placement is None:
            return False
        return not others.takes_publishes(target) and others.can_be_led(target)

    def _refuses(self, target: Queue, message: Message) -> bool:
        """Whether the queue has no room, or no node of a cluster can take it."""
        others = self._broker.others
        if others is not None and target.role != ALONE and not others.can_be_led(target):
            return True
        return target.refuses(message)

    def _put(self, letter: Sending) -> i64:
        """The queue has room. If a leader before this one may have sent this letter as well, it is
        marked as redelivered. In a cluster a message keeps that mark from queue to queue, unless
        a consumer caused it by returning the message."""
        turn = self._broker.turn
        dying, message, target = letter.dying, letter.message, letter.target
        entry = dying.entry
        turn.may_repeat = (
            letter.may_be_there
            or entry.is_of_earlier_term()
            or (dying.queue.delays and entry.redelivered)
            or (self._broker.others is not None and entry.redelivered and entry.deliveries == 0)
        )
        turn.may_be_refused = not letter.may_wait
        position = target.enqueue(message)
        turn.may_be_refused = False
        if target.role != ALONE:
            key = (id(message), int(target.id))
            self._sent[key] = letter
            dying.sent.append(key)
        if turn.may_repeat and target.role == ALONE:
            target.mark_redelivered(message)
        turn.may_repeat = False
        return position

    def _arrived(self, dying: PendingDeadLetter, position: i64) -> None:
        """One letter is where it should be. After the last one the entry leaves its queue, on disk
        no earlier than all letters are on disk."""
        dying.position = max(dying.position, position)
        dying.open -= 1
        if dying.open > 0:
            return
        entry = dying.entry
        position = dying.position
        is_first = entry.state == PENDING and self._broker.others is None
        if position == 0 or is_first or self._broker.is_durable(position):
            # What was not written itself yet is in no earlier batch than its letter. Other nodes
            # may hear of the one without the other.
            self._leaves(dying)
        else:
            self._unsynced.append((position, dying))

    def _leaves(self, dying: PendingDeadLetter) -> None:
        """All letters are safe where they are."""
        self._forget_sent(dying)
        dying.entry.line.settle(dying.entry)

    def _forget_sent(self, dying: PendingDeadLetter) -> None:
        dying.position = GONE
        for key in dying.sent:
            self._sent.pop(key, None)

    def came_back(self, message: Message, target: Queue) -> None:
        """The queue does not take this letter for the moment, though it was expected to."""
        held = self._sent.pop((id(message), int(target.id)), None)
        if held is not None and held.may_wait:
            held.dying.open += 1
            held.may_be_there = True
            self._hold(held)

    # Letters that are refused.

    def found_full(self, target: Queue) -> None:
        """Another node has said that this queue has no room for the next letter."""
        letters = self.blocked.get(target.id)
        if letters is not None:
            self._warn_held(letters[0])

    def _hold(self, held: Sending) -> None:
        self._warn_held(held)
        self._keep(held)

    def _keep(self, held: Sending) -> None:
        queue = held.dying.queue
        target = held.target
        if queue.groups is not None:
            # The room that it waits for may be taken by the blocked messages of its own group.
            queue.groups.free_slot(held.dying.entry)
        queue.ensure_dead_letters().block(held.message)
        if self._has_too_many(queue):
            queue.holds_back = True
        self.blocked.setdefault(target.id, []).append(held)
        self._set_timer()

    def _warn_held(self, held: Sending) -> None:
        queue = held.dying.queue
        target = held.target
        assert target.vhost is not None
        self._say(
            f"{queue.id} {target.id}",
            f"dead letters of {queue_resource(queue.name, target.vhost.name)} stay in it, because "
            f"{queue_resource(target.name, target.vhost.name)} is full or cannot be reached. "
            "Consume from that queue, raise its limit, or start the nodes of its replicas",
        )

    def _has_too_many(self, queue: Queue) -> bool:
        if queue.ensure_dead_letters().has_blocked(self.held_max, self.held_bytes_max):
            return True
        return queue.retries is not None and queue.retries.is_full

    def _set_timer(self) -> None:
        if self.blocked and not self._timer_is_set:
            self._timer_is_set = True
            self._broker.timers.set(self._broker.now + RETRY_S, self, 0)

    def _try_again(self, count_max: i64) -> i64:
        """Give full queues what they have room for, in its order; how much was given."""
        self.has_room = False
        given: i64 = 0
        for target_id, letters in list(self.blocked.items()):
            target = letters[0].target
            is_short = self._is_short(target)
            allowed = -1
            done = 0
            for held in letters:
                if not target.deleted and (
                    (is_short and _needs_replicas(held)) or self._refuses(target, held.message)
                ):
                    break
                if given == count_max or done == allowed or self.waits_for_disk():
                    self.has_room = True
                    break
                if done == 0:
                    allowed = self._allowed(target, letters)
                    if allowed == 0:
                        break
                self._give(held)
                done += 1
                given += 1
            del letters[:done]
            if not letters:
                del self.blocked[target_id]
        self._set_timer()
        return given

    def _allowed(self, target: Queue, letters: list[Sending]) -> int:
        """The number of these letters that the queue's leader allows for now."""
        others = self._broker.others
        if others is None or target.deleted or not others.must_ask_for_room(target):
            return len(letters)
        return others.room_for(target, [held.message for held in letters[:ASKED_MAX]])

    def _give(self, held: Sending) -> None:
        """The queue takes it, or is gone."""
        queue = held.dying.queue
        queue.ensure_dead_letters().unblock(held.message)
        if queue.holds_back and not self._has_too_many(queue):
            queue.holds_back = False
            queue.wake()
        target = held.target
        position: i64 = 0
        if not target.deleted:
            position = self._put(held)
        self._arrived(held.dying, position)

    def _say(self, what: str, text: str) -> None:
        """A warning, once."""
        if what not in self._said:
            if len(self._said) >= SAID_MAX:
                self._said = {}
            self._said[what] = True
            self._broker.log(log.WARNING, text)
