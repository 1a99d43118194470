"""Applications that depend on the order of a quorum queue."""

import pika
from pika.exceptions import ChannelClosedByBroker

from interop.previous_release.clients import open_channel
from interop.previous_release.phases import Phase

QUORUM = {"x-queue-type": "quorum"}


def _send(tenant, queue, priorities, arguments=None):
    with open_channel(tenant) as channel:
        channel.queue_declare(queue, durable=True, arguments=QUORUM | (arguments or {}))
        for priority in priorities:
            properties = pika.BasicProperties(delivery_mode=2, priority=priority)
            number = channel.queue_declare(queue, passive=True).method.message_count
            channel.basic_publish("", queue, str(number).encode(), properties)


def _order(tenant, queue):
    """Empty the queue, and return each message's position in the order of publishing."""
    with open_channel(tenant) as channel:
        bodies = iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None)
        return [int(body) for body in bodies]


def ordered_events(tenant):
    """Every message has its library's default priority, and order matters, also after faults."""
    priorities = {"pika": None, "spring": 0, "own": 5}
    for phase in (Phase.START, Phase.END):
        tenant.await_phase(phase)
        for queue, priority in priorities.items():
            _send(tenant, queue, [priority] * 3)
    for queue in priorities:
        tenant.check(f"order of {queue}", _order(tenant, queue), list(range(6)))


def mixed_publishers(tenant):
    """One publisher's library sets the priority 0 by itself, and another's sets none."""
    _send(tenant, "events", [0, None, 0, None])
    tenant.check("order", _order(tenant, "events"), [0, 1, 2, 3])


def low_priorities(tenant):
    """Publishers set priorities below 5 that have never had an effect."""
    _send(tenant, "events", [1, None, 3, 0, 4])
    tenant.check("order", _order(tenant, "events"), [0, 1, 2, 3, 4])


def limited_urgent_tasks(tenant):
    """An urgent task runs first in a queue whose length limit is never reached."""
    _send(tenant, "tasks", [None, None, 9], {"x-max-length": 100})
    tenant.check("order", _order(tenant, "tasks"), [2, 0, 1])


def urgent_tasks(tenant):
    """As in Taskiq and Celery, tasks have priorities that their quorum queue has not asked for."""
    _send(tenant, "taskiq", [None, 2, None, 9])
    tenant.check("first task", _order(tenant, "taskiq")[0], 3)
    try:
        _send(tenant, "celery", [0, 9], {"x-max-priority": 10})
        order = _order(tenant, "celery")
    except ChannelClosedByBroker as error:
        order = error.reply_code
    tenant.check("order with x-max-priority", order, [1, 0])
    tenant.await_phase(Phase.FINDINGS)
    tenant.check("findings", tenant.findings(), [])
