"""Applications that more replicas, or dead letters that wait longer, could harm."""

import pika

from interop.previous_release.catalog import only_on
from interop.previous_release.clients import open_channel
from interop.previous_release.deployment import CLUSTER
from interop.previous_release.phases import Phase

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def _drain(channel, queue):
    return [int(body) for body in iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None)]


@only_on(CLUSTER)
def tutorial_queue(tenant):
    """A durable classic queue without a policy keeps its backlog through a rolling restart."""
    tenant.deployment.api("DELETE", f"policies/{tenant.vhost}/all")
    for number, phase in enumerate((Phase.START, Phase.END)):
        tenant.await_phase(phase)
        with open_channel(tenant) as channel:
            channel.queue_declare("tasks", durable=True)
            channel.basic_publish("", "tasks", str(number).encode(), PERSISTENT)
    with open_channel(tenant) as channel:
        tenant.check("tasks", _drain(channel, "tasks"), [0, 1])


def spilled_readings(tenant):
    """An `at-least-once` queue keeps the latest readings, spills the others, and is purged."""
    arguments = {
        "x-queue-type": "quorum",
        "x-max-length": 10,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "archive",
        "x-dead-letter-strategy": "at-least-once",
    }
    with open_channel(tenant) as channel:
        channel.queue_declare("archive", durable=True)
        channel.queue_declare("latest", durable=True, arguments=arguments)
        for number in range(200):
            channel.basic_publish("", "latest", str(number).encode(), PERSISTENT)
        tenant.eventually(
            lambda: channel.queue_declare("archive", passive=True).method.message_count == 190
        )
        tenant.check("archive", _drain(channel, "archive"), list(range(190)))
        tenant.check("purged", channel.queue_purge("latest").method.message_count, 10)
