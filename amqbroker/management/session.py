"""A channel of the broker's own: an administrator's publish and get go the way of any other.

The session is a client that nobody is connected to, for as long as one request takes. Its user may
do everything, unless it is somebody's; what the rules say to a client (overflow, dead letters,
topic permissions ...) holds for it too. What the core writes to it is dropped, but for the sign
that a message was returned.
"""

from __future__ import annotations

from typing import Final, final

from pamqp.base import Frame

from amqbroker.auth.permissions import EVERYTHING, Permissions
from amqbroker.auth.users import ADMINISTRATOR, IMPERSONATOR, User
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import Redirect
from amqbroker.core.names import queue_resource
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import AmqpError
from amqbroker.management.errors import REFUSED, ManagementError, declined, led_elsewhere, refusal
from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.sessions import consuming, settling
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import Client
from amqbroker.sessions.confirms import Confirms
from amqbroker.sessions.handlers import HANDLERS
from amqbroker.sessions.publishing import publish
from amqbroker.sessions.transaction_buffer import ACK, REJECT, REQUEUE
from amqbroker.wire import methods as m

NAME: Final = "amqbroker ctl"
# Connections with a socket have numbers from 1 on.
NO_CONNECTION: Final = 0


def why_down(broker: Broker, queue: Queue, vhost: VirtualHost) -> str:
    """Why a queue takes no messages, if the node that has it does not run; or nothing."""
    others = broker.others
    if others is None or queue.role != ELSEWHERE or others.is_up(queue.leader):
        return ""
    resource, node = queue_resource(queue.name, vhost.name), others.name_of(queue.leader)
    return f"{resource} is down: it is on node {node}, which does not run"


def full_queue(broker: Broker) -> str:
    """Why a queue that is not down refused a message."""
    what = "a queue is full and rejects the message"
    if broker.others is not None:
        what = f"{what}, or too few of the nodes that have it run"
    return what


def administrator(vhost: str) -> User:
    """A user who may do everything in this virtual host."""
    everything = Permissions(EVERYTHING, EVERYTHING, EVERYTHING)
    return User(NAME, None, (ADMINISTRATOR, IMPERSONATOR), {vhost: everything})


@final
class Session:
    """One channel on one virtual host, until it is closed."""

    def __init__(self, broker: Broker, vhost: VirtualHost, user: User | None = None) -> None:
        client = Client(broker, NO_CONNECTION, NAME, "", broker.now)
        client.user = administrator(vhost.name) if user is None else user
        client.opened(vhost)
        self._broker = broker
        self._client = client
        self._channel = Channel(client, 1, vhost)
        client.channels[1] = self._channel
        self._confirms = Confirms()
        self._channel.confirms = self._confirms
        broker.own_channels.append(self._channel)

    def carry_out(self, frame: Frame, client_node: str = "") -> int:
        """Do what the same method of a client of `client_node` (by default this node) does. Returns
        the journal position after which it outlives a crash, 0 for at once. Raises
        ManagementError."""
        self._client.proxy_for = client_node
        try:
            HANDLERS[type(frame)](self._channel, frame)
        except Redirect:
            # It is there, and agrees, or this node could not have said so.
            return 0
        except AmqpError as error:
            raise declined(error) from None
        finally:
            self._client.proxy_for = ""
        return int(self._channel.waiting_position)

    def publish(self, message: Message) -> tuple[bool, int]:
        """Publish, mandatory; whether any queue got the message, and the journal position after
        which it outlives a crash. Another node may still refuse it: `awaits_answers`. Raises
        ManagementError."""
        if self._broker.alarm:
            what = f"publishers are blocked: the broker is {self._broker.alarm}"
            raise ManagementError(REFUSED, what)
        confirms = self._confirms
        # Answers to earlier ones.
        self._client.output.take()
        try:
            publish(self._channel, message)
        except AmqpError as error:
            raise refusal(error) from None
        if confirms.is_refused():
            raise ManagementError(REFUSED, self.down_queue() or full_queue(self._broker))
        # Nothing else is written to a publisher before the turn is settled.
        is_returned = self._client.output.size() > 0
        return not is_returned, confirms.last_position()

    def down_queue(self) -> str:
        """Why the last message was refused, if its route has a queue that is down; or nothing."""
        route = self._channel.last_route
        for queue in [] if route is None else route.queues:
            if why := why_down(self._broker, queue, self._channel.vhost):
                return why
        return ""

    def awaits_answers(self) -> bool:
        """Whether queues have not taken all that was published. The session must stay open until
        they have."""
        return self._confirms.pending()

    def taken_count(self) -> int:
        """How many messages were published and taken before the first one that was refused."""
        refused = self._confirms.first_nacked
        return int(refused - 1 if refused > 0 else self._confirms.publish_seq)

    def get(self, queue: str) -> None:
        """Take the next message, if there is one; it may be on its way from disk. Raises
        ManagementError."""
        self._client.output.take()
        try:
            consuming.get(self._channel, m.BasicGet(0, queue, False))
        except Redirect:
            raise ManagementError(REFUSED, led_elsewhere(queue)) from None
        except AmqpError as error:
            raise refusal(error) from None

    def is_waiting(self) -> bool:
        """Whether the message is on its way from disk."""
        return self._channel.waiting_get is not None

    def taken(self) -> list[QueueEntry]:
        """The messages that were taken, the first one first."""
        return self._channel.unacked.entries()

    def settle(self, count: int) -> None:
        """The first so many messages that were taken are done with."""
        if count > 0:
            tag = self.taken()[count - 1].delivery_tag
            settling.finish(self._channel, settling.take(self._channel, tag, True), ACK)

    def close(self, *, ack: bool, reject: bool = False) -> None:
        """The end: what was taken is done with, perhaps as dead letters, or goes back to its
        place."""
        entries = self._channel.unacked.take_all()
        outcome = REJECT if reject else ACK
        settling.finish(self._channel, entries, outcome if ack else REQUEUE)
        self._client.output.take()
        self._broker.own_channels.remove(self._channel)
        self._client.lost()
