"""Changes the settings of a live queue (queues/rules/settings.py), for example to pause it."""

from typing import TYPE_CHECKING

from mypy_extensions import i64

from amqbroker.core.definitions import encoding
from amqbroker.queues.rules.settings import Settings

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue


def decided_settings(broker: Broker, queue: Queue) -> Settings:
    """Return a queue's latest settings.

    In a cluster, call this on the controller. The result may include changes not yet applied.
    """
    return (
        queue.settings()
        if broker.cluster is None
        else broker.cluster.queues.decided_settings(queue)
    )


def change_settings(broker: Broker, queue: Queue, settings: Settings) -> i64:
    """Change a queue's settings, and return the journal position to wait for.

    In a cluster, call this on the controller. All nodes apply the change once it is committed.
    """
    if broker.cluster is not None:
        broker.cluster.queues.change_settings(queue, settings)
        return broker.journal.barrier_position()
    return apply_settings(broker, queue, settings)


def record_priorities(broker: Broker, queue: Queue) -> None:
    """Record in a queue's definition that a policy has switched its strict priorities on or off.

    In a cluster, every node applies the policy, but only the controller changes the definition.
    """
    if broker.cluster is None or broker.journal.replicates_definitions():
        settings = decided_settings(broker, queue)
        if not settings.had_priorities:
            change_settings(broker, queue, settings._replace(had_priorities=True))


def apply_settings(broker: Broker, queue: Queue, settings: Settings) -> i64:
    """Apply settings to a queue on this node, and return the journal position to wait for."""
    assert queue.vhost is not None, queue.name
    vhost, before = broker.vhosts[queue.vhost.name], queue.settings()
    if settings == before:
        return vhost.last_change_position(_definition_key(queue))
    stored_transient = queue.line.stores_transient
    queue.set_settings(settings)
    if settings.arguments != before.arguments:
        broker.change_rules(vhost, queue, vhost.rules_for(queue))
    if queue.line.stores_transient and not stored_transient:
        broker.transient_storage.add(queue)
    queue.wake()
    if not queue.durable:
        return 0
    return broker.journal.define(_definition_key(queue), encoding.queue_value(queue))


def _definition_key(queue: Queue) -> bytes:
    assert queue.vhost is not None, queue.name
    return encoding.queue_key(queue.vhost.name, queue.name)
