"""Workers that exceed a consumer timeout."""

from contextlib import suppress

import pika
from pika.exceptions import ChannelClosedByBroker

from interop.previous_release.catalog import only_on
from interop.previous_release.clients import fill
from interop.previous_release.deployment import NODE
from interop.previous_release.tenant import POLL_S


@only_on(NODE)
def timed_out_workers(tenant):
    """Workers exceed a stated timeout on a classic queue. They can consume again after a cancel."""
    tenant.own_mistakes.add("consumer_timeout")
    for product in ("Pika", "amqplib"):
        tenant.note(product, _outcome_of_timeout(tenant, product))


def _outcome_of_timeout(tenant, product):
    fill(tenant, product, [100], arguments={"x-consumer-timeout": 500})
    parameters = pika.URLParameters(tenant.uri())
    parameters.client_properties = {"product": product}
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.basic_consume(product, lambda *_: None)
        with suppress(ChannelClosedByBroker):
            tenant.require(
                lambda: connection.process_data_events(POLL_S) or not channel.consumer_tags,
                "the consumer has timed out",
            )
        outcome = "channel closed" if channel.is_closed else "cancelled"
        connection.channel().queue_delete(product)
    return outcome
