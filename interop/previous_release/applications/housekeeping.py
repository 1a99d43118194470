"""Routine operations that the broker's safeguards against losses and leaks must still allow."""

import pika

from interop.previous_release.clients import (
    Consumer,
    await_ready_count,
    check_fates,
    fill,
    open_channel,
    publish,
)


def reprovisioning(tenant):
    """A script clears a user's permissions and sets them again, while its worker runs."""
    user, api = f"{tenant.vhost}_worker", tenant.deployment.api
    path = f"permissions/{tenant.vhost}/{user}"
    rights = dict.fromkeys(("configure", "write", "read"), ".*")
    api("PUT", f"users/{user}", {"password": "secret", "tags": ""})
    api("PUT", path, rights)
    fill(tenant, "jobs")
    worker = Consumer(tenant, "jobs", uri=tenant.uri().replace("guest:guest", f"{user}:secret"))
    api("DELETE", path)
    ids = fill(tenant, "jobs", [100] * 3)
    api("PUT", path, rights)
    check_fates(tenant, ids, worker)
    worker.stop()


def retiring_a_queue(tenant):
    """A script reads a queue's last message without acknowledging it, and deletes the queue."""
    fill(tenant, "old", [100])
    with open_channel(tenant) as channel:
        channel.basic_get("old")
        tenant.check("deleted", channel.queue_delete("old", if_empty=True).method.message_count, 0)


def retiring_partitions(tenant):
    """A deployment drains a partitioned exchange, and deletes it with its partitions."""
    with open_channel(tenant) as channel:
        arguments = {"x-partitions": 3}
        channel.exchange_declare("orders", "x-consistent-hash", durable=True, arguments=arguments)
        publish(channel, "orders-1", "0")
        channel.basic_ack(channel.basic_get("orders-1")[0].delivery_tag)
        channel.exchange_delete("orders")
    tenant.check("queues", tenant.deployment.api("GET", f"queues/{tenant.vhost}"), [])


def replay_into_a_limited_queue(tenant):
    """An operator moves failed jobs back to a queue whose limit leaves exactly enough room."""
    fill(tenant, "jobs", [100] * 2, arguments={"x-max-length": 5})
    fill(tenant, "failed", [100] * 3)
    path = f"queues/{tenant.vhost}/failed/move"
    result = tenant.deployment.api("POST", path, {"destination": "jobs"})
    tenant.check("moved", (result["messages"], result["dropped"]), (3, 0))
    tenant.deployment.api("DELETE", f"queues/{tenant.vhost}/jobs")


def shovelled_replies(tenant):
    """A shovel routes replies by their keys. One caller has gone, and the next gets its reply."""
    fill(tenant, "replies")
    local = f"amqp:///{tenant.vhost}"
    shovel = {"src-uri": local, "src-queue": "replies", "dest-uri": local, "dest-exchange": ""}
    path = f"parameters/shovel/{tenant.vhost}/replies"
    tenant.deployment.api("PUT", path, {"value": shovel})
    with open_channel(tenant) as channel:
        channel.queue_bind("replies", "amq.fanout")
        gone = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_delete(gone)
        channel.queue_declare("caller", durable=True)
        for key in gone, "caller":
            channel.basic_publish("amq.fanout", key, b"", pika.BasicProperties(correlation_id="1"))
        await_ready_count(tenant, "caller", lambda ready: ready == 1)
        channel.queue_delete("caller")
    tenant.deployment.api("DELETE", path)
