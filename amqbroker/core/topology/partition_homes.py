"""Queues that belong to one of several clusters, as set by the policy key `partition-homes`.

Every cluster declares the same queues and has the same policy. In its home cluster, a queue is
ordinary. In every other cluster it is a forwarding queue: it accepts messages, but delivers them
only to the federation link of its home (transfer/federation/).

The link names its own cluster in a consumer argument, and the outbox compares that name with its
own idea of the home. Clusters whose policies disagree therefore refuse each other's links, and
never pass messages in a circle.
"""

from typing import TYPE_CHECKING, Final

from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.core.topology.partitions import partition_number
from amqbroker.exchanges.base import Table
from amqbroker.queues.queue import Queue

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

HOMES_KEY: Final = "partition-homes"
# The consumer argument in which a link names the cluster that it fetches messages for.
HOME_ARGUMENT: Final = "x-home-cluster"


def home_of(queue: Queue) -> str:
    """Return the name of the queue's home cluster, or "" if it has none.

    A queue that is not a partition counts as partition 0.
    """
    policy = queue.rules.policy
    homes = None if policy is None else policy.definition.get(HOMES_KEY)
    if isinstance(homes, list) and homes:
        return str(homes[max(partition_number(queue), 0) % len(homes)])
    return homes if isinstance(homes, str) else ""


def consumer_refusal(broker: Broker, queue: Queue, arguments: Table) -> str:
    """Return why a consumer with these arguments may not use the queue, or "" if it may.

    The reason continues a sentence that starts with the queue's name.
    """
    home = home_of(queue)
    claimed = arguments.get(HOME_ARGUMENT)
    if not home and claimed is None:
        return ""
    here = cluster_name(broker)
    if claimed is None:
        refusal = f"is a forwarding queue: consume in its home cluster '{home}'"
        return "" if home == here else refusal
    if claimed == home and home != here:
        return ""
    actual = f"its home is '{home}'" if home else f"it has no {HOMES_KEY} policy"
    return f"is not a forwarding queue for cluster '{claimed}': in cluster '{here}', {actual}"
