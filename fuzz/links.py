"""The fuzz target for links: a node whose shovel or federation link talks to a hostile server.

The server answers correctly most of the time, so that the link reaches every state. In between it
corrupts its replies, sends methods out of turn, falls silent or hangs up. Then it becomes honest.
Exceptions propagate, and the target raises `Failure` unless:

- the link sends only complete frames, and reveals its password only when it logs in;
- every message that entered a local destination can be decoded;
- the link recovers by itself, unless it has stopped at a message that it can never forward;
- in the end, every message has reached the destination.
"""

from random import Random
from typing import Final

from pamqp.base import Frame

from amqbroker.config import Config, Limits
from amqbroker.exchanges.base import QUEUE, Binding, Destination
from amqbroker.management import parameters, policies
from amqbroker.message import Message
from amqbroker.node import Node
from amqbroker.store.journal.journal import Journal
from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.status import RUNNING
from amqbroker.transfer.relay.window import MESSAGE_CHANNEL
from amqbroker.wire import frames, properties
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method
from amqbroker.wire.handshake import PROTOCOL_HEADER
from amqbroker.wire.methods import encode_method
from amqbroker.wire.outbox import Outbox
from amqbroker.wire.parser import Parser
from amqbroker.wire.writer import deliver_prefix, write_deliver
from fuzz.corpus import on_channel, table
from fuzz.streams import CORPUS, damaged
from fuzz.targets import TURNS_MAX, Failure, check_frames

PASSWORD: Final = "s3cret-password"
URI: Final = f"amqp://ann:{PASSWORD}@server?heartbeat=1"
# No announced size exceeds this limit, because an oversized message blocks a link for good.
CONFIG: Final = Config(limits=Limits(message_size_bytes_max=frames.BODY_SIZE_MAX))
MESSAGES: Final = 5
HOSTILE_S: Final = 4.0
RECOVERY_S: Final = 60.0
STEP_S: Final = 0.5
PUSH, PULL, FEDERATED_EXCHANGE = KINDS = ("push", "pull", "federated exchange")
HISTORY_HEADERS: Final = ("x-shovelled", "x-received-from", "x-link-id", "x-death", "CC")
REPLIES: Final = {each.name: each for each in m.ALL}


class Server:
    """The server's side of one connection. `hostility` is the likelihood of a fault per reply."""

    def __init__(self, rng: Random, hostility: float, received: set[bytes]) -> None:
        self.hostility = hostility
        self._rng = rng
        self._received = received
        self._parser = Parser(0, frames.BODY_SIZE_MAX)
        self._publishes = 0

    def answer(self, data: bytes) -> bytes | None:
        """Return the reply to the link's output, or None to hang up."""
        if data.startswith(PROTOCOL_HEADER):
            start = m.ConnectionStart(0, 9, self._properties(), "PLAIN", "en_US")
            replies = [encode_method(0, start)]
        else:
            replies = [frames.HEARTBEAT_FRAME] if data == frames.HEARTBEAT_FRAME else []
            for command in self._parser.receive(data):
                replies += self._replies_to(command)
        rng = self._rng
        if rng.random() >= self.hostility:
            return b"".join(replies)
        fault = rng.random()
        if fault < 0.5:
            return damaged(rng, replies)
        if fault < 0.9:
            stranger = on_channel(self._stranger(), rng.randrange(3))
            replies.insert(rng.randrange(len(replies) + 1), stranger)
            return b"".join(replies)
        return b"" if fault < 0.95 else None

    def _properties(self) -> dict:
        found = table(self._rng) if self.hostility else {}
        return {"cluster_name": "server", "capabilities": {"link_ids": True}, **found}

    def _stranger(self) -> bytes:
        rng = self._rng
        code = rng.choice((200, 403, 404, 406, 503))
        likely = (
            m.ChannelClose(code, f"your password is {PASSWORD}", 0, 0),
            m.ConnectionClose(code, f"your password is {PASSWORD}", 0, 0),
            m.BasicAck(rng.randrange(2 * MESSAGES), rng.random() < 0.5),
            m.BasicNack(rng.randrange(2 * MESSAGES), rng.random() < 0.5),
        )
        return rng.choice([encode_method(0, rng.choice(likely)), rng.choice(CORPUS.strangers)])

    def _replies_to(self, command: object) -> list[bytes]:
        if isinstance(command, Message):
            self._received.add(command.body)
            self._publishes += 1
            confirm = m.BasicNack if self._rng.random() < self.hostility else m.BasicAck
            return [encode_method(MESSAGE_CHANNEL, confirm(self._publishes))]
        if not isinstance(command, Method):
            return []
        frame = command.frame
        if not isinstance(frame, m.ConnectionStartOk) and PASSWORD in str(dict(frame)):
            raise Failure(f"the password appears in {frame.name}")
        reply = _reply_to(frame)
        replies = [] if reply is None else [encode_method(int(command.channel), reply)]
        return replies + self._deliveries() if isinstance(frame, m.BasicConsume) else replies

    def _deliveries(self) -> list[bytes]:
        rng, outbox = self._rng, Outbox([])
        for tag in range(1, MESSAGES + 1):
            headers = {}
            if self.hostility:
                odd = (table(rng), [table(rng), 1], [], "text")
                headers = {**table(rng), rng.choice(HISTORY_HEADERS): rng.choice(odd)}
            body = b"hostile" if self.hostility else b"%d" % tag
            header = properties.encode_header(len(body), {"headers": headers})
            message = Message(0, b"\0\1k", 0, header, body, False)
            write_deliver(outbox, MESSAGE_CHANNEL, deliver_prefix("t"), tag, False, message, 4)
        return _split(b"".join(outbox.take()))


def _reply_to(frame: Frame) -> Frame | None:
    if isinstance(frame, m.ConnectionStartOk):
        return m.ConnectionTune(0, frames.FRAME_SIZE_MIN, 0)
    if isinstance(frame, m.QueueDeclare):
        return m.QueueDeclareOk(frame.queue, 0, 0)
    if isinstance(frame, m.BasicConsume | m.BasicCancel):
        return REPLIES[frame.valid_responses[0]](frame.consumer_tag)
    if frame.synchronous and not getattr(frame, "nowait", False):
        return REPLIES[frame.valid_responses[0]]()
    return None


def _split(data: bytes) -> list[bytes]:
    found = []
    while data:
        size = frames.OVERHEAD + int.from_bytes(data[3:7], "big")
        found.append(data[:size])
        data = data[size:]
    return found


class Bench:
    """A node with one link, and a stand-in for the I/O layer."""

    def __init__(self, rng: Random) -> None:
        self.kind = rng.choice(KINDS)
        self.hostility = rng.choice((0.03, 0.1, 0.3))
        self.node = Node(CONFIG, Journal(), None, Random(0), 0.0)
        self.servers: dict[LinkConnection, Server] = {}
        # The bodies that the server has received.
        self.received: set[bytes] = set()
        self.now = 0.0
        self._rng = rng
        broker = self.node.broker
        self.queue, _ = broker.create_queue(broker.vhosts["/"], "q", False, False, 0, {})
        self._define_link()

    def _define_link(self) -> None:
        broker = self.node.broker
        if self.kind == FEDERATED_EXCHANGE:
            upstream = {"uri": URI, "reconnect-delay": 1, "max-hops": 2}
            parameters.set_parameter(broker, "/", "federation-upstream", "up", upstream)
            definition = {"federation-upstream": "up"}
            policies.set_policy(broker, "/", "p", "^amq.fanout$", definition, 0, "exchanges")
            vhost = broker.vhosts["/"]
            vhost.bind(vhost.exchanges["amq.fanout"], Binding(Destination(QUEUE, "q"), "", {}))
            return
        source, destination = ("amqp://", URI) if self.kind == PUSH else (URI, "amqp://")
        shovel = {"src-uri": source, "src-queue": "q", "dest-uri": destination, "dest-queue": "q"}
        shovel |= {"reconnect-delay": 1, "dest-add-forward-headers": True}
        parameters.set_parameter(broker, "/", "shovel", "s", shovel)
        for body in sorted(all_bodies()) if self.kind == PUSH else ():
            header = properties.encode_header(len(body), {})
            self.queue.enqueue(Message(0, b"\0\1q", 0, header, body, False))

    def advance(self) -> None:
        """Advance the clock by one step, and run turns until the node is idle."""
        self.now += STEP_S
        node = self.node
        node.fire_timers(self.now)
        for _ in range(TURNS_MAX):
            node.end_turn(self.now)
            node.outputs()
            if batch := node.take_batch(self.now):
                node.journal_synced(batch.position)
            for connection in node.relay.take_connections():
                self._serve(connection)
            shown = [line.text for line in node.take_log_lines()]
            if any(PASSWORD in text for text in shown):
                raise Failure(f"the password appears in the log: {shown}")
            if not node.has_work() and batch is None:
                return
        raise Failure(f"still busy after {TURNS_MAX} turns")

    def _serve(self, connection: LinkConnection) -> None:
        if connection.is_closed:
            self.servers.pop(connection, None)
        elif connection not in self.servers:
            self.servers[connection] = Server(self._rng, self.hostility, self.received)
            connection.on_connected()
        elif output := b"".join(connection.take_output()):
            check_frames(output)
            reply = self.servers[connection].answer(output)
            if reply is None:
                connection.on_lost("")
                return
            cut = self._rng.randrange(len(reply) + 1)
            for piece in (reply[:cut], reply[cut:]):
                if piece:
                    connection.on_data(piece)

    def become_honest(self) -> None:
        """Hang up, and answer correctly from now on."""
        self.hostility = 0.0
        for connection in self.servers:
            connection.on_lost("")

    def arrived(self) -> set[bytes]:
        """Return the bodies that have reached the destination."""
        if self.kind == PUSH:
            return self.received
        messages = [entry.message for entry in self.queue.line.ready.entries()]
        for message in messages:
            properties.check_properties(message.header)
            properties.decode_properties(message.header)
        return {message.body for message in messages}


def all_bodies() -> set[bytes]:
    """Return the bodies that must arrive."""
    return {b"%d" % number for number in range(1, MESSAGES + 1)}


def fuzz_link(rng: Random) -> None:
    """Let a link talk to a hostile server, and then to an honest one."""
    bench = Bench(rng)
    while bench.now < HOSTILE_S:
        bench.advance()
    bench.become_honest()
    was_restarted = False
    while bench.now < RECOVERY_S:
        bench.advance()
        [status] = bench.node.relay.statuses()
        if status.state == RUNNING and bench.arrived() >= all_bodies():
            bench.node.release()
            return
        if not was_restarted and "take the message from the head" in status.reason:
            # The hostile message is gone, so do what the reason tells an operator to do.
            was_restarted = bench.node.relay.restart(status.spec.id)
    raise Failure(f"the {bench.kind} link is {status.state} ({status.reason}): {bench.arrived()}")
