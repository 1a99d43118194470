"""pika and aio-pika services with small messages, which run through all phases."""

import asyncio
from functools import partial
from types import SimpleNamespace

import aio_pika
import pika

from interop.previous_release.clients import (
    Consumer,
    await_ready_count,
    check_fates,
    fill,
    open_channel,
    publish,
    publish_throughout,
)
from interop.previous_release.deployment import FIRST, LAST, PAUSED
from interop.previous_release.phases import Phase


def work_queue(tenant):
    """A durable queue has a worker on every node."""
    fill(tenant, "orders", node=PAUSED)
    workers = [Consumer(tenant, "orders", node=node) for node in (FIRST, PAUSED, LAST)]
    check_fates(tenant, publish_throughout(tenant, "orders"), *workers)
    with open_channel(tenant) as channel:

        def all_are_served():
            publish(channel, "orders", "probe")
            return all("probe" in each.received for each in workers)

        tenant.check("every worker is served", tenant.eventually(all_are_served), True)


def pika_defaults(tenant):
    """The queue is not durable, and the messages are transient."""
    worker = Consumer(tenant, "jobs", node=LAST, declare=lambda it: it.queue_declare("jobs"))
    jobs = publish_throughout(tenant, "jobs", node=PAUSED, persistent=False)
    check_fates(tenant, jobs, worker, wait=tenant.soon)


def subscribers(tenant):
    """Subscribers have auto-delete queues on all nodes, and make new ones when interrupted."""
    queues = [f"events{number}" for number in range(6)]
    for node, queue in enumerate(queues):
        with open_channel(tenant, node) as channel:
            channel.queue_declare(queue, auto_delete=True)
    _subscribe(tenant, queues, auto_delete=True)


def shared_subscription(tenant):
    """Workers on two nodes share an auto-delete queue, whose leader is paused."""

    def declare(channel):
        channel.queue_declare("shared", auto_delete=True)

    workers = [Consumer(tenant, "shared", node=node, declare=declare) for node in (PAUSED, LAST)]
    tenant.await_phase(Phase.AFTER_PAUSE)
    with open_channel(tenant) as channel:

        def all_are_served():
            publish(channel, "shared", "probe", persistent=False)
            return all("probe" in each.received for each in workers)

        tenant.check("every worker is served", tenant.eventually(all_are_served), True)


def exclusive_subscribers(tenant):
    _subscribe(tenant, ["cache0", "cache1"], exclusive=True)


def _subscribe(tenant, first_queues, **options):
    def declare(channel):
        name = first_queues.pop() if first_queues else ""
        queue = channel.queue_declare(name, **options).method.queue
        channel.queue_bind(queue, "amq.fanout")

    def all_receive(channel, event):
        publish(channel, "", event, exchange="amq.fanout", persistent=False)
        return all(event in each.received for each in listeners)

    listeners = [
        Consumer(tenant, "", node=PAUSED, auto_ack=number % 2 == 0, declare=declare)
        for number in range(len(first_queues))
    ]
    moments = {Phase.START: "at first", Phase.AFTER_PAUSE: "after the pause", Phase.END: "at last"}
    for phase, moment in moments.items():
        tenant.await_phase(phase)
        with open_channel(tenant) as channel:
            are_served = tenant.soon(partial(all_receive, channel, moment))
        tenant.check(f"all are served {moment}", are_served, True)


def nightly_batch(tenant):
    """Transient messages wait in a durable queue until the end."""
    _consume_at_the_end(tenant, fill(tenant, "batch", [100] * 10, node=PAUSED, persistent=False))


def late_mirroring(tenant):
    """The same, but the queue is mirrored only just before the maintenance."""
    if tenant.deployment.is_cluster:
        tenant.deployment.api("DELETE", f"policies/{tenant.vhost}/all")
    jobs = fill(tenant, "batch", [100, 200_000] * 10, persistent=False)
    tenant.await_phase(Phase.FINDINGS)
    if tenant.deployment.is_cluster:
        tenant.set_policy({})
    _consume_at_the_end(tenant, jobs)


def _consume_at_the_end(tenant, jobs):
    tenant.await_phase(tenant.last_phase(persistent=False))
    with open_channel(tenant) as channel:
        publish(channel, "batch", "last")
    worker = Consumer(tenant, "batch")
    tenant.require(lambda: "last" in worker.received, "the last message has arrived")
    tenant.check("deliveries", worker.received, [*jobs, "last"])


def latest_readings(tenant):
    """A length limit keeps only the newest readings of a sensor."""
    readings = fill(tenant, "readings", [100] * 10, arguments={"x-max-length": 3})
    await_ready_count(tenant, "readings", lambda ready: ready == 3)
    display = Consumer(tenant, "readings", node=LAST, auto_ack=True)
    tenant.eventually(lambda: readings[-1] in display.received)
    tenant.check("deliveries", display.received, readings[-3:])


def delay_queue(tenant):
    """Jobs wait in a queue without consumers, and expire into the work queue."""
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
    fill(tenant, "jobs", node=LAST)
    fill(tenant, "jobs.delay", node=PAUSED, arguments={"x-message-ttl": 1000, **route})
    # The expiry of a job that was delivered just before a kill may not have reached the disk.
    after_kill = set()

    def work(_channel, properties):
        if tenant.schedule.phase >= Phase.KILL and not tenant.deployment.is_cluster:
            after_kill.add(properties.message_id)

    worker = Consumer(tenant, "jobs", work=work)
    jobs = publish_throughout(tenant, "jobs.delay", node=LAST)
    check_fates(tenant, jobs, worker, may_repeat=after_kill)


def robust_consumer(tenant):
    """An aio-pika consumer knows one node, and relies on the library to reconnect."""
    consumer = SimpleNamespace(received=[], first_deliveries=[])

    async def handle(message):
        async with message.process():
            if not message.redelivered:
                consumer.first_deliveries.append(message.message_id)
            consumer.received.append(message.message_id)

    def on_reconnect(_connection):
        if not tenant.deployment.was_disturbed(PAUSED, since=0):
            tenant.interruptions.add("aio-pika reconnected")

    async def serve():
        async with await aio_pika.connect_robust(tenant.uri(PAUSED)) as connection:
            connection.reconnect_callbacks.add(on_reconnect)
            channel = await connection.channel()
            queue = await channel.declare_queue("mail", durable=True)
            await queue.consume(handle)
            sent = await asyncio.to_thread(publish_throughout, tenant, "mail")
            await asyncio.to_thread(check_fates, tenant, sent, consumer)

    asyncio.run(serve())


def rpc(tenant):
    """Short-lived aio-pika clients call a pika server, with both kinds of reply queue."""

    def reply(channel, request):
        properties = pika.BasicProperties(correlation_id=request.correlation_id)
        channel.basic_publish("", request.reply_to, b"", properties)

    async def call(reply_to):
        async with await aio_pika.connect(tenant.uri(PAUSED)) as connection:
            channel, replies = await connection.channel(), asyncio.Queue()
            queue = await channel.declare_queue(reply_to, exclusive=True)
            await queue.consume(replies.put, no_ack=True)
            request = aio_pika.Message(b"", correlation_id="call", reply_to=queue.name)
            await channel.default_exchange.publish(request, "calls")
            return await asyncio.to_thread(tenant.eventually, replies.qsize)

    fill(tenant, "calls")
    Consumer(tenant, "calls", node=LAST, work=reply)
    for phase in Phase.START, Phase.SLOW_DOWNLOADS, Phase.AFTER_PAUSE, Phase.END:
        tenant.await_phase(phase)
        answered = [asyncio.run(call(each)) for each in (None, "amq.rabbitmq.reply-to")]
        tenant.check(f"replies in {phase.name}", answered, [True, True])
