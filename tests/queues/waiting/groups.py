"""Declares, fills and consumes from a queue with message groups."""

from pamqp.commands import Basic

from tests.support.messages import Message as Delivery

GROUPS = {"x-group-header": "customer"}


def declare(ch, **arguments):
    """Declare the queue `q` with message groups."""
    arguments = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    ch.declare_queue("q", durable=True, arguments={**GROUPS, **arguments})


def publish(ch, *bodies):
    """Publish messages whose group key is the part of the body before the digits."""
    with ch.peer.one_write():
        for body in bodies:
            headers = {"customer": body.rstrip(b"0123456789").decode()}
            properties = Basic.Properties(headers=headers, delivery_mode=2)
            ch.publish(body, key="q", properties=properties)


def bodies(ch):
    """Take the received deliveries, and return their tags by body."""
    return {item.body: item.tag for _, item in taken(ch)}


def taken(ch):
    found = [(number, item) for number, item in ch.peer.waiting() if isinstance(item, Delivery)]
    for number, _ in found:
        ch.peer._inbox[number].popleft()
    return found
