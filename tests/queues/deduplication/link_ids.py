"""Test clients that act like a shovel: they move messages together with their link ids."""

LINK_IDS = {"x-link-ids": True}


def declare(ch, *names, **arguments):
    for name in names:
        ch.declare_queue(name, durable=True, arguments={**LINK_IDS, **arguments})


def take(ch, name, count=1, *, ack=False):
    """Consume `count` messages with their link ids, and close the channel."""
    ch.consume(name, no_ack=ack, arguments=LINK_IDS)
    messages = [ch.expect_delivery() for _ in range(count)]
    ch.close()
    return messages


def send(ch, name, *messages):
    for message in messages:
        ch.publish(message.body, key=name, properties=message.properties)
