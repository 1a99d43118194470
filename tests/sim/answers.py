"""Checks that every request gets an answer by the absence timeout, in any kind of run.

The check reads the frames of each client connection, so it needs no help from the client. A request
is a method that has a reply, or a publish on a channel with confirms. The close of its channel or
connection answers it too. Its wait begins again when its own node resumes after a pause, when
`connection.blocked` ends, and when the command before it on its channel is answered.
"""

from collections import defaultdict, deque
from contextlib import contextmanager
from struct import Struct
from unittest.mock import patch

from pamqp import commands, frame
from pamqp.commands import Basic, Channel, Confirm, Connection

from tests.support import transports
from tests.support.cluster.absences import DEADLINE_S
from tests.support.cluster.memory import ClusterNode
from tests.support.peer import PROTOCOL_HEADER

# Nodes and this check both look at their deadlines only now and then.
WAIT_S_MAX = DEADLINE_S + 2.0
INTERVAL_S = 0.5
PAUSE_S = 2.0
HEADER, METHOD_ID = Struct(">BHI"), Struct(">I")
METHODS = commands.INDEX_MAPPING
REPLIES = {name for each in METHODS.values() for name in each.valid_responses}


def _take_methods(buffer):
    """Remove a buffer's complete frames, and return each method's channel, type and bytes."""
    found, start = [], len(PROTOCOL_HEADER) if buffer.startswith(b"AMQP") else 0
    while len(buffer) >= start + HEADER.size:
        kind, channel, size = HEADER.unpack_from(buffer, start)
        end = start + HEADER.size + size + 1
        if len(buffer) < end:
            break
        if kind == 1:
            (index,) = METHOD_ID.unpack_from(buffer, start + HEADER.size)
            found.append((channel, METHODS[index], bytes(buffer[start:end])))
        start = end
    del buffer[:start]
    return found


class _Requests:
    """The unanswered requests of a channel, as (description, time of sending)."""

    def __init__(self):
        self.commands, self.publishes = deque(), {}
        self.publish_count = None
        self.replied_at = 0.0
        self.is_closed = False

    def oldest(self):
        found = [*list(self.commands)[:1], *list(self.publishes.values())[:1]]
        return [(text, max(at, self.replied_at) if self.commands else at) for text, at in found]


class TappedTransport(transports.NodeTransport):
    """A connection that knows its unanswered requests."""

    def __init__(self, broker, connection_id):
        self._output, self._sent, self._received = b"", bytearray(), bytearray()
        self._channels = defaultdict(_Requests)
        self.is_blocked = False
        self.excused_until = 0.0
        super().__init__(broker, connection_id)

    @property
    def output(self):
        return self._output

    @output.setter
    def output(self, data):
        self._received += data[len(self._output) :]
        self._output = data
        for number, kind, raw in _take_methods(self._received):
            self._on_answer(number, kind, raw)

    def send(self, data):
        self._sent += data
        for number, kind, raw in _take_methods(self._sent):
            self._on_request(number, kind, raw)
        super().send(data)

    def _on_request(self, number, kind, raw):
        if kind is Channel.CloseOk or (kind is Channel.Open and self._channels[number].is_closed):
            del self._channels[number]
        requests, now = self._channels[number], self._broker.cluster.now
        if number == 0 or requests.is_closed:
            return
        if kind is Basic.Publish and requests.publish_count is not None:
            method = frame.unmarshal(raw)[2]
            requests.publish_count += 1
            text = f"a publish to '{method.exchange or method.routing_key}'"
            requests.publishes[requests.publish_count] = (text, now)
        elif kind.synchronous:
            method = frame.unmarshal(raw)[2]
            if not getattr(method, "nowait", False):
                requests.commands.append((f"{kind.name} '{getattr(method, 'queue', '')}'", now))
            if kind is Confirm.Select:
                requests.publish_count = requests.publish_count or 0

    def _on_answer(self, number, kind, raw):
        requests = self._channels[number]
        if kind in (Connection.Blocked, Connection.Unblocked, Connection.Close):
            self.is_blocked = kind is not Connection.Unblocked
        elif kind in (Channel.Close, Channel.CloseOk):
            self._channels[number] = _Requests()
            self._channels[number].is_closed = True
        elif kind in (Basic.Ack, Basic.Nack):
            method = frame.unmarshal(raw)[2]
            requests.publishes.pop(method.delivery_tag, None)
            for tag in list(requests.publishes) if method.multiple else ():
                if tag < method.delivery_tag:
                    del requests.publishes[tag]
        elif kind.name in REPLIES and requests.commands:
            requests.commands.popleft()
            requests.replied_at = self._broker.cluster.now

    def waits(self, now):
        """Return the oldest requests of each channel, with the seconds that they have waited."""
        return [
            (text, now - max(at, self.excused_until))
            for requests in self._channels.values()
            for text, at in requests.oldest()
        ]


def overdue(node):
    """Describe the overdue requests of a running node's clients. Call this often."""
    now, checked_at = node.now, getattr(node, "answers_checked_at", 0.0)
    if now - checked_at < INTERVAL_S:
        return []
    node.answers_checked_at = now
    # The server closes the clients of such a node, which most kinds of run do not simulate.
    is_excused = now - checked_at > PAUSE_S or node.node.cluster.election.must_close_clients(now)
    found = []
    for transport in node._connections.values():
        if is_excused or transport.is_blocked:
            transport.excused_until = now
        found += [
            f"{text} on node {node.name} has no answer after {waited_s:.0f} s"
            for text, waited_s in transport.waits(now)
            if waited_s > WAIT_S_MAX
        ]
    return found


def _fail(problem):
    raise AssertionError(problem)


@contextmanager
def answered():
    """Check the connections to each cluster that the block creates. A cluster that has the method
    `on_overdue` is told of a violation, and any other fails at once.
    """
    turn, plain = ClusterNode.turn, transports.NodeTransport

    def connect(broker, connection_id):
        kind = TappedTransport if isinstance(broker, ClusterNode) else plain
        return kind(broker, connection_id)

    def check_and_turn(node):
        for problem in overdue(node):
            getattr(node.cluster, "on_overdue", _fail)(problem)
        return turn(node)

    with (
        patch.object(transports, "NodeTransport", connect),
        patch.object(ClusterNode, "turn", check_and_turn),
    ):
        yield
