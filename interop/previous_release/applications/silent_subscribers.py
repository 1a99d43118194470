"""Publishers whose messages are kept, held back or rerouted while a subscriber's node is paused."""

from interop.previous_release.catalog import only_on
from interop.previous_release.clients import KIB, connect, open_channel, publish
from interop.previous_release.deployment import CLUSTER, PAUSED
from interop.previous_release.phases import Phase

# Together, they are more than a node buffers for a silent one.
FLOOD_COUNT, FLOOD_BYTES = 200, 100 * KIB


def _await_pause(tenant):
    tenant.await_phase(Phase.PAUSE)
    tenant.require(tenant.deployment.node(PAUSED).is_suspended, "the node is paused")


def _take_ids(channel, queue):
    found = []
    while (properties := channel.basic_get(queue, auto_ack=True)[1]) is not None:
        found.append(properties.message_id)
    return found


@only_on(CLUSTER)
def flood_during_a_pause(tenant):
    """A publisher without confirms stays connected, and all its messages arrive in order."""
    tenant.set_policy({"ha-mode": "exactly", "ha-params": 1})
    with open_channel(tenant, PAUSED) as channel:
        channel.queue_declare("jobs", durable=True)
    ids, found = [str(number) for number in range(FLOOD_COUNT)], []
    with connect(tenant.uri()) as connection:
        channel = connection.channel()
        _await_pause(tenant)
        for each in ids:
            publish(channel, "jobs", each, FLOOD_BYTES)
        tenant.await_phase(Phase.AFTER_PAUSE)
        tenant.soon(lambda: found.extend(_take_ids(channel, "jobs")) or len(found) >= len(ids))
    tenant.check("all jobs arrive in order", found == ids, True)


@only_on(CLUSTER)
def hashed_subscribers(tenant):
    """Each job of a hash exchange reaches one subscriber, although one of the two is paused."""
    tenant.deployment.api("DELETE", f"policies/{tenant.vhost}/all")
    ids, found = [str(number) for number in range(20)], []
    with open_channel(tenant) as channel:
        channel.exchange_declare("jobs", "x-consistent-hash")
        channel.queue_declare("near")
        with open_channel(tenant, PAUSED) as far:
            far.queue_declare("far")
        for queue in ("near", "far"):
            channel.queue_bind(queue, "jobs", "1")
        _await_pause(tenant)
        for each in ids:
            publish(channel, each, each, exchange="jobs")
        tenant.await_phase(Phase.AFTER_PAUSE)

        def all_have_arrived():
            for queue in ("near", "far"):
                channel.queue_declare(queue)
                found.extend(_take_ids(channel, queue))
            return len(found) >= len(ids)

        tenant.soon(all_have_arrived)
    tenant.check("each job arrives once", sorted(found) == sorted(ids), True)
