"""Publishes through a delayed-message exchange."""

from pamqp.commands import Basic


def delayed(ch, body, delay_ms):
    headers = {"x-delay": delay_ms}
    properties = Basic.Properties(delivery_mode=2, headers=headers)
    ch.publish(body, exchange="later", key="q", properties=properties)


def declare_later(ch, inner_type="direct"):
    """Declare the exchange `later`, and bind the queue `q` to it. Return the channel."""
    arguments = {"x-delayed-type": inner_type}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    ch.declare_queue("q", durable=True)
    ch.bind("q", "later", "q")
    return ch
