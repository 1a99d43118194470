"""Clients that carry link ids from one queue to another, as a link does."""

from __future__ import annotations

LINK_IDS = {"x-link-ids": True}


def declare(ch, *names, **arguments):
    for name in names:
        ch.declare_queue(name, durable=True, arguments={**LINK_IDS, **arguments})


def take(ch, name, count=1, *, ack=False):
    """Receive messages as a link does, and close the channel."""
    ch.consume(name, no_ack=ack, arguments=LINK_IDS)
    messages = [ch.expect_delivery() for _ in range(count)]
    ch.close()
    return messages


def send(ch, name, *messages):
    for message in messages:
        ch.publish(message.body, key=name, properties=message.properties)
