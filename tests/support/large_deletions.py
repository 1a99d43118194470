"""A virtual host whose queue "q" and exchange "x" each take several turns to delete."""

from contextlib import suppress

from amqbroker.exchanges.base import QUEUE, Binding, Destination
from amqbroker.exchanges.registry import make_exchange
from amqbroker.management.access import vhosts
from amqbroker.management.session import Session
from amqbroker.runtime.scheduler import MustWait
from amqbroker.wire import methods as m
from tests.support.budgets import UNBINDS_PER_TURN

KINDS = ("queue", "unused queue", "exchange", "vhost")
BINDING_COUNT = 4 * UNBINDS_PER_TURN + 1


def populate(broker, name="/", *, durable=True, auto_delete=False, arguments=None, leader=""):
    """Create the virtual host, the queue, the exchange and the bindings between them."""
    vhosts.add_vhost(broker, name)
    vhost = broker.vhosts[name]
    exchange = make_exchange("x", "direct", durable, False, False, {})
    vhost.add_exchange(exchange)
    broker.create_queue(vhost, "q", True, auto_delete, 0, arguments or {}, leader)
    for number in range(BINDING_COUNT):
        vhost.bind(exchange, Binding(Destination(QUEUE, "q"), str(number), {}))


def start_deletion(broker, kind, name="/"):
    """Start a deletion."""
    session = Session(broker, broker.vhosts[name], None)
    with suppress(MustWait):
        if kind == "vhost":
            vhosts.delete_vhost(broker, name)
        elif kind == "queue":
            session.execute(m.QueueDelete(queue="q"))
        elif kind == "unused queue":
            vhost = broker.vhosts[name]
            broker.delete_unused_queue(vhost, vhost.queues["q"], "it expired")
        else:
            session.execute(m.ExchangeDelete(exchange="x"))
    session.close(ack=True)


def state_of(broker, kind, name="/"):
    """Return "whole", "partial" or "gone"."""
    vhost = broker.vhosts.get(name)
    if vhost is None:
        return "gone"
    found = {"vhost": vhost, "queue": vhost.queues.get("q"), "exchange": vhost.exchanges.get("x")}
    if found[kind.removeprefix("unused ")] is None:
        return "gone"
    count = 0 if found["exchange"] is None else found["exchange"].binding_count()
    return "whole" if count == BINDING_COUNT else "partial"
