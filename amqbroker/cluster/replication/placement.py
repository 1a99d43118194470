"""The controller decides which nodes have the messages of a mirrored queue, and which of them
leads.

Whoever is in sync may lead, and nobody else. If the leader is gone, or has started anew, one of the
others begins a new term. A node that is gone is taken off the list of those in sync, but never the
last one: while that is away the queue waits.

A placement names as many nodes as the queue is configured to have copies, if the cluster has so
many. Absent nodes fill the places that no running node can take. So the default of `min-in-sync`
and the reports of missing copies do not change with the length of an outage.

A queue that was mirrored once keeps its placement, with one copy if it is to have no more: the
numbers of its terms must go on.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.definitions.commit import Commits
from amqbroker.cluster.definitions.log import Change
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import GIVEN_UP_EPOCHS
from amqbroker.cluster.membership.status import Statuses
from amqbroker.cluster.replication.loads import Loads
from amqbroker.cluster.replication.policies import Copies, copies_of, first_leader
from amqbroker.cluster.replication.replacements import Replacements, only_on
from amqbroker.core import definitions
from amqbroker.core.broker import Broker
from amqbroker.core.delay_queues import make_shared
from amqbroker.queues.placement import Placement
from amqbroker.queues.queue import Queue
from amqbroker.queues.settings import Settings

# A copy on a node that is gone is made anew after this time, if another node can take it.
REPLACE_S: Final = 60.0
NEVER: Final = float("inf")


@final
class Placements:
    """The placements of all queues, as the controller has decided them."""

    def __init__(
        self, broker: Broker, nodes: Nodes, commits: Commits, statuses: Statuses, loads: Loads
    ) -> None:
        self._broker = broker
        self._nodes = nodes
        self._commits = commits
        self._statuses = statuses
        self._loads = loads
        # Decisions that are not applied yet.
        self._decided: dict[int, Placement] = {}
        # The newest settings of queues, as this controller has decided them.
        self._settings: dict[int, Settings] = {}
        # Queues whose rules have changed, or all, since nodes came or went.
        self._changed: dict[int, Queue] = {}
        self._unsure: dict[int, Placement] = {}
        self._looks_at_all = True
        self._gone_at: dict[str, float] = {}
        # When the next of those has been away for too long.
        self._replace_at = NEVER

    def nodes_changed(self) -> None:
        """Look at all queues again: a node came or went, or has started anew."""
        self._looks_at_all = True

    def rules_changed(self, queue: Queue) -> None:
        """Look at this queue again: it has other policies."""
        self._changed[queue.id] = queue

    def became_controller(self) -> None:
        """Begin to decide. This node's decisions of an earlier epoch are applied, or came to
        nothing."""
        self._decided = {}
        self._settings = {}
        self._looks_at_all = True
        unsure, self._unsure = self._unsure, {}
        changes: list[Change] = []
        has_given_up = self._commits.log.has_given_up
        era = self._nodes.election.epoch() // GIVEN_UP_EPOCHS
        for queue in self._broker.queues_by_id.values():
            placement = unsure.get(queue.id)
            if has_given_up:
                known = placement or queue.placement
                placement = None if known is None else known.leap(era)
            if placement is not None:
                changes.append(self._decide(queue, placement))
        if changes:
            self._commits.plan(changes)

    def decide_again(self, queue: Queue, placement: Placement) -> None:
        """Decide once more what the controller before this one had decided: not all have applied
        it."""
        self._unsure[queue.id] = placement

    def forget(self, queue: Queue) -> None:
        """Forget a queue that is deleted."""
        self._decided.pop(queue.id, None)
        self._settings.pop(queue.id, None)
        self._changed.pop(queue.id, None)

    def decided(self, queue: Queue) -> Placement | None:
        """The newest placement of this queue, whether it is applied yet or not."""
        found = self._decided.get(queue.id)
        held = queue.placement
        if found is not None and held is not None and held.version >= found.version:
            del self._decided[queue.id]
            return held
        return found if found is not None else held

    def tick(self, now: float) -> None:
        """Look at what has changed."""
        if now >= self._replace_at:
            self._replace_at = NEVER
            self._looks_at_all = True
        if not self._looks_at_all and not self._changed:
            return
        members = self._nodes.members()
        for node in members:
            self._gone_at.pop(node, None)
        if self._looks_at_all:
            self._make_waiting()
        queues = list(self._changed.values())
        if self._looks_at_all:
            queues = list(self._broker.queues_by_id.values())
        replacements = Replacements(self._nodes)
        if self._looks_at_all:
            # Below, their places are taken in all queues.
            replacements.begin(self._broker)
        self._changed = {}
        self._looks_at_all = False
        loads = self._loads.of(members)
        changes: list[Change] = []
        for queue in queues:
            if queue.deleted or not queue.durable:
                continue
            replaced = replacements.place(queue, self.decided(queue))
            if replaced is not None:
                changes.append(self._decide(queue, replaced))
            placement = self._place(queue, members, loads, now)
            if placement is not None:
                changes.append(self._decide(queue, placement))
        if changes:
            self._commits.plan(changes)

    def first_leader(self, queue: Queue, home: str) -> str:
        """Choose the leader of a new queue that a client of `home` declares. A node that is being
        emptied gets none."""
        members = self._nodes.members()
        able = [node for node in members if self.may_lead(node)]
        copies = copies_of(self._broker, queue)
        if copies is not None and copies.names:
            able = [node for node in able if self._nodes.is_named(node, copies.names)] or able
        return first_leader(queue, home, able, lambda: self._loads.of(members)) if able else home

    def _make_waiting(self) -> None:
        """Exchanges that were there before the cluster get the queues in which their delayed
        messages wait."""
        for vhost in self._broker.vhosts.values():
            for exchange in vhost.exchanges.values():
                make_shared(self._broker, vhost, exchange)

    def first(self, queue: Queue, leader: str) -> Placement | None:
        """Choose the nodes of a new queue; None if it is to have one copy."""
        copies = copies_of(self._broker, queue)
        if not queue.durable or copies is None or self._nodes.life_of(leader) == 0:
            return None
        members = self._nodes.members()
        nodes = self._choose(copies, leader, [leader], members, self._loads.of(members))
        nodes = self._fill(copies, nodes, [])
        # Nobody has any messages of it: all are in sync.
        in_sync = [node for node in nodes if self._nodes.life_of(node) != 0]
        return Placement(1, 0, leader, self._nodes.life_of(leader), in_sync, nodes, len(nodes))

    # Questions of leaders and mirrors.

    def ask_in_sync(self, queue: Queue, version: i64, in_sync: list[str]) -> None:
        """Ask the controller to write down that these nodes have all messages. This node leads the
        queue."""
        if self._nodes.is_controller:
            self._decide_in_sync(self._nodes.own_id, queue.id, version, in_sync)
            return
        packer = Packer()
        packer.number(queue.id)
        packer.number(version)
        for node in in_sync:
            packer.text(node)
        self._nodes.tell(self._nodes.controller(), protocol.IN_SYNC, packer)

    def on_in_sync(self, node: str, unpacker: Unpacker) -> None:
        """Answer a leader that asks which nodes are in sync."""
        queue_id, version = unpacker.number(), unpacker.number()
        in_sync: list[str] = []
        while unpacker.has_more():
            in_sync.append(unpacker.text())
        if self._nodes.is_controller:
            self._decide_in_sync(node, queue_id, version, in_sync)

    def _decide_in_sync(self, node: str, queue_id: i64, version: i64, in_sync: list[str]) -> None:
        """The leader gets another version in any case: then it knows that this question is
        answered."""
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else self.decided(queue)
        if queue is None or placement is None or placement.version != version:
            return
        members = self._nodes.members()
        agreed = [
            each
            for each in placement.copies
            if each == placement.leader or (each in in_sync and each in members)
        ]
        if node == placement.leader:
            self.plan(queue, placement.next(agreed, placement.copies))
            # A node may have kept its copy until others had all messages.
            self.rules_changed(queue)

    def tell_lost(self, queue: Queue) -> None:
        """Tell the controller that this node has lost the messages of a queue."""
        if self._nodes.is_controller:
            self._decide_lost(self._nodes.own_id, queue.id)
            return
        packer = Packer()
        packer.number(queue.id)
        self._nodes.tell(self._nodes.controller(), protocol.LACKS, packer)

    def on_lacks(self, node: str, unpacker: Unpacker) -> None:
        """Take a mirror off the list of those in sync, as it has lost the messages of a queue."""
        if self._nodes.is_controller:
            self._decide_lost(node, unpacker.number())

    def _decide_lost(self, node: str, queue_id: i64) -> None:
        queue = self._broker.queues_by_id.get(queue_id)
        placement = None if queue is None else self.decided(queue)
        if queue is None or placement is None or node not in placement.in_sync:
            return
        left = [each for each in placement.in_sync if each != node]
        life = self._nodes.life_of(node)
        if left:
            self.plan(queue, placement.next(left, placement.copies))
            self.rules_changed(queue)
        elif placement is queue.placement and life != 0:
            # Nobody has any: it leads what is there.
            self.plan(queue, placement.next([node], placement.copies, node, life))

    # Operators.

    def without_leader(self, node: str) -> list[Queue]:
        """The queues of which this node has a copy, and for which no node is there that has all
        messages."""
        members = self._nodes.members()
        nodes = [node, *self._nodes.election.former_of(node)]
        found: list[Queue] = []
        for queue in self._broker.queues_by_id.values():
            placement = self.decided(queue)
            copies = [queue.leader] if placement is None else placement.copies
            in_sync = [queue.leader] if placement is None else placement.in_sync
            if queue.durable and any(each in copies for each in nodes):
                present = [each for each in in_sync if each in members]
                if not any(self._nodes.life_of(each) != 0 for each in present):
                    found.append(queue)
        return found

    def lead_alone(self, node: str) -> int:
        """Let this node lead all queues that it has, by an operator's word; the number of those
        that may lack messages."""
        waiting = self.without_leader(node)
        for queue in waiting:
            self.force(queue, node)
        return len(waiting)

    def lost_with(self, node: str) -> list[Queue]:
        """The queues of which no other node that may return has all messages."""
        nodes = self._nodes
        found: list[Queue] = []
        for queue in self._broker.queues_by_id.values():
            placement = self.decided(queue)
            in_sync = [queue.leader] if placement is None else placement.in_sync
            if node in in_sync and not any(
                each != node and (nodes.is_member(each) or nodes.is_known(each)) for each in in_sync
            ):
                found.append(queue)
        return found

    def force(self, queue: Queue, leader: str) -> bool:
        """Let a node lead that may lack messages, by an operator's word."""
        placement = self.decided(queue)
        life = self._nodes.life_of(leader)
        if life == 0:
            return False
        if placement is None:
            placement = only_on(leader, life)
        else:
            copies = [leader, *[node for node in placement.copies if node != leader]]
            placement = placement.next([leader], copies, leader, life)
        self.plan(queue, placement)
        return True

    # Decisions.

    def plan(self, queue: Queue, placement: Placement) -> None:
        """Let all nodes have this placement."""
        self._commits.plan([self._decide(queue, placement)])

    def decided_settings(self, queue: Queue) -> Settings:
        """The newest settings of a queue, whether they are applied yet or not."""
        return self._settings.get(queue.id) or queue.settings()

    def change_settings(self, queue: Queue, settings: Settings) -> None:
        """Let all nodes give a queue these settings. Its placement stays as it was decided."""
        self._settings[queue.id] = settings
        self._commits.plan([self._change(queue, self.decided(queue))])

    def _decide(self, queue: Queue, placement: Placement) -> Change:
        # Only nodes with all messages may lead, and there must always be one.
        assert placement.in_sync, "no node is in sync"
        assert placement.leader in placement.copies, placement.leader
        assert all(node in placement.copies for node in placement.in_sync), placement.in_sync
        self._decided[queue.id] = placement
        return self._change(queue, placement)

    def _change(self, queue: Queue, placement: Placement | None) -> Change:
        assert queue.vhost is not None, queue.name
        key = definitions.queue_key(queue.vhost.name, queue.name)
        value = definitions.queue_value(queue, placement, self.decided_settings(queue))
        return Change(key, value, not queue.durable)

    def may_lead(self, node: str) -> bool:
        """Whether a node is there, and is not being drained."""
        return self._nodes.life_of(node) != 0 and not self._statuses.of(node).is_draining

    def _place(
        self, queue: Queue, members: list[str], loads: dict[str, int], now: float
    ) -> Placement | None:
        """The next placement of a queue; None if all is as it should be."""
        copies = copies_of(self._broker, queue)
        placement = self.decided(queue)
        life_of = self._nodes.life_of
        if placement is None:
            if copies is None or life_of(queue.leader) == 0:
                return None
            # Its leader goes on, and others begin to get what it has.
            nodes = self._choose(copies, queue.leader, [queue.leader], members, loads)
            leader = queue.leader
            return Placement(1, 0, leader, life_of(leader), [leader], self._fill(copies, nodes, []))
        names = [] if copies is None else copies.names
        present = [
            node
            for node in placement.copies
            if self._is_present(node, members, now) or self._is_awaited(node, names)
        ]
        in_sync = [node for node in placement.in_sync if node in members]
        leader = placement.leader
        # A leader that has lost the messages does not lead.
        is_led = leader in in_sync and life_of(leader) in (0, placement.life)
        if not is_led:
            able = [node for node in in_sync if life_of(node) != 0]
            if not able:
                return None
            leader = self.next_leader(able, leader, loads)
        nodes = self._choose(copies or Copies(1), leader, present, members, loads)
        nodes = self._fill(copies or Copies(1), nodes, placement.copies)
        if not all(node in placement.in_sync for node in nodes):
            # Nobody lets go of what others do not have yet.
            nodes += [each for each in placement.in_sync if each in present and each not in nodes]
        in_sync = [node for node in in_sync if node in nodes]
        if not is_led:
            return placement.next(in_sync, nodes, leader, life_of(leader))
        if in_sync == placement.in_sync and nodes == placement.copies:
            return None
        return placement.next(in_sync, nodes)

    def next_leader(self, able: list[str], before: str, loads: dict[str, int]) -> str:
        """Choose the next leader: the node that leads the fewest queues, and has not just
        started."""
        others = [node for node in able if node != before and self.may_lead(node)]
        others = others or [node for node in able if node != before] or able
        chosen = min(others, key=lambda node: (loads.get(node, 0), node))
        loads[chosen] = loads.get(chosen, 0) + 1
        return chosen

    def _is_present(self, node: str, members: list[str], now: float) -> bool:
        """Whether this node is there, or may soon be back."""
        if node in members:
            return True
        replace_at = self._gone_at.setdefault(node, now) + REPLACE_S
        if now >= replace_at or not self._nodes.is_known(node):
            return False
        self._replace_at = min(self._replace_at, replace_at)
        return True

    def _is_awaited(self, node: str, names: list[str]) -> bool:
        """Whether a policy names this node, which is away for long and may be back one day."""
        nodes = self._nodes
        # A controller that never met it does not know its name.
        is_named = nodes.name_of(node) == node or nodes.is_named(node, names)
        return bool(names) and is_named and nodes.is_known(node)

    def _choose(
        self,
        copies: Copies,
        leader: str,
        present: list[str],
        members: list[str],
        loads: dict[str, int],
    ) -> list[str]:
        """The nodes that are to have copies, the leader first; who has one keeps it, also while it
        is away for a moment."""
        if copies.names:
            named = [node for node in members if self._nodes.is_named(node, copies.names)]
            # No other node takes the place of one that is away.
            named += [node for node in present if node not in members]
            return [leader, *[node for node in named if node != leader]]
        kept = [leader, *[node for node in present if node != leader and node in members]]
        kept += [node for node in present if node not in kept]
        free = [node for node in members if node not in kept]
        free.sort(key=lambda node: (loads.get(node, 0), node))
        nodes = [*kept, *free]
        return nodes[: copies.count] if copies.count > 0 else nodes

    def _fill(self, copies: Copies, chosen: list[str], before: list[str]) -> list[str]:
        """Add absent nodes to the chosen ones until the queue has its number of copies. Those that
        had a copy `before` come first."""
        if 0 < copies.count <= len(chosen):
            return chosen
        nodes = self._nodes
        absent = nodes.absent()
        filled = list(chosen)
        for node in [*[each for each in before if each in absent], *absent]:
            if copies.names and not nodes.is_named(node, copies.names):
                continue
            # A node that got a new disk is known twice, under one name.
            if all(nodes.name_of(node) != nodes.name_of(each) for each in filled):
                filled.append(node)
        return filled[: copies.count] if copies.count > 0 else filled
