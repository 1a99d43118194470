"""Messages that reach no queue. Some are lost work, and others are routine."""

from uuid import uuid4

import pika

from interop.previous_release.clients import fill, open_channel
from interop.previous_release.phases import Phase


def misspelled_binding(tenant):
    """Events have a correlation id, and an id in their key. Their loss must page someone."""
    fill(tenant, "billing")
    with open_channel(tenant) as channel:
        channel.exchange_declare("events", "topic", durable=True)
        channel.queue_bind("billing", "events", "order.*.paid")
        for _ in range(5):
            _send(channel, "events", f"orders.{uuid4()}.paid")
    _check_reports(tenant, ["unroutable events"], ["MessagesUnroutable events"])


def late_replies(tenant):
    """Callers have given up before a server replies. That must page nobody."""
    with open_channel(tenant) as channel:
        # The reply queues of the tutorials, of Celery's rpc:// back end, and of other libraries.
        for name in "", str(uuid4()), f"reply-{uuid4().hex}":
            queue = channel.queue_declare(name, exclusive=True).method.queue
            channel.queue_delete(queue)
            _send(channel, "", queue)
        channel.exchange_declare("nameko-rpc", "topic", durable=True)
        key = str(uuid4())
        queue = channel.queue_declare(f"rpc.reply-shop-{key}").method.queue
        channel.queue_bind(queue, "nameko-rpc", key)
        channel.queue_delete(queue)
        _send(channel, "nameko-rpc", key)
    _check_reports(tenant, [], [])


def _send(channel, exchange, key):
    properties = pika.BasicProperties(delivery_mode=2, correlation_id=str(uuid4()))
    channel.basic_publish(exchange, key, b"{}", properties)


def _check_reports(tenant, findings, alerts):
    tenant.await_phase(Phase.FINDINGS)
    tenant.check("findings", tenant.findings(), findings)
    tenant.check("alerts", tenant.alerts(), alerts)
