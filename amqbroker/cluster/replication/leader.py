"""The mirrored queues that this node leads: which nodes have their messages, and which must have
them before a confirm (`confirmed_up_to`).

    ask       the leader asks a node that is to have a copy which messages it has (FOLLOW, HAVE)
    catch up  the mirror gets those that it lacks in pieces; all that changes meanwhile comes at
              once
    count     it has all that was there: from now on confirms wait for it
    in sync   once it has all that was sent before, the controller is asked to write its name down

A mirror that the controller has named counts until the controller takes its name away
(membership/in_sync.py), whether it answers or not: it may become the leader.
"""

from __future__ import annotations

from typing import Final, final

from librt.strings import write_i64_be
from mypy_extensions import i64

from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.link import Link
from amqbroker.cluster.links.packing import Packer, Unpacker, packed, packed_ranges
from amqbroker.cluster.membership.in_sync import InSync
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.append import begin_append, end_append
from amqbroker.cluster.replication.catch_up import CatchUps, Missing, Receiver, tell_withdrawn
from amqbroker.cluster.replication.placement import Placements
from amqbroker.cluster.replication.policies import is_async, needed_in_sync
from amqbroker.cluster.replication.publish_numbers import PublishNumbers
from amqbroker.core.broker import Broker
from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.expiry import deadline_of
from amqbroker.queues.line import Line
from amqbroker.queues.placement import Placement
from amqbroker.queues.queue import Queue
from amqbroker.queues.replica import attach
from amqbroker.queues.replicator import Replicator
from amqbroker.queues.rules import NO_LIMIT
from amqbroker.queues.watermark import update_watermark
from amqbroker.store.ranges import difference

# A question without an answer is asked again after this time.
ASK_S: Final = 0.5


class Publishers:
    """The interface by which a leader tells those who publish to its queues."""

    def copies_changed(self, queue: Queue, *, has_few: bool) -> None:
        """Publishes to this queue cannot be confirmed, as too few nodes have it; or they can
        again."""
        raise NotImplementedError


@final
class Mirror(Receiver):
    """Another node that has a copy, as its leader sees it."""

    __slots__ = ("_queue", "asked_at", "complete_at", "has_ids", "is_complete", "surplus")

    def __init__(self, node: str, link: Link, queue: LedQueue) -> None:
        super().__init__(node, link, queue.queue.id)
        self._queue = queue
        # Whether it has all messages.
        self.is_complete = False
        # Whether it has the ids that the queue remembers, or will have all soon.
        self.has_ids = queue.queue.seen is None
        # The position of the question whether all is on its disk, after which it is in sync; 0 if
        # it was not asked yet.
        self.asked_at: i64 = 0
        # Messages that new ones have pushed out of the queue, by line. It keeps them until it has
        # stored all that it was sent up to `complete_at`.
        self.surplus: dict[int, list[tuple[int, int]]] = {}
        self.complete_at: i64 = 0

    def is_wanted(self) -> bool:
        """Whether it still follows."""
        return self._queue.mirrors.get(self.node) is self

    def origin_of(self, line: Line, index: i64) -> tuple[int, int]:
        """The process that published this message, and its number; 0 if nobody can ask for it."""
        return self._queue.origins.get((int(line.id), int(index)), (0, 0))

    def tell_missing(self, line: Line, missing_until: i64) -> None:
        """Tell it that messages before this index are still to come; none if that is 0."""
        self.link.send_later(
            protocol.FED, packed(self.queue_id, line.id - self.queue_id, missing_until)
        )

    def caught_up(self) -> None:
        """Note that it has got all messages that the queue had when it came."""
        self._queue.caught_up(self)


@final
class LedQueue(Replicator):
    """One queue that this node leads. The queue tells it of all changes, and the mirrors hear of
    them."""

    __slots__ = (
        "_all",
        "_asked_at",
        "_complete_at",
        "_counted_links",
        "_links",
        "_pushed_out",
        "_settled",
        "in_sync",
        "is_async",
        "is_short",
        "is_starting",
        "left_at",
        "mirrors",
        "misses_some",
        "missing_since",
        "origins",
        "placement",
        "queue",
    )

    def __init__(self, all_led: LedQueues, queue: Queue, placement: Placement) -> None:
        self._all = all_led
        self.queue = queue
        self.placement = placement
        self.in_sync = InSync(int(placement.version), frozenset(placement.in_sync))
        # A new leader takes publishes, but gives nothing to consumers yet (new_leader.py).
        self.is_starting = False
        # The policies of the queue: whether confirms wait for no mirror, and whether publishes are
        # refused, as too few nodes are in sync.
        self.is_async = False
        self.is_short = False
        # If another node is to lead the queue, the position at which its mirrors were told the last
        # of it; else 0.
        self.left_at: i64 = 0
        self.mirrors: dict[str, Mirror] = {}
        # Whether a node in sync lacks messages. Then those from this position on are not on all
        # disks that must have them; 0 if nothing is missing.
        self.misses_some = False
        self.missing_since: i64 = 0
        # Who published those, and their numbers, by line and index.
        self.origins: dict[tuple[int, int], tuple[int, int]] = {}
        # The links to all mirrors, and to those for which confirms wait.
        self._links: list[Link] = []
        self._counted_links: list[Link] = []
        # Since this position of ours nothing is missing; 0 if something is.
        self._complete_at: i64 = 0
        self._asked_at: dict[str, float] = {}
        # What was settled in this turn, by line.
        self._settled: dict[int, list[tuple[int, int]]] = {}
        # The same for messages that new ones have pushed out, each with the position at which all
        # mirrors have those: a full disk may refuse them, and take that the old ones are gone.
        self._pushed_out: list[tuple[int, int, int, int]] = []

    # The changes of the queue.

    def line_made(self, line: Line) -> None:
        """Copy the line of a new priority, too. An earlier leader may have used it already."""
        attach(line, self).begin_term(self.placement.term)

    def appended(self, line: Line, entry: QueueEntry) -> None:
        """Send a new message to all mirrors, at the end of the turn."""
        led = self._all
        position = led.position()
        if self.misses_some:
            self.origins[(int(line.id), int(entry.index))] = (led.source, led.number)
            self.must_be_with_all()
        for link in self._links:
            out = begin_append(link, entry.message)
            write_i64_be(out, self.queue.id)
            write_i64_be(out, line.id - self.queue.id)
            write_i64_be(out, entry.index)
            write_i64_be(out, entry.expires_at)
            write_i64_be(out, entry.deliveries)
            end_append(out, entry.message, led.source, led.number, 0)
        for link in self._counted_links:
            link.must_store = position

    def must_be_with_all(self) -> None:
        """Confirm nothing from this turn on before all nodes in sync have all messages."""
        if self.misses_some and self.missing_since == 0:
            # The mirrors of a new queue may not have been asked yet.
            for link in self._all.nodes.links.values():
                link.hurry()
            self.missing_since = self._all.position()
            self._all.incomplete[self.queue.id] = self

    def await_mirrors(self) -> None:
        """Let answers to this turn wait until all nodes in sync have all that they were told of the
        queue, whether anything is new or not."""
        self.must_be_with_all()
        position = self._all.position()
        for link in self._counted_links:
            if link.must_store < position:
                self._ask_stored(link)
        if self.misses_some or self._counted_links:
            self._all.await_turn()

    def settled(self, line: Line, first: i64, last: i64) -> None:
        """Tell the mirrors at the end of the turn that these messages are settled."""
        if not self._links:
            return
        if not self._settled and not self._pushed_out:
            self._all.settling[self.queue.id] = self
        log = line.log
        if log is not None and log.journal.replaces:
            position = int(self._all.position())
            self._pushed_out.append((position, int(line.id), int(first), int(last)))
            return
        ranges = self._settled.get(line.id)
        if ranges is None:
            self._settled[line.id] = [(int(first), int(last))]
        elif ranges[-1][1] + 1 == first:
            ranges[-1] = (ranges[-1][0], int(last))
        else:
            ranges.append((int(first), int(last)))

    def returned(self, line: Line, entry: QueueEntry) -> None:
        """Tell the mirrors how often a message that came back was delivered."""
        queue_id = self.queue.id
        data = packed(queue_id, line.id - queue_id, entry.index, entry.deliveries)
        for link in self._links:
            link.send(protocol.COUNT, data)

    def tell_settled(self) -> None:
        """Tell the mirrors what this turn has settled."""
        settled, self._settled = self._settled, {}
        for line_id, ranges in settled.items():
            self._send_settled(self._links, line_id, ranges)
        if self._pushed_out:
            self._tell_pushed_out()
        for mirror in self.mirrors.values():
            if mirror.surplus and mirror.is_complete:
                self._tell_surplus(mirror)

    def _tell_surplus(self, mirror: Mirror) -> None:
        if mirror.link.their_stored < mirror.complete_at:
            self._all.settling[self.queue.id] = self
            return
        surplus, mirror.surplus = mirror.surplus, {}
        for line_id, ranges in surplus.items():
            self._send_settled([mirror.link], line_id, ranges)

    def _tell_pushed_out(self) -> None:
        stored = 0
        for position, line_id, first, last in self._pushed_out:
            if not self.has_stored(position):
                self._all.settling[self.queue.id] = self
                break
            self._send_settled(self._links, line_id, [(first, last)])
            stored += 1
        del self._pushed_out[:stored]

    def _send_settled(self, links: list[Link], line_id: i64, ranges: list[tuple[int, int]]) -> None:
        data = packed_ranges(self.queue.id, line_id - self.queue.id, ranges)
        for link in links:
            link.send(protocol.SETTLED, data)
        if self.left_at != 0:
            self.leave()

    # Another node is to lead.

    def leave(self) -> None:
        """Let all nodes in sync know what this one does, also which messages are settled, and also
        if confirms wait for no mirror. The queue is closed."""
        self.left_at = self._all.position()
        self.look()
        self.await_mirrors()

    # The nodes that have the messages, and those that must have them.

    def learn(self, placement: Placement) -> None:
        """Act on another version of the placement, which the controller has written."""
        self.placement = placement
        if self.in_sync.learn(int(placement.version), frozenset(placement.in_sync)):
            for mirror in self.mirrors.values():
                # Those that are not in the new version are asked for anew.
                mirror.asked_at = 0
        for node in list(self.mirrors):
            if node not in placement.copies:
                del self.mirrors[node]
        self.look()

    def look(self) -> None:
        """Find out for whom confirms wait: mirrors came or went, or other rules hold."""
        had_few_copies = self.has_few_copies()
        self.is_async = is_async(self.queue) and self.left_at == 0
        self.is_short = len(self.in_sync.written) < needed_in_sync(self.queue)
        if self.has_few_copies() != had_few_copies:
            self._all.publishers.copies_changed(self.queue, has_few=self.has_few_copies())
        in_sync = self.in_sync.all() if not self.is_async else frozenset()
        self._links = [mirror.link for mirror in self.mirrors.values()]
        self._counted_links = [
            mirror.link
            for mirror in self.mirrors.values()
            if mirror.is_complete and mirror.node in in_sync
        ]
        self.misses_some = False
        for node in in_sync:
            if node != self._all.own_id and not self._is_complete(node):
                self.misses_some = True
        self._complete_at = 0
        if self.missing_since != 0 and not self.misses_some:
            # They have it all once they have what this turn sends.
            self._complete_at = self._all.position()
            for link in self._counted_links:
                self._ask_stored(link)
        if self.is_settled():
            self._all.lacking.pop(self.queue.id, None)
        else:
            self._all.lacking[self.queue.id] = self
        self._all.has_changed = True

    def has_few_copies(self) -> bool:
        """Whether publishes that came before they were refused cannot be confirmed yet."""
        return self.is_short and not self.is_async

    def look_at_disks(self) -> None:
        """Find out whether the nodes in sync have on disk by now what they lacked."""
        if self._complete_at != 0 and all(
            link.their_stored >= self._complete_at for link in self._counted_links
        ):
            assert not self.misses_some, "a node in sync lacks messages"
            self.missing_since = 0
            self.origins = {}
            self._complete_at = 0
            del self._all.incomplete[self.queue.id]

    def _ask_stored(self, link: Link) -> None:
        """Let confirms wait until all that this link has had so far is on the other node's disk."""
        link.send(protocol.ASK_STORED, b"")
        link.must_store = self._all.position()

    def _is_complete(self, node: str) -> bool:
        mirror = self.mirrors.get(node)
        return mirror is not None and mirror.is_complete

    def counts(self, node: str) -> bool:
        """Whether confirms wait for this node."""
        return not self.is_async and node in self.in_sync.all()

    def lost(self, node: str) -> None:
        """Forget a mirror that does not follow any more. It may lack all that it has not stored,
        also messages of this turn."""
        mirror = self.mirrors.pop(node, None)
        if mirror is None:
            return
        since = mirror.link.their_stored + 1
        if self.counts(node) and mirror.link.must_store >= since:
            # Another one may lack later messages already.
            if self.missing_since == 0 or since < self.missing_since:
                self.missing_since = since
            self._all.incomplete[self.queue.id] = self
        self._asked_at.pop(node, None)
        self.look()

    def has_stored(self, position: i64) -> bool:
        """Whether all messages up to this position are on the disks of all nodes in sync."""
        if 0 < self.missing_since <= position:
            return False
        for link in self._counted_links:
            if link.their_stored < min(link.must_store, position):
                return False
        return True

    def give_up(self) -> None:
        """Stop: this node leads the queue no more."""
        self.mirrors = {}
        self._links = []
        self._counted_links = []
        self._settled = {}
        self._pushed_out = []
        if self.missing_since != 0:
            self.missing_since = 0
            del self._all.incomplete[self.queue.id]

    # The way of a mirror.

    def is_settled(self) -> bool:
        """Whether all nodes that are to have a copy have one, and the controller knows it."""
        return len(self.in_sync.written) == len(self.placement.copies) and all(
            node == self._all.own_id or self._is_complete(node) for node in self.placement.copies
        )

    def tick(self, now: float) -> None:
        """Ask the nodes that are to have a copy, and ask the controller for those that have one."""
        nodes = self._all.nodes
        if not all(nodes.is_member(node) for node in self.in_sync.asked):
            # The controller may still name this node, until it has written another version.
            self._ask_controller(now, self.placement.in_sync)
        for node in self.placement.copies:
            if node == nodes.own_id:
                continue
            mirror = self.mirrors.get(node)
            if mirror is None:
                if now - self._asked_at.get(node, -ASK_S) >= ASK_S and self._ask(node):
                    self._asked_at[node] = now
            elif mirror.is_complete and node not in self.in_sync.written:
                if not nodes.is_member(node):
                    continue
                if mirror.asked_at == 0:
                    self.in_sync.ask(frozenset([node]))
                    self._ask_stored(mirror.link)
                    mirror.asked_at = mirror.link.must_store
                    self.look()
                elif mirror.link.their_stored >= mirror.asked_at:
                    self._ask_controller(now, [*self.placement.in_sync, node])

    def _ask(self, node: str) -> bool:
        """Ask a node which messages it has; False if it cannot be asked now."""
        link = self._all.nodes.link_to(node)
        if link is None or not self._all.nodes.is_member(node):
            return False
        question = packed(self.queue.id, self.placement.term)
        if self.placement.term == 0 and self.missing_since == 0:
            # Nobody waits for the copies of a new queue before its first publish.
            link.send_later(protocol.FOLLOW, question)
        else:
            link.send(protocol.FOLLOW, question)
        return True

    def _ask_controller(self, now: float, in_sync: list[str]) -> None:
        """Ask the controller to write down that these nodes are in sync."""
        if now - self._asked_at.get("", -ASK_S) >= ASK_S:
            self._asked_at[""] = now
            self._all.placements.ask_in_sync(self.queue, self.placement.version, in_sync)

    def answered(self, node: str, link: Link, has: dict[int, list[tuple[int, int]]]) -> None:
        """Compare the messages that a node has, by line. It gets those that it lacks, and drops
        those that the queue has no more. If it was asked twice, only the first answer is true."""
        if node in self.mirrors:
            return
        mirror = Mirror(node, link, self)
        self.mirrors[node] = mirror
        tell_withdrawn(mirror, self.queue, has)
        missing = self._compare(mirror, has)
        if missing:
            self._all.catch_ups.begin(mirror, missing)
            self.look()
        else:
            self.caught_up(mirror)

    def _compare(self, mirror: Mirror, has: dict[int, list[tuple[int, int]]]) -> list[Missing]:
        """The messages that a mirror lacks; it hears which ones it has too many."""
        link = mirror.link
        missing: list[Missing] = []
        has_more = False
        for line in self.queue.lines():
            copy = attach(line, self)
            own = copy.indexes()
            theirs = has.pop(int(line.id), [])
            gone = difference(theirs, own)
            if gone:
                self._drop(mirror, line.id, gone)
                newest = theirs[-1][1]
                is_stray = gone[-1][1] == newest and copy.may_have_missed(newest)
                has_more = has_more or is_stray or bool(copy.never_had(gone))
            lacks = difference(own, theirs)
            returned = copy.returned_among(difference(own, lacks))
            if lacks or returned:
                missing.append(Missing(copy, lacks, returned))
            mirror.tell_missing(line, line.next_index if lacks else 0)
        for line_id, ranges in has.items():
            if ranges:
                self._drop(mirror, line_id, ranges)
                has_more = True
        if has_more:
            # It had publishes that came to no other node: they will come again.
            link.send(protocol.NUMBERS, packed(self.queue.id, 0))
        return missing

    def _drop(self, mirror: Mirror, line_id: i64, ranges: list[tuple[int, int]]) -> None:
        """Let a mirror drop messages that the queue has no more. If new messages can have pushed
        them out, a full disk may refuse those, and take that the old ones are gone."""
        rules = self.queue.rules
        if rules.max_length == NO_LIMIT and rules.max_length_bytes == NO_LIMIT:
            self._send_settled([mirror.link], line_id, ranges)
        else:
            mirror.surplus[int(line_id)] = ranges

    def caught_up(self, mirror: Mirror) -> None:
        """Tell a mirror that it has all messages, and so all publishes up to these numbers. Ids
        that the queue remembers come first."""
        if not mirror.has_ids:
            mirror.has_ids = True
            seen = self.queue.seen
            records = [] if seen is None else seen.records()
            if records:
                self._all.catch_ups.tell_ids(mirror, records)
                self.look()
                return
        mirror.is_complete = True
        if mirror.surplus:
            mirror.complete_at = self._all.position()
            mirror.link.send(protocol.ASK_STORED, b"")
            self._all.settling[self.queue.id] = self
        packer = Packer()
        packer.number(self.queue.id)
        packer.number(1)
        for source, number in self._all.numbers.of(self.queue.id).items():
            packer.number(source)
            packer.number(number)
        mirror.link.send_later(protocol.NUMBERS, packer.take())
        self.look()

    # A new leader.

    def commit_inherited(self) -> None:
        """Deliver the messages of earlier leaders only once all in-sync replicas have them. The
        last ones may have reached this node alone."""
        watermark = self.queue.watermark
        if watermark is not None and self.queue.ready_count() > 0:
            self.await_mirrors()
            watermark.hold_all(self._all.covered())

    def store(self, message: Message) -> i64:
        """Take a publish before the queue is served; the position to wait for."""
        queue = self.queue
        line = queue.line_for(message)
        copy = attach(line, self)
        if queue.seen is not None:
            queue.seen.note(message, line.id - queue.id, line.next_index)
        return copy.put(message, line.next_index, deadline_of(queue, message), 0)


@final
class LedQueues:
    """All mirrored queues that this node leads, by their ids."""

    # Set by OtherNodes, which makes them later.
    publishers: Publishers

    def __init__(
        self, broker: Broker, nodes: Nodes, placements: Placements, numbers: PublishNumbers
    ) -> None:
        self._broker = broker
        self.nodes = nodes
        self.own_id = nodes.own_id
        self.placements = placements
        self.numbers = numbers
        self.catch_ups = CatchUps()
        self.queues: dict[int, LedQueue] = {}
        # Those that lack copies: time has work with no others.
        self.lacking: dict[int, LedQueue] = {}
        # Those of which a node in sync lacks messages.
        self.incomplete: dict[int, LedQueue] = {}
        # Those with something settled in this turn.
        self.settling: dict[int, LedQueue] = {}
        # Whether confirms wait for other nodes than before.
        self.has_changed = False
        # The publish that a queue takes now: the process that numbered it, and its number.
        self.source: i64 = 0
        self.number: i64 = 0

    def confirmed_up_to(self) -> i64:
        """The position up to which messages may be confirmed; -1 for no limit.

        A confirm waits until the message is on the disks of all nodes in sync. The reason: if this
        node fails, any of them may be the next leader (placement.py), and no other node can. So
        whichever it is has all messages that were confirmed.

        `Broker.reached` takes the least of this position and those of the disk, of publishes to
        other nodes and of definitions. The confirms of all channels wait for that.
        """
        limit: i64 = -1
        for queue in self.incomplete.values():
            # A node in sync lacks messages since this position, and is catching up or away.
            if limit < 0 or queue.missing_since - 1 < limit:
                limit = queue.missing_since - 1
        for link in self.nodes.links.values():
            # All others get messages at once: their disks have come so far.
            if link.their_stored < link.must_store and (limit < 0 or link.their_stored < limit):
                limit = link.their_stored
        return limit

    def position(self) -> i64:
        """The journal position of this turn."""
        return self._broker.journal.position

    def covered(self) -> i64:
        """The position at which everything up to now is stored."""
        return self._broker.journal.covers()

    def await_turn(self) -> None:
        """Let answers to this turn wait for what it sends to mirrors."""
        self._broker.journal.await_turn()

    def look_at_disks(self) -> None:
        """Find out which queues are complete by now: other nodes have said how far they have
        come."""
        for queue in list(self.incomplete.values()):
            queue.look_at_disks()

    def has_few_copies(self, queue: Queue) -> bool:
        """Whether publishes that this queue has cannot be confirmed yet."""
        led = self.queues.get(queue.id)
        return led is not None and led.has_few_copies()

    def could_be_led_by_others(self) -> bool:
        """Whether another node is in sync for one of these queues."""
        return any(len(led.in_sync.written) > 1 for led in self.queues.values())

    def tick(self, now: float) -> None:
        """See to it that queues get their copies."""
        for led in list(self.lacking.values()):
            led.tick(now)

    def end_turn(self) -> None:
        """Tell the mirrors the rest of this turn."""
        # Some have more to tell when the disks of their mirrors have what is new.
        settling, self.settling = self.settling, {}
        for led in settling.values():
            led.tell_settled()
        self.catch_ups.work(self.position())
        if self.has_changed:
            self.has_changed = False
            self._stop_waiting()

    def _stop_waiting(self) -> None:
        """Wait for no node that no queue counts."""
        for link in self.nodes.links.values():
            if link.must_store > link.their_stored and not any(
                led.counts(link.id) for led in self.queues.values()
            ):
                link.must_store = 0

    def lead(self, queue: Queue, placement: Placement) -> None:
        """Tell the mirrors of all that changes in this queue from now on."""
        assert placement.leader == self.own_id, placement.leader
        assert queue.id not in self.queues, "it leads in an earlier term"
        led = LedQueue(self, queue, placement)
        self.queues[queue.id] = led
        queue.copier = led
        update_watermark(queue)
        for line in queue.lines():
            attach(line, led)
        led.look()
        led.tick(self._broker.now)

    def give_up(self, queue_id: i64) -> None:
        """Stop leading this queue: another node does, or it is deleted."""
        led = self.queues.pop(queue_id, None)
        self.lacking.pop(queue_id, None)
        if led is not None:
            led.give_up()
            self.has_changed = True

    # What mirrors say.

    def on_have(self, node: str, unpacker: Unpacker) -> None:
        """Compare the messages that a mirror has."""
        queue_id, term = unpacker.number(), unpacker.number()
        has: dict[int, list[tuple[int, int]]] = {}
        while unpacker.has_more():
            priority, count = unpacker.number(), unpacker.number()
            ranges: list[tuple[int, int]] = []
            for _ in range(count):
                first = unpacker.number()
                ranges.append((first, unpacker.number()))
            has[queue_id + priority] = ranges
        led, link = self.queues.get(queue_id), self.nodes.link_to(node)
        if led is not None and led.placement.term == term and link is not None:
            led.answered(node, link, has)

    def on_left(self, node: str, unpacker: Unpacker) -> None:
        """Forget a mirror that does not follow."""
        led = self.queues.get(unpacker.number())
        if led is not None:
            led.lost(node)

    def link_lost(self, node: str) -> None:
        """Forget a mirror that cannot be reached any more."""
        self.catch_ups.link_lost(node)
        for led in self.queues.values():
            led.lost(node)
