"""Finds the uncommitted definition changes that the controller's confirms must wait for.

The controller acts on a change before the change is committed. Its confirms normally wait for all
such changes, but each commit needs the disks of all members. While one of them is slow, confirms
wait only for the changes that could invalidate them: a policy, which may have relaxed a queue's
replication, and the declaration of a local queue that has already received a publish.
"""

from mypy_extensions import i64

from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import POSITION_MAX
from amqbroker.core.definitions import encoding


def confirmable_up_to(broker: Broker, applied: i64) -> i64:
    """Return the journal position up to which definition changes allow confirms.

    `applied` is the position up to which all members have applied this node's changes, or -1 if no
    change is outstanding.
    """
    if applied >= 0:
        for key, position in broker.journal.change_positions.items():
            if position > applied and _affects_confirms(broker, key):
                return position - 1
    return POSITION_MAX


def _affects_confirms(broker: Broker, key: bytes) -> bool:
    kind = key[:1]
    if kind != encoding.QUEUE_KIND:
        return kind in (encoding.POLICY_KIND, encoding.OPERATOR_POLICY_KIND)
    reader = encoding.KeyReader(key)
    vhost, name = broker.vhosts.get(reader.name()), reader.name()
    queue = None if vhost is None else vhost.queues.get(name) or vhost.find_delay_queue(name)
    return queue is not None and queue.traffic.published > 0
