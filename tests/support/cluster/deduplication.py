"""Publishes to a replicated queue with deduplication."""

from pamqp.commands import Basic

from tests.support.cluster.access import channel

ONCE = {"x-queue-type": "quorum", "x-message-deduplication": True}


def publish(ch, *values):
    """Publish one message per deduplication id, in confirm mode."""
    ch.confirm()
    for value in values:
        properties = Basic.Properties(headers={"x-deduplication-header": value}, delivery_mode=2)
        ch.publish(b"%d" % value, key="q", properties=properties)
    ch.peer.send_raw(b"")


def confirmed(cluster, node, *values):
    """Publish one message per deduplication id on a new channel, and wait for the confirms."""
    ch = channel(cluster, node)
    publish(ch, *values)
    cluster.advance(1.0)
    ch.expect_confirms(len(values))
    return ch
