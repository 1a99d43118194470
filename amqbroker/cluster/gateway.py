"""All that a broker asks of the other nodes of its cluster, and the table of what they ask of
it."""

from __future__ import annotations

from collections.abc import Callable
from typing import final

from mypy_extensions import i64

from amqbroker.cluster.claims import Claims
from amqbroker.cluster.clients.commit_checks import CommitChecks
from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.clients.remote_sessions import RemoteSessions
from amqbroker.cluster.clients.room_checks import RoomChecks
from amqbroker.cluster.clients.uncommitted import UncommittedChanges
from amqbroker.cluster.cluster import Cluster, lower
from amqbroker.cluster.definitions.deletions import Deletions
from amqbroker.cluster.failover import Failover
from amqbroker.cluster.handover import Handovers
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.membership.status import Statuses, read_status
from amqbroker.cluster.new_leader import NewLeader
from amqbroker.cluster.replication.leader import LedQueues
from amqbroker.cluster.replication.loads import Loads
from amqbroker.cluster.replication.mirror import MirroredQueues
from amqbroker.cluster.replication.placement import Placements
from amqbroker.cluster.replication.policies import needed_in_sync
from amqbroker.cluster.replication.publish_numbers import PublishNumbers
from amqbroker.cluster.replication.reports import Reports
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import EVERYTHING, ClusterApi, Committer, Publisher, Question
from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.placement import Placement
from amqbroker.queues.queue import Queue
from amqbroker.queues.settings import Settings
from amqbroker.sessions import remote_sessions
from amqbroker.sessions.commit_checks import CHECKS_SINCE


@final
class Call:
    """A message for the edge: a question or an answer of another node, or that it is gone."""

    def __init__(self, node: str, kind: int, body: bytes) -> None:
        self.node = node
        self.kind = kind
        self.body = body


@final
class ClusterGateway(ClusterApi):
    """The other nodes, as this node's broker sees them."""

    def __init__(
        self, broker: Broker, cluster: Cluster, numbers: dict[int, dict[int, int]]
    ) -> None:
        """`numbers` are those of the publishes that the broker's queues have."""
        nodes = cluster.nodes
        super().__init__(nodes.own_id)
        self._broker = broker
        self.cluster = cluster
        self.nodes = nodes
        self.life = nodes.election.life
        self.statuses = Statuses(broker, nodes)
        self.loads = Loads(broker)
        self.deletions = Deletions(broker, nodes)
        self.placements = Placements(broker, nodes, cluster.commits, self.statuses, self.loads)
        self.numbers = PublishNumbers(broker.journal, numbers)
        self.led = LedQueues(broker, nodes, self.placements, self.numbers)
        self.mirrored = MirroredQueues(broker, nodes, self.placements, self.numbers, self.led)
        self.forwarding = Forwarding(broker, nodes, self.led, self.numbers)
        self.led.publishers = self.forwarding
        self.sessions = RemoteSessions(broker, nodes)
        self.commit_checks = CommitChecks(broker, nodes, self.sessions)
        self.room_checks = RoomChecks(broker, nodes, self.commit_checks, self.forwarding)
        self.uncommitted = UncommittedChanges(broker, self.sessions)
        self.new_leader = NewLeader(broker, nodes, self.led, self.forwarding, self.sessions)
        self.claims = Claims(broker, nodes, self.new_leader)
        self.failover = Failover(
            broker,
            nodes,
            self.led,
            self.mirrored,
            self.forwarding,
            self.new_leader,
            self.claims,
        )
        self.handovers = Handovers(
            broker, nodes, self.led, self.placements, self.loads, self.failover
        )
        self._reports = Reports(broker, nodes, self.led)
        # An administrator empties this node: it is to lead nothing.
        self.is_draining = False
        # Set while all definitions are compared with those that this node had.
        self.is_catching_up = False
        # Until all definitions were here once.
        self.is_new = True
        self._has_passed_turn = False
        self._calls: list[Call] = []
        self._handlers = self._table()

    # What other nodes ask.

    def received(self, node: str, kind: int, body: bytes) -> None:
        """Carry out a message from another node. Raises PacketError."""
        # First those of which there is one for each message of a client.
        if kind == protocol.PUBLISH:
            self.forwarding.on_publish(node, body)
        elif kind == protocol.APPEND:
            self.mirrored.on_append(node, body)
        elif kind == protocol.SESSION_BYTES:
            self.sessions.on_session_bytes(node, body)
        elif kind == protocol.STATUS:
            self.statuses.hear(node, read_status(body))
        elif kind >= protocol.CALL:
            self._calls.append(Call(node, kind, body))
        else:
            handler = self._handlers.get(kind)
            if handler is not None:
                handler(node, Unpacker(body))

    def _table(self) -> dict[int, Callable[[str, Unpacker], None]]:
        """The handlers of all other messages. Cluster has those that are about the cluster."""
        return {
            protocol.ASK_DELETE: self.deletions.on_ask_delete,
            protocol.SESSION: self.sessions.on_session,
            protocol.SESSION_ROOM: self.sessions.on_session_room,
            protocol.SESSION_END: self.sessions.on_session_end,
            protocol.SESSION_DELAY: self._on_session_delay,
            protocol.REVOKED: self.sessions.on_revoked,
            protocol.CHECK_COMMIT: self.commit_checks.on_check,
            protocol.COMMIT_CHECKED: self.commit_checks.on_checked,
            protocol.REPLY: self.sessions.on_reply,
            protocol.TURNED_AWAY: self.forwarding.on_turned_away,
            protocol.NOT_TAKEN: self.forwarding.on_not_taken,
            protocol.FEW_COPIES: self.forwarding.on_few_copies,
            protocol.CLAIM: self.new_leader.on_claim,
            protocol.SETTLE: self.new_leader.on_settle,
            protocol.CLAIMED: self.new_leader.on_claimed,
            protocol.UNHEARD: self.claims.on_unheard,
            protocol.IN_SYNC: self.placements.on_in_sync,
            protocol.LACKS: self.placements.on_lacks,
            protocol.FOLLOW: self.mirrored.on_follow,
            protocol.HAVE: self.led.on_have,
            protocol.LEFT: self.led.on_left,
            protocol.NUMBERS: self.mirrored.on_numbers,
            protocol.SETTLED: self.mirrored.on_settled,
            protocol.COUNT: self.mirrored.on_count,
            protocol.FED: self.mirrored.on_fed,
            protocol.IDS: self.mirrored.on_ids,
            protocol.WITHDRAWN: self.mirrored.on_withdrawn,
            protocol.RESIGN: self.handovers.on_resign,
            protocol.RESIGNED: self.handovers.on_resigned,
        }

    # The cluster.

    def is_controller(self) -> bool:
        """Whether this node decides about definitions."""
        return self.nodes.is_controller

    def controller(self) -> str:
        """The id of the controller; empty if it cannot be asked."""
        return self.nodes.controller()

    def is_cut_off(self) -> bool:
        """Whether clients must wait, as this node does not know which definitions are committed."""
        return not self.nodes.is_ready or self.nodes.election.is_cut_off(self._broker.now)

    def is_up(self, node: str) -> bool:
        """Whether this node can be asked now."""
        return self.nodes.is_up(node)

    def lacks_release(self, release: int) -> str:
        """Why no feature of this release can be used: a node may run an earlier one. Empty if all
        know it."""
        return self.nodes.lacks_release(release)

    def is_member(self, node: str) -> bool:
        """Whether this node is in the cluster; there may be no way to it for the moment."""
        return self.nodes.is_member(node)

    def name_of(self, node: str) -> str:
        """The name of a node for people."""
        return self.nodes.name_of(node)

    def is_link_full(self, node: str) -> bool:
        """Whether so much is on the way to this node that those who publish to its queues wait."""
        link = self.nodes.links.get(node)
        return link is not None and link.is_full()

    def has_given_up(self, position: i64) -> bool:
        """Whether the change at this position may come to nothing, as this node is not the
        controller any more."""
        return self.uncommitted.has(position)

    def changed(self) -> None:
        """Let all who wait for another node try again: one can be reached, or is gone for good."""
        remote_sessions.try_again(self._broker)

    # Queues.

    def place(self, client_node: str, queue: Queue) -> None:
        """Choose the leader of a new queue, and the nodes that are to have copies. A queue that
        does not last is led by the node of its client."""
        queue.leader = client_node
        if queue.durable:
            queue.leader = self.placements.first_leader(queue, client_node)
        queue.placement = self.placements.first(queue, queue.leader)

    def queue_made(self, queue: Queue) -> None:
        """Take part in a new queue."""
        placement = queue.placement
        if self.is_catching_up and placement is not None and self.home in placement.in_sync:
            # This node had it once, or never got its first messages.
            self.mirrored.note_lost(queue)
        if not queue.durable and queue.leader == self.home:
            # It went with the last process of this node, and the controller of that time as well.
            # Or its client went before it was certain that there would be a queue.
            is_old = self.is_catching_up and self.is_new
            if is_old or (queue.owner != 0 and queue.owner not in self._broker.clients):
                self.deletions.ask(queue)
        self.loads.moved("", queue.leader)
        self.failover.made(queue)

    def queue_gone(self, queue: Queue) -> None:
        """Forget a queue that is deleted."""
        self._broker.queues_by_id.pop(queue.id, None)
        self.loads.moved(queue.leader, "")
        self.forwarding.forget(queue)
        self.placements.forget(queue)
        self.failover.gone(queue)

    def decided_settings(self, queue: Queue) -> Settings:
        """The newest settings of a queue, applied or not. This node is the controller."""
        return self.placements.decided_settings(queue)

    def change_settings(self, queue: Queue, settings: Settings) -> None:
        """Let all nodes give a queue these settings. This node is the controller."""
        self.placements.change_settings(queue, settings)

    def place_queue(self, queue: Queue, leader: str, placement: Placement | None) -> None:
        """Apply what the controller has decided about the nodes that have this queue."""
        if not self.cluster.commits.log.is_sure() and placement is not None:
            # The controller before this one decided so. It is decided once more.
            self.placements.decide_again(queue, placement)
        else:
            before = queue.leader
            self.failover.placed(queue, leader, placement)
            self.loads.moved(before, queue.leader)

    def rules_changed(self, queue: Queue) -> None:
        """Look at the copies of a queue that has other policies."""
        self.placements.rules_changed(queue)
        led = self.led.queues.get(queue.id)
        if led is not None:
            led.look()

    def can_be_led(self, queue: Queue) -> bool:
        """Whether a node that has the queue's messages is in the cluster."""
        return self.forwarding.can_be_led(queue)

    def await_mirrors(self, queue: Queue) -> None:
        """Let this turn's position be reached only when the mirrors of this queue have stored all
        that they were sent."""
        led = self.led.queues.get(queue.id)
        if led is not None:
            led.await_mirrors()

    def delete_queue(self, queue: Queue) -> i64:
        """Ask the controller to delete a queue; the journal position to wait for."""
        return self.deletions.ask(queue)

    def is_ending(self, queue: Queue) -> bool:
        """Whether the controller was asked to delete this queue, and has not answered."""
        return self.deletions.is_asked(queue)

    # Clients.

    def publish(
        self, queue: Queue, message: Message, publisher: Publisher | None, sequence: i64
    ) -> i64:
        """Publish to a queue that another node leads, or that has mirrors."""
        return self.forwarding.publish(queue, message, publisher, sequence)

    def forward(self, queue: Queue, message: Message) -> i64:
        """Send a message that no client waits for: the queue takes it whatever its limits."""
        return self.forwarding.publish(queue, message, None, 0)

    def is_behind(self) -> bool:
        """Whether so much is under way to other nodes that publishers wait."""
        return self.forwarding.is_behind()

    def settled(self, client_id: int, number: int, entry: QueueEntry, outcome: int) -> None:
        """Tell that this node's client has settled a message of a mirrored queue that another node
        leads, or led when it was delivered."""
        self.claims.settled(client_id, number, entry, outcome)

    def must_ask_for_room(self, queue: Queue) -> bool:
        """Whether dead letters for this queue wait until its leader says that it has room."""
        return self.room_checks.applies_to(queue)

    def room_for(self, queue: Queue, messages: list[Message]) -> int:
        """The number of these dead letters that may be sent now. If none may, the queue's leader is
        asked."""
        return self.room_checks.room_for(queue, messages)

    def takes_publishes(self, queue: Queue) -> bool:
        """Whether the queue can have a leader, and has as many replicas in sync as it needs."""
        placement = queue.placement
        is_short = placement is not None and len(placement.in_sync) < needed_in_sync(queue)
        return not is_short and self.can_be_led(queue)

    def check_commit(self, committer: Committer, questions: list[Question]) -> None:
        """Ask the leaders of these queues whether a transaction can be committed."""
        self.commit_checks.ask(committer, questions)

    def revoke(self, node: str, client_id: int, number: int, entries: list[QueueEntry]) -> None:
        """Tell a client's node that these deliveries of one queue have timed out."""
        self.sessions.revoke_entries(node, client_id, number, entries)

    def delay_session(self, node: str, client_id: int, delay_ms: int) -> None:
        """Tell for how long the next command of this client has waited here; 0 if none waits."""
        if not self.nodes.lacks_release(CHECKS_SINCE):
            packer = Packer()
            packer.number(client_id)
            packer.number(delay_ms)
            self.nodes.tell(node, protocol.SESSION_DELAY, packer)

    def _on_session_delay(self, node: str, unpacker: Unpacker) -> None:
        proxy = self.sessions.proxy(node, unpacker.number())
        delay_ms = unpacker.number()
        if proxy is not None:
            proxy.held.input_time = self._broker.now - delay_ms / 1000 if delay_ms > 0 else 0.0

    def reply(self, node: str, key: str, message: Message) -> None:
        """Send a direct reply to a requester on this node."""
        self.sessions.reply(node, key, message)

    def open_session(
        self, node: str, client_id: int, name: str, host: str, user: str, vhost: str
    ) -> None:
        """Let another node carry out commands of this client."""
        self.sessions.open(node, client_id, name, host, user, vhost)

    def send(self, node: str, client_id: int, data: bytes) -> None:
        """Send frames of this client."""
        self.sessions.send(node, client_id, data)

    def give_room(self, node: str, client_id: int, size: i64) -> None:
        """Tell how many octets the client has taken."""
        self.sessions.give_room(node, client_id, size)

    def end_session(self, node: str, client_id: int) -> None:
        """Tell that the client is gone."""
        self.sessions.end(node, client_id)

    # Administrators.

    def linked_nodes(self) -> list[str]:
        """The other nodes that can be asked now."""
        return [link.id for link in self.nodes.links.values() if link.is_greeted]

    def call(self, node: str, kind: int, body: bytes) -> bool:
        """Send a message of the edge; False if there is no way to this node."""
        link = self.nodes.links.get(node)
        if link is None:
            return False
        link.send(kind, body)
        return True

    def under_way(self, node: str) -> int:
        """The number of bytes that this node has not seen yet; 0 if there is no way to it."""
        link = self.nodes.links.get(node)
        return 0 if link is None else link.under_way()

    def take_calls(self) -> list[Call]:
        """Take the messages that came for the edge."""
        calls = self._calls
        self._calls = []
        return calls

    # The turn.

    def tick(self, now: float) -> None:
        """Do what is due."""
        if self._broker.awaiting_others:
            # Another node may have ended a session, and nothing else changes.
            self.changed()
        if self.reached == EVERYTHING:
            # Some may have been sent back only after the last change was known to all.
            remote_sessions.all_know(self._broker)
        if self._broker.waiting:
            # Commands that are to be sent back wait for the next position, so that two nodes do not
            # send one to and fro all the time. If there is nothing to write, this is it.
            self.cluster.commits.share_changes()
            self._broker.journal.pass_turn()
            self._has_passed_turn = True
        self.mirrored.tick()
        self.led.tick(now)
        self.forwarding.tick(now)
        self.commit_checks.tick()
        self.room_checks.tick(now)
        self.deletions.tick()
        self.sessions.reservations.tick(now)
        self.failover.tick()
        if self.new_leader.starting:
            self.new_leader.look()
        self.mirrored.tell_lost()
        self.handovers.tick(now)
        self._reports.tick(now)
        if self.nodes.is_controller:
            self.placements.tick(now)
        self.statuses.tell(is_draining=self.is_draining, lacking=len(self.led.lacking))

    def end_turn(self) -> None:
        """Send the other nodes all that this turn has for them."""
        self.sessions.end_turn()
        self.led.end_turn()
        self.cluster.end_turn(self._broker.now)
        # The disk may have what this turn has changed before anybody looks at the links again.
        self.reached = min(self.reached, self._reached())

    def progress(self) -> bool:
        """Look how far the other nodes have come; whether that lets anything go on."""
        self._look_at_links()
        before = self.reached
        self.reached = self._reached()
        if self.reached > before:
            remote_sessions.all_know(self._broker)
        has_passed_turn, self._has_passed_turn = self._has_passed_turn, False
        return has_passed_turn or self.reached > before

    def _reached(self) -> i64:
        """The position up to which this node waits for no other one."""
        reached = lower(EVERYTHING, self.led.confirmed_up_to())
        reached = lower(reached, self.forwarding.answered_up_to())
        reached = lower(reached, self.deletions.answered_up_to())
        return lower(reached, self.cluster.commits.applied_up_to())

    def _look_at_links(self) -> None:
        self.led.look_at_disks()
        self.forwarding.answered(self.home, self.cluster.own_position())
        for each in self.nodes.links.values():
            self.forwarding.answered(each.id, each.their_done)
            self.forwarding.seen(each)
            self.claims.answered(each.id, each.their_done)
        controller = self.nodes.links.get(self.nodes.election.controller())
        self.deletions.look_at_link(controller, self.cluster.own_position())

    # Links.

    def linked(self, node: str) -> None:
        """Send once more what a node did not answer: there is a link to it again."""
        link = self.nodes.links[node]
        self.statuses.greet(link)
        self.new_leader.link_changed(node)
        self.failover.linked(node)
        self.claims.linked(node)
        packer = Packer()
        self.cluster.commits.log.applied_up_to().pack(packer)
        link.send(protocol.CLAIMED, packer.take())
        self.forwarding.send_again(node)
        self.placements.nodes_changed()

    def link_lost(self, node: str) -> None:
        """Forget what was under way to and from this node."""
        self.forwarding.link_lost(node)
        self.commit_checks.link_lost(node)
        self.led.link_lost(node)
        self.mirrored.link_lost(node)
        self.claims.link_lost(node)
        self.new_leader.link_changed(node)
        self.sessions.link_lost(node)
        self.statuses.hear(node, None)
        self._calls.append(Call(node, protocol.LOST, b""))
        # There may be another controller by now.
        self.changed()
