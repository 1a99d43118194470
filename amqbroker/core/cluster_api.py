"""The interface by which a broker asks the other nodes of its cluster.

A broker without a cluster has none: `Broker.others` is None.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.turn import Forwarder

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.placement import Placement
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.settings import Settings

EVERYTHING: Final = 1 << 62

# Who decides about definitions, whichever node that is.
CONTROLLER: Final = ""


class Redirect(Exception):
    """This node cannot carry out a command: another one has the facts that it is about."""

    def __init__(self, node: str, queue: Queue | None = None) -> None:
        super().__init__(node)
        self.node = node
        # The queue that it is about, if the node is that of a queue.
        self.queue = queue


class Publisher:
    """The publisher of a message that another node may take.

    The answer comes with the journal position of the publish. If that node is in trouble, the
    publish waits for an answer of its own, so that it holds up no others.

    `sequence` is the publisher's number on its channel, 0 without confirms.
    """

    __slots__ = ("client_id",)

    def __init__(self, client_id: int) -> None:
        self.client_id = client_id

    def waits(self, sequence: i64) -> None:
        """This publish is answered by `taken` or `refused`."""
        raise NotImplementedError

    def taken(self, sequence: i64) -> None:
        """A publish that waits is wherever it must be."""
        raise NotImplementedError

    def refused(self, sequence: i64) -> None:
        """A queue does not take this publish after all."""
        raise NotImplementedError


@final
class Question:
    """The part of a transaction that concerns one queue: the messages that it publishes there, and
    the deliveries from there that it settles."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.messages: list[Message] = []
        self.deliveries: list[QueueEntry] = []


class Committer:
    """A channel whose commit waits until the leaders of its queues have agreed."""

    def __init__(self, client_id: int, channel_number: int) -> None:
        self.client_id = client_id
        self.channel_number = channel_number

    def decided(self, verdict: int) -> None:
        """Take the verdict of the leaders (sessions/transaction_buffer.py)."""
        raise NotImplementedError


class ClusterApi(Forwarder):
    """The other nodes of a cluster, seen from one of them."""

    def __init__(self, home: str) -> None:
        # This node's id.
        self.home = home
        # Up to this journal position other nodes have done what they were asked.
        self.reached: i64 = EVERYTHING

    def is_controller(self) -> bool:
        """Whether this node decides about definitions."""
        raise NotImplementedError

    def controller(self) -> str:
        """The node that does; empty if none is known."""
        raise NotImplementedError

    def is_cut_off(self) -> bool:
        """Whether clients must wait, as this node does not know what holds."""
        raise NotImplementedError

    def has_given_up(self, position: i64) -> bool:
        """Whether the change of definitions at this journal position may come to nothing."""
        raise NotImplementedError

    def is_up(self, node: str) -> bool:
        """Whether there is a connection to this node."""
        raise NotImplementedError

    def lacks_release(self, release: int) -> str:
        """Why no feature of this release can be used: a node may run an earlier one. Empty if all
        know it."""
        raise NotImplementedError

    def is_member(self, node: str) -> bool:
        """Whether this node is in the cluster; there may be no way to it for the moment."""
        raise NotImplementedError

    def can_be_led(self, queue: Queue) -> bool:
        """Whether a node that has the queue's messages is in the cluster."""
        raise NotImplementedError

    def await_mirrors(self, queue: Queue) -> None:
        """Let this turn's position be reached only when the mirrors of this queue have stored all
        that they were sent."""
        raise NotImplementedError

    def decided_settings(self, queue: Queue) -> Settings:
        """The newest settings of a queue, applied or not. This node is the controller."""
        raise NotImplementedError

    def change_settings(self, queue: Queue, settings: Settings) -> None:
        """Let all nodes give a queue these settings. This node is the controller."""
        raise NotImplementedError

    def place_queue(self, queue: Queue, leader: str, placement: Placement | None) -> None:
        """The controller has decided anew who has the messages of this queue."""
        raise NotImplementedError

    def queue_made(self, queue: Queue) -> None:
        """A queue is there from now on."""
        raise NotImplementedError

    def rules_changed(self, queue: Queue) -> None:
        """Other policies hold for this queue."""
        raise NotImplementedError

    def settled(self, client_id: int, number: int, entry: QueueEntry, outcome: int) -> None:
        """This node's client has done with a message of a mirrored queue that another node
        leads."""
        raise NotImplementedError

    def name_of(self, node: str) -> str:
        """The name of a node for people."""
        raise NotImplementedError

    def place(self, client_node: str, queue: Queue) -> None:
        """Choose who is to lead a new queue that a client of `client_node` declares, and who is
        to have copies of it."""
        raise NotImplementedError

    def delete_queue(self, queue: Queue) -> i64:
        """Ask the controller to delete a queue; the journal position to wait for."""
        raise NotImplementedError

    def is_ending(self, queue: Queue) -> bool:
        """Whether it was asked to, and has not answered."""
        raise NotImplementedError

    def publish(
        self, queue: Queue, message: Message, publisher: Publisher | None, sequence: i64
    ) -> i64:
        """A message for a queue that another node leads, or that has mirrors; the journal position
        to wait for. Without a publisher the queue takes it whatever its limits."""
        raise NotImplementedError

    def must_ask_for_room(self, queue: Queue) -> bool:
        """Whether dead letters for this queue wait until its leader says that it has room."""
        raise NotImplementedError

    def room_for(self, queue: Queue, messages: list[Message]) -> int:
        """The number of these dead letters that may be sent now. If none may, the queue's leader is
        asked."""
        raise NotImplementedError

    def takes_publishes(self, queue: Queue) -> bool:
        """Whether the queue can have a leader, and has as many replicas in sync as it needs."""
        raise NotImplementedError

    def check_commit(self, committer: Committer, questions: list[Question]) -> None:
        """Ask the leaders of these queues whether a transaction can be committed. Without
        questions, the commit is tried again at the next tick."""
        raise NotImplementedError

    def revoke(self, node: str, client_id: int, number: int, entries: list[QueueEntry]) -> None:
        """Tell a client's node that these deliveries of one queue, to the channel of this number,
        have timed out (sessions/revoked.py)."""
        raise NotImplementedError

    def delay_session(self, node: str, client_id: int, delay_ms: int) -> None:
        """Tell for how long the next command of this client has waited here; 0 if none waits."""
        raise NotImplementedError

    def reply(self, node: str, key: str, message: Message) -> None:
        """A direct reply to a requester on this node (sessions/reply_to.py)."""
        raise NotImplementedError

    def is_behind(self) -> bool:
        """Whether so much is under way to other nodes that publishers wait."""
        raise NotImplementedError

    def is_link_full(self, node: str) -> bool:
        """Whether so much is on the way to this node that those who publish to its queues wait."""
        raise NotImplementedError

    def open_session(
        self, node: str, client_id: int, name: str, host: str, user: str, vhost: str
    ) -> None:
        """Let another node carry out commands of this client."""
        raise NotImplementedError

    def send(self, node: str, client_id: int, data: bytes) -> None:
        """Frames of this client for another node."""
        raise NotImplementedError

    def give_room(self, node: str, client_id: int, size: i64) -> None:
        """The client has taken so many bytes of what the node sent for it."""
        raise NotImplementedError

    def end_session(self, node: str, client_id: int) -> None:
        """The client is gone."""
        raise NotImplementedError


def must_decide(others: ClusterApi | None) -> None:
    """Raise Elsewhere unless definitions can be changed here."""
    if others is not None and not others.is_controller():
        raise Redirect(CONTROLLER)


def must_stay(others: ClusterApi | None, queue: Queue) -> None:
    """Raise Elsewhere if the queue is about to end: who declares it gets a new one, and who only
    asks for it finds none. A transient queue ends with its node, which alone can tell."""
    if others is not None and others.is_ending(queue):
        raise Redirect(CONTROLLER)
    if not queue.durable:
        must_lead(queue)


def must_lead(queue: Queue) -> None:
    """Raise Elsewhere unless the queue's messages are here."""
    if queue.role == ELSEWHERE:
        raise Redirect(queue.leader, queue)
