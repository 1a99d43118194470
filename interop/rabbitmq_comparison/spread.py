"""Spreads the leaders of a scenario's queues over the three nodes of a cluster.

A queue is led by the node on which it is first declared, and nothing else places a transient queue.
So before a scenario declares a new queue, a temporary client declares it on the intended leader.
"""

import zlib
from typing import Any, Final

from pika import spec

from interop import cluster
from interop.clients.python.address import Address
from interop.rabbitmq_comparison.peer import Connection
from tests.support.process import BrokerProcess

_LOCAL: Final = 2
#: The possible leaders of a scenario's first three queues. The first queue is always remote.
_ORDERS: Final = ((0, _LOCAL, 1), (1, _LOCAL, 0), (0, 1, _LOCAL), (1, 0, _LOCAL))


class Spread:
    """Places queues on `nodes`, of which scenarios use the last."""

    def __init__(self, nodes: list[BrokerProcess]) -> None:
        self._nodes = nodes
        self._verified_leaders: list[int] = []

    def place(self, declare: Any, scenario: str, number: int) -> None:
        """Create the scenario's queue with this number, unless it exists or is invalid."""
        has_locator = any(str(key).endswith("-locator") for key in declare.arguments)
        if declare.passive or declare.exclusive or has_locator:
            return
        order = _ORDERS[zlib.crc32(scenario.encode()) % len(_ORDERS)]
        leader = order[number % len(order)]
        node = self._nodes[leader]
        connection = Connection(Address.parse(node.uri), lambda *_: None, "spread")
        connection.start()
        connection.log_in()
        connection.open()
        channel = connection.channel()
        is_new = not _is_ok(channel.declare(declare.queue, passive=True))
        is_created = is_new and _is_ok(channel.call(declare))
        connection.close()
        # A queue with x-expires may be gone already.
        if is_created and (found := cluster.leaders(node).get(declare.queue)) is not None:
            assert found == leader, f"{declare.queue} is led by node {found}, not {leader}"
            self._verified_leaders.append(leader)

    def summary(self) -> str:
        """Say how many of the placed queues were local and remote."""
        local = self._verified_leaders.count(_LOCAL)
        remote = len(self._verified_leaders) - local
        return f"{local} queues were placed on the clients' node, and {remote} on other nodes"


def _is_ok(reply: Any) -> bool:
    return isinstance(reply, spec.Queue.DeclareOk)
