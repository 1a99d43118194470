"""Every AMQP method with the permissions that it needs, and a user who tries them."""

from collections.abc import Callable
from typing import NamedTuple

from pamqp import base
from pamqp.commands import Basic, Exchange, Queue

from amqbroker.auth.passwords import rabbit_hash
from amqbroker.core.broker import Broker
from amqbroker.management.access import users
from tests.support.node import MemoryNode, core
from tests.support.peer import Channel

CONFIGURE, WRITE, READ = "configure", "write", "read"
PERMISSIONS = (CONFIGURE, WRITE, READ)


class Need(NamedTuple):
    """A permission on a named queue or exchange."""

    permission: str
    kind: str
    name: str


class Case(NamedTuple):
    """A method, the permissions that it needs, and its reply. A publish has no reply."""

    method: Callable[[], base.Frame]
    needs: tuple[Need, ...]
    answer: type[base.Frame] | None


def q(permission: str, name: str = "q") -> Need:
    return Need(permission, "queue", name)


def x(permission: str, name: str = "x") -> Need:
    return Need(permission, "exchange", name)


CASES = {
    "exchange.declare": Case(
        lambda: Exchange.Declare(exchange="new", exchange_type="fanout"),
        (x(CONFIGURE, "new"),),
        Exchange.DeclareOk,
    ),
    "exchange.declare, there": Case(
        lambda: Exchange.Declare(exchange="x", exchange_type="topic"),
        (x(CONFIGURE),),
        Exchange.DeclareOk,
    ),
    "exchange.declare, alternate": Case(
        lambda: Exchange.Declare(
            exchange="new", exchange_type="fanout", arguments={"alternate-exchange": "d"}
        ),
        (x(CONFIGURE, "new"), x(READ, "new"), x(WRITE, "d")),
        Exchange.DeclareOk,
    ),
    "exchange.declare, partitions": Case(
        lambda: Exchange.Declare(
            exchange="new", exchange_type="x-consistent-hash", arguments={"x-partitions": 1}
        ),
        (x(CONFIGURE, "new"), x(READ, "new"), q(CONFIGURE, "new-0"), q(WRITE, "new-0")),
        Exchange.DeclareOk,
    ),
    "exchange.declare, partitions with dead letters": Case(
        lambda: Exchange.Declare(
            exchange="new",
            exchange_type="x-consistent-hash",
            arguments={
                "x-partitions": 1,
                "x-partition-arguments": {"x-dead-letter-exchange": "d"},
            },
        ),
        (
            *(x(CONFIGURE, "new"), x(READ, "new"), q(CONFIGURE, "new-0"), q(WRITE, "new-0")),
            *(q(READ, "new-0"), x(WRITE, "d")),
        ),
        Exchange.DeclareOk,
    ),
    "exchange.delete, partitions": Case(
        lambda: Exchange.Delete(exchange="p"),
        (x(CONFIGURE, "p"), q(CONFIGURE, "p-0")),
        Exchange.DeleteOk,
    ),
    "exchange.delete": Case(
        lambda: Exchange.Delete(exchange="x"), (x(CONFIGURE),), Exchange.DeleteOk
    ),
    "exchange.bind": Case(
        lambda: Exchange.Bind(destination="d", source="x", routing_key="new"),
        (x(WRITE, "d"), x(READ)),
        Exchange.BindOk,
    ),
    "exchange.unbind": Case(
        lambda: Exchange.Unbind(destination="d", source="x", routing_key="k"),
        (x(WRITE, "d"), x(READ)),
        Exchange.UnbindOk,
    ),
    "queue.declare": Case(
        lambda: Queue.Declare(queue="new"), (q(CONFIGURE, "new"),), Queue.DeclareOk
    ),
    "queue.declare, there": Case(
        lambda: Queue.Declare(queue="q"), (q(CONFIGURE),), Queue.DeclareOk
    ),
    "queue.declare, dead letters": Case(
        lambda: Queue.Declare(queue="new", arguments={"x-dead-letter-exchange": "d"}),
        (q(CONFIGURE, "new"), q(READ, "new"), x(WRITE, "d")),
        Queue.DeclareOk,
    ),
    "queue.declare, dead letters to the default exchange": Case(
        lambda: Queue.Declare(queue="new", arguments={"x-dead-letter-exchange": ""}),
        (q(CONFIGURE, "new"), q(READ, "new"), x(WRITE, "amq.default")),
        Queue.DeclareOk,
    ),
    "queue.bind": Case(
        lambda: Queue.Bind(queue="q", exchange="x", routing_key="new"),
        (q(WRITE), x(READ)),
        Queue.BindOk,
    ),
    "queue.unbind": Case(
        lambda: Queue.Unbind(queue="q", exchange="x", routing_key="k"),
        (q(WRITE), x(READ)),
        Queue.UnbindOk,
    ),
    "queue.purge": Case(lambda: Queue.Purge(queue="q"), (q(READ),), Queue.PurgeOk),
    "queue.delete": Case(lambda: Queue.Delete(queue="q"), (q(CONFIGURE),), Queue.DeleteOk),
    "basic.consume": Case(lambda: Basic.Consume(queue="q"), (q(READ),), Basic.ConsumeOk),
    "basic.get": Case(lambda: Basic.Get(queue="q"), (q(READ),), None),
    "basic.publish": Case(lambda: Basic.Publish(exchange="x", routing_key="k"), (x(WRITE),), None),
    "basic.publish, default exchange": Case(
        lambda: Basic.Publish(routing_key="q"), (x(WRITE, "amq.default"),), None
    ),
}


class Attempt:
    """A virtual host, and the user `ann`, who tries to change it."""

    def __init__(self) -> None:
        self.node = MemoryNode()
        owner = self.node.channel()
        owner.declare_queue("q")
        owner.declare_exchange("x", "topic")
        owner.declare_exchange("d")
        owner.declare_exchange("p", "x-consistent-hash", arguments={"x-partitions": 1})
        owner.bind("q", "x", "k")
        owner.bind_exchange("d", "x", "k")
        owner.fill("q", b"1", b"2")
        users.add_user(self.broker, "ann", rabbit_hash(b"ann-pw", b"salt"))
        users.set_permissions(self.broker, "/", "ann", "", "", "")

    @property
    def broker(self) -> Broker:
        return core(self.node.node)

    def allow(self, patterns: dict[str, str]) -> Channel:
        """Give `ann` these permissions, and return a channel of hers."""
        users.set_permissions(self.broker, "/", "ann", *(patterns[each] for each in PERMISSIONS))
        return self.node.connect("ann").open_channel()

    def state(self) -> object:
        """Return all state that a method could change."""
        vhost = self.node.vhost()
        return (
            {
                name: (queue.ready_count(), queue.unacked_count, len(queue.consumers.all))
                for name, queue in vhost.queues.items()
            },
            {
                name: [(binding.destination.name, binding.key) for binding in exchange.bindings()]
                for name, exchange in vhost.exchanges.items()
            },
        )


def send(ch: Channel, method: base.Frame) -> None:
    """Send a method, with content if it needs any."""
    if isinstance(method, Basic.Publish):
        ch.publish(b"m", exchange=method.exchange, key=method.routing_key)
    else:
        ch.send(method)
