"""Subscribers on node b, and publishers on node c that exceed its buffer for b."""

from amqbroker.cluster.clients import parked, spill
from amqbroker.queues.statistics import reasons
from tests.support.cluster.access import broker, channel
from tests.support.messages import PERSISTENT

# The number of large messages that fill a buffer, and its reserve.
FULL, EXHAUSTED = 4, 10
LARGE = 10_000


def shrink_buffers(monkeypatch, spill_count):
    """Scale the limits down. The spill may use the memory of `spill_count` large messages."""
    limits = {"LIGHT_BYTES_MAX": 0.25, "PARKED_BYTES_MAX": FULL, "RESERVE_END_BYTES": EXHAUSTED}
    limits |= {"TINY_BYTES_MAX": 0.1, "TINY_RESERVE_BYTES": 0.5}
    limits |= {"SPILL_BYTES_MAX": spill_count, "RELEASED_BYTES_MAX": 1}
    for name, count in limits.items():
        monkeypatch.setattr(parked, name, int(count * LARGE))
    monkeypatch.setattr(spill, "CHUNK_BYTES", LARGE // 2)
    monkeypatch.setattr(spill, "PART_BYTES", LARGE // 3)


def subscribe(cluster, node="b", name="q", exchange="amq.fanout", key="", **options):
    ch = channel(cluster, node)
    ch.declare_queue(name, **options)
    ch.bind(name, exchange, key)
    ch.consume(name, no_ack=True)
    return ch


def confirming(cluster):
    ch = channel(cluster, "c")
    ch.confirm()
    return ch


def flood(ch, count=3 * FULL, key="q", exchange="", size=LARGE):
    bodies = [(b"%d" % number).ljust(size) for number in range(count)]
    for body in bodies:
        ch.publish(body, exchange=exchange, key=key, properties=PERSISTENT)
    return bodies


def lost_count(cluster):
    return broker(cluster, "c").context.ledger.totals.count(reasons.NODE_LOST)


def buffered_bytes(cluster):
    return broker(cluster, "c").cluster.forwarding._buffers["b"].bytes
