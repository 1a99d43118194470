"""Recognises the clients of either broker in its listings."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from amqbroker.migration.objects.queues import Item, QueueKey

# The tag by which the migration's consumers are told apart from applications.
CONSUMER_TAG: Final = "amqbroker-migrate"
# The start of the connection name of a link's local end, in RabbitMQ and in amqbroker.
_LOCAL_ENDS: Final = ("<", "link-")
# Both brokers give the connections of a shovel this name, followed by the shovel's.
_SHOVEL_PREFIX: Final = "Shovel "


class ShovelConnection(NamedTuple):
    """One end of a shovel that reaches a broker over the network."""

    # The virtual host of the connection, and the name of the shovel.
    key: QueueKey
    # The queue that it reads; None for the end that publishes.
    queue: QueueKey | None


def is_local_end(connection: Item) -> bool:
    """Return whether a connection belongs to a link inside the broker."""
    return str(connection.get("name")).startswith(_LOCAL_ENDS)


def find_shovels(
    connections: list[Item], consumed: Mapping[str, QueueKey]
) -> set[ShovelConnection]:
    """Return the connections of shovels. `consumed` has the queues by the name of the channel."""
    queues = {channel.rpartition(" (")[0]: queue for channel, queue in consumed.items()}
    return {
        ShovelConnection(
            QueueKey(row["vhost"], name.removeprefix(_SHOVEL_PREFIX)), queues.get(row["name"])
        )
        for row in connections
        if (name := str(row.get("user_provided_name"))).startswith(_SHOVEL_PREFIX)
        and not is_local_end(row)
    }


def count_gets(row: Item) -> int:
    """Return the number of `basic.get` requests in a queue's statistics."""
    counters = row.get("message_stats") or {}
    return sum(counters.get(name, 0) for name in ("get", "get_no_ack", "get_empty"))
