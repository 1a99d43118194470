"""A broker, as its cluster sees it: its definitions, and what happens to it."""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.log import Change, Definitions
from amqbroker.cluster.gateway import ClusterGateway
from amqbroker.core import definitions
from amqbroker.core.apply_config import found_cluster
from amqbroker.core.apply_definitions import ORDER, follow, is_shared
from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.queues.placement import ELSEWHERE, read_placement
from amqbroker.wire.tables import decode_table

# The name of a queue's placement, as it stands in the queue's definition.
MIRRORS: Final = b"\x07mirrors"
# A controller can make so many queues that their ids have one more bit.
EPOCH_BITS: Final = 32


@final
class BrokerDefinitions(Definitions):
    """The definitions of a broker that runs."""

    # Set by `join`, which makes them later.
    others: ClusterGateway

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    def carry_out(self, changes: list[Change]) -> None:
        """Apply these changes. The node that decided them tells of the events, and has told all
        nodes. The disk has them as pending ones."""
        events, journal = self._broker.events, self._broker.journal
        events.is_quiet = True
        shares, journal.shares = journal.shares, False
        journal.can_wait = True
        for change in changes:
            follow(self._broker, change.key, change.value, change.is_transient)
            if not self.is_sure:
                journal.note_changed(change.key)
        journal.can_wait = False
        journal.shares = shares
        events.is_quiet = False

    def replace(self, changes: list[Change]) -> None:
        """Have these definitions, and no others."""
        wanted = {change.key: change for change in changes}
        here = {change.key: change for change in self.all()}
        gone = [
            Change(key, None, change.is_transient)
            for key, change in here.items()
            if key not in wanted
        ]
        gone.sort(key=_rank, reverse=True)
        # A queue or exchange that is another one now takes its bindings along: those are last.
        come = [
            change
            for key, change in wanted.items()
            if key not in here
            or here[key].value != change.value
            or key[:1] == definitions.BINDING_KIND
        ]
        come.sort(key=_rank)
        self.others.is_catching_up = True
        self.carry_out(gone + come)
        self.others.is_catching_up = False
        self.others.is_new = False

    def promised(self, changes: list[Change], is_whole: bool) -> None:
        """Let mirrors follow no leader that these pending changes end."""
        mirrored = self.others.mirrored
        if is_whole:
            mirrored.forget_pending()
        for change in changes:
            value = change.value
            if change.key[:1] == definitions.QUEUE_KIND and value is not None and MIRRORS in value:
                table = dict(decode_table(value, 0))
                placement = read_placement("", table["mirrors"])
                queue_id = table["id"]
                assert isinstance(queue_id, int), queue_id
                if placement is not None:
                    mirrored.will_have_leader(queue_id, placement.term)

    def all(self) -> list[Change]:
        """All definitions, on disk or not."""
        found = [
            Change(key, value, False)
            for key, value in self._broker.journal.definitions.items()
            if is_shared(key)
        ]
        for vhost in self._broker.vhosts.values():
            found.extend(_transient(vhost))
        found.sort(key=_rank)
        return found

    def remember(self, name: str, value: bytes | None, *, can_wait: bool = False) -> i64:
        """Keep a record of this node's own."""
        journal = self._broker.journal
        key = definitions.node_key(name)
        shares, journal.shares = journal.shares, False
        journal.can_wait = can_wait
        position = journal.undefine(key) if value is None else journal.define(key, value)
        journal.can_wait = False
        journal.shares = shares
        return position


@final
class BrokerHost(ClusterHost):
    """Tells a broker what happens in the cluster."""

    # Set by `join`, which makes them later.
    others: ClusterGateway

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    def log(self, level: int, text: str) -> None:
        """Write a line to the log."""
        self._broker.log(level, text)

    def take_changes(self) -> list[Change]:
        """Take the changes that the controller has made since the last call."""
        journal = self._broker.journal
        shared = journal.shared
        journal.shared = []
        return [Change(key, value, is_transient) for key, value, is_transient in shared]

    def share_changes(self, is_controller: bool) -> None:
        """Begin to collect the changes of definitions for others, or stop."""
        self._broker.journal.shares = is_controller
        self._broker.journal.shared = []

    def changes_given_up(self, first: i64) -> None:
        """Tell nobody that the changes from this journal position on were made."""
        self.others.uncommitted.give_up(first)

    def member_left(self, member_id: str) -> None:
        """End the transient queues of this node."""
        for vhost in self._broker.vhosts.values():
            for queue in list(vhost.queues.values()):
                if not queue.durable and queue.leader == member_id:
                    self._broker.delete_queue(vhost, queue)

    def link_lost(self, member_id: str) -> None:
        """Forget the link to this node: nothing more comes by it."""
        self.others.link_lost(member_id)

    def received(self, member_id: str, kind: int, body: bytes) -> None:
        """Carry out a message that is not about the cluster itself."""
        self.others.received(member_id, kind, body)

    def applied(self) -> None:
        """Act on the definitions that were just applied here."""
        self.others.failover.applied(self.others.cluster.commits.log.applied_up_to())
        self.others.changed()

    def members_changed(self) -> None:
        """Act on the new members that the register names."""
        self.others.placements.nodes_changed()
        self.others.statuses.apply()
        self.others.new_leader.look()

    def was_left_out(self) -> None:
        """Mark all messages as redelivered: other nodes may have refused some of them."""
        for queue in self._broker.queues_by_id.values():
            if queue.role != ELSEWHERE:
                for line in queue.lines():
                    line.mark_all()

    def confirmed_up_to(self) -> i64:
        """The position up to which all messages are on the disks of all nodes in sync."""
        return self.others.led.confirmed_up_to()

    def ask_again(self) -> None:
        """Ask the new controller all that the old one did not answer. If it is this node, the one
        before it may have died, and others with it."""
        if self.others.is_controller():
            leaders = {queue.leader: True for queue in self._broker.queues_by_id.values()}
            for node in leaders:
                if not self.others.is_member(node):
                    self.member_left(node)
        self.others.deletions.ask_again()
        self.others.changed()

    def found_cluster(self) -> None:
        """Make a cluster of what this node has."""
        found_cluster(self._broker, self.others.home)
        self.others.loads.recount()

    def became_controller(self, epoch: int) -> None:
        """Begin to decide, and to give ids that no other controller gives."""
        self._broker.next_queue_id = epoch << EPOCH_BITS
        self.others.placements.became_controller()
        self.others.handovers.became_controller()

    def link_made(self, member_id: str) -> None:
        """Go on with a node that has just said who it is."""
        self.others.linked(member_id)
        self.others.changed()

    def changed(self) -> None:
        """Let all who wait for another node try again."""
        self.others.changed()

    def set_wall(self, wall_s: float) -> None:
        """Take over the controller's time of day."""
        self._broker.turn.clock_behind += wall_s - self.wall()

    def wall(self) -> float:
        """This node's time of day."""
        return self._broker.wall_ms() / 1000


def _rank(change: Change) -> int:
    return ORDER.index(change.key[:1])


def _transient(vhost: VirtualHost) -> list[Change]:
    """The definitions that no disk has."""
    found: list[Change] = []
    for queue in vhost.queues.values():
        if not queue.durable:
            key = definitions.queue_key(vhost.name, queue.name)
            found.append(Change(key, definitions.queue_value(queue), True))
    for exchange in vhost.exchanges.values():
        if not exchange.durable:
            key = definitions.exchange_key(vhost.name, exchange.name)
            found.append(Change(key, definitions.exchange_value(exchange), True))
        for binding in exchange.bindings():
            if not vhost.is_durable(exchange, binding.destination):
                key = definitions.binding_key(vhost.name, exchange.name, binding)
                found.append(Change(key, b"\0\0\0\0", True))
    return found
