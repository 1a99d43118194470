"""The environment of a scenario: connections, unique names, and waiting without sleeps."""

import time
from typing import Any, Final

from pika import spec

from interop.rabbitmq_comparison.brokers import Broker
from interop.rabbitmq_comparison.peer import WAIT_S, Channel, Connection, Content, NothingCameError
from interop.rabbitmq_comparison.record import Record

_POLL_S: Final = 0.01
_NOT_FOUND: Final = 404


class Stage:
    """The state of one scenario running on one broker."""

    def __init__(self, broker: Broker, prefix: str) -> None:
        self.broker = broker
        self.record = Record(prefix, broker.address.vhost)
        self._prefix = prefix
        self._connections: list[Connection] = []
        self._queues: list[str] = []
        self._exchanges: list[str] = []
        self._channel: Channel | None = None

    # Clients.

    def raw(self) -> Connection:
        """Return a connection that has not sent anything yet."""
        name = f"client {len(self._connections) + 1}"
        connection = Connection(self.broker.address, self.record.add, name)
        self._connections.append(connection)
        return connection

    def connection(
        self,
        user: str | None = None,
        *,
        vhost: str | None = None,
        capabilities: dict[str, bool] | None = None,
        **tune: int,
    ) -> Connection:
        """Return an open connection. If `user` is given, the password equals the user name."""
        connection = self.raw()
        connection.start()
        connection.log_in(user, user, capabilities=capabilities)
        connection.open(vhost, **tune)
        if user is None and vhost is None:
            connection.before_declare = self._place
        return connection

    def _place(self, declare: Any) -> None:
        """In a cluster, create a new queue of the scenario on its intended leader."""
        if self.broker.spread is not None and declare.queue in self._queues:
            scenario = self._prefix.partition(".")[2]
            self.broker.spread.place(declare, scenario, self._queues.index(declare.queue))

    def channel(self, user: str | None = None, **options: Any) -> Channel:
        """Return an open channel on a new connection."""
        return self.connection(user, **options).channel()

    # Names.

    def q(self, stem: str = "q") -> str:
        """Return a queue name that is unique to this scenario."""
        return self._name(stem, self._queues)

    def x(self, stem: str = "x") -> str:
        """Return an exchange name that is unique to this scenario."""
        return self._name(stem, self._exchanges)

    def _name(self, stem: str, known: list[str]) -> str:
        name = f"{self._prefix}{stem}"
        if name not in known:
            known.append(name)
        return name

    # Common steps.

    def publish(self, ch: Channel, queue: str, *bodies: str, **properties: Any) -> None:
        """Publish messages to a queue and wait for their effects."""
        for body in bodies:
            ch.publish("", queue, body.encode(), **properties)
        self.settle()

    def dying(self, ch: Channel, arguments: dict[str, Any], **flags: Any) -> None:
        """Declare the queue `q`, which dead-letters to the queue `dead`."""
        ch.declare(self.q("dead"))
        target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.q("dead")}
        ch.declare(self.q(), {**target, **arguments}, **flags)

    def empty(self, ch: Channel, *stems: str) -> None:
        """Drain these queues, recording each message with its properties."""
        self.settle()
        for stem in stems:
            while isinstance(ch.get(self.q(stem)), Content):
                continue

    # Inspecting and waiting.

    def note(self, *values: object) -> None:
        """Add a custom line to the record."""
        self.record.add("noted", " ".join(str(value) for value in values))

    def counts(self, queue: str) -> tuple[int, int]:
        """Record and return a queue's message and consumer counts, without recording the frames."""
        found = self.look(queue)
        name = queue.removeprefix(self._prefix)
        if found is None:
            self.note(f"{name} is not there")
            return 0, 0
        self.note(f"{name} has {found[0]} messages, {found[1]} consumers")
        return found

    def until(self, queue: str, messages: int | None, consumers: int | None = None) -> None:
        """Poll until a queue has these counts, or until it is deleted if `messages` is None."""
        deadline = time.monotonic() + WAIT_S
        while time.monotonic() < deadline:
            if messages is None and self._is_gone(queue):
                return
            found = self.look(queue)
            if found is not None and found[0] == messages and consumers in (None, found[1]):
                return
            time.sleep(_POLL_S)
        raise NothingCameError(f"{queue} with {messages} messages and {consumers} consumers")

    def wait(self, seconds: float) -> None:
        """Sleep. Use this only in scenarios about time, and for less than the timeout under
        test.
        """
        time.sleep(seconds)

    def settle(self) -> None:
        """Wait until everything sent so far has taken effect and its results have arrived."""
        for _ in range(2):
            self._sync()
            for queue in self._queues:
                self.look(queue)
        self._sync()

    def _sync(self) -> None:
        for connection in self._connections:
            for channel in list(connection.channels.values()):
                channel.sync()
            while not connection.closed and connection.read():
                continue

    def look(self, queue: str) -> tuple[int, int] | None:
        """Return a queue's message and consumer counts, or None if unavailable. Records nothing."""
        answer = self._control().declare(queue, passive=True)
        if not isinstance(answer, spec.Queue.DeclareOk):
            return None
        return answer.message_count, answer.consumer_count

    def _is_gone(self, queue: str) -> bool:
        """Return whether the queue is deleted, as opposed to exclusive to another connection."""
        answer = self._control().declare(queue, passive=True)
        return isinstance(answer, spec.Channel.Close) and answer.reply_code == _NOT_FOUND

    def take_all(self, queue: str) -> list[str]:
        """Drain a queue over an unrecorded connection, and return the message bodies."""
        bodies = []
        while isinstance(content := self._control().get(queue), Content):
            bodies.append(content.body.decode())
        return bodies

    def _control(self) -> Channel:
        """Return the stage's unrecorded channel, reconnecting if necessary."""
        if self._channel is None or self._channel.connection.closed:
            self._channel = self.unrecorded()
        return self._channel

    def unrecorded(self) -> Channel:
        """Return a channel whose frames are not recorded. The caller must close its connection."""
        connection = Connection(self.broker.address, lambda *_: None, "control")
        connection.start()
        connection.log_in()
        connection.open()
        return connection.channel()

    def tidy(self) -> None:
        """Close the connections, and delete the scenario's queues and exchanges."""
        for connection in self._connections:
            connection.drop()
        for queue in self._queues:
            self._control().delete(queue)
        for exchange in self._exchanges:
            self._control().delete_exchange(exchange)
        self._control().connection.drop()
