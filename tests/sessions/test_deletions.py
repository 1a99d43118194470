"""Deletions that take several turns, and whose channel closes before the last one."""

from __future__ import annotations

import pytest
from pamqp.commands import Exchange, Queue

from amqbroker.core.vhost import UNBINDS_PER_TURN
from amqbroker.exchanges.base import QUEUE, Binding, Destination

COUNT = 5 * UNBINDS_PER_TURN
DELETIONS = {"q": Queue.Delete(queue="q"), "x": Exchange.Delete(exchange="x")}


@pytest.mark.parametrize("name", DELETIONS)
@pytest.mark.parametrize("is_forced", [True, False])
def test_a_deletion_is_finished_after_its_connection_closes(node, ch, name, is_forced):
    ch.declare_exchange("x", "direct", durable=True)
    ch.declare_queue("q", durable=True)
    vhost = node.vhost()
    exchange = vhost.exchanges["x"]
    for number in range(COUNT):
        vhost.bind(exchange, Binding(Destination(QUEUE, "q"), str(number), {}))
    node.paused = True
    ch.send(DELETIONS[name])
    node.hand_over()
    assert UNBINDS_PER_TURN < exchange.binding_count() < COUNT
    if is_forced:
        node.broker.cleanup.close_connections(list(node.broker.clients), "closed by an operator")
    else:
        ch.peer.drop()
    node.paused = False
    node.run()
    assert not node.broker.cleanup.partial_deletions
    node.restart(clean=True)
    remaining = DELETIONS.keys() & {*node.vhost().queues, *node.vhost().exchanges}
    assert remaining == DELETIONS.keys() - {name}
