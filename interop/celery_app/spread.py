"""Spreads the application over three nodes.

The worker's channel consumes the task queue from another node, and the extra queue from its own.
The transient queues for commands, replies, results and events are on their consumers' nodes, so
their messages also cross nodes.
"""

from typing import Any, Final

from interop import cluster
from tests.support.process import BrokerProcess

TASK_QUEUE: Final = 0
CALLER: Final = 1
WORKER: Final = 2


def place_queues(app: Any, prefix: str, nodes: list[BrokerProcess]) -> None:
    """Declare the application's queues on their intended leaders."""
    balanced = '{"queue-leader-locator": "balanced"}'
    nodes[0].control("set_policy", "delays", "^celery_delayed_", balanced)
    declare_on(app, nodes, {f"{prefix}.tasks": TASK_QUEUE, f"{prefix}.extra": WORKER})


def declare_on(app: Any, nodes: list[BrokerProcess], leaders: dict[str, int]) -> None:
    """Declare each queue on the node with this index, and assert that the node leads it."""
    for queue, leader in leaders.items():
        with app.connection_for_write(nodes[leader].uri) as connection:
            app.amqp.queues[queue].bind(connection.default_channel).declare()
    found = cluster.leaders(nodes[0])
    assert leaders.items() <= found.items(), f"the leaders are {found}, not {leaders}"
