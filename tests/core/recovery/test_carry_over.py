"""Retry delays and used tokens are read from the record of release 0.5."""

from amqbroker.core.recovery.carry_over import BUCKET, START
from amqbroker.queues.held_messages import encode_held
from amqbroker.queues.stored_state import delete_state
from amqbroker.queues.waiting.retries import retries_of
from amqbroker.store.journal.local_records import write_local_record
from tests.support.messages import PERSISTENT

RETRIES = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}


def upgrade(node):
    """Restart from a directory that has the old record, and no state records."""
    node.advance(1.0)
    stopped = node.queue("q")
    (entry,) = retries_of(stopped).entries.first_n(2)
    remaining_ms = round((retries_of(stopped).due_at(entry) - stopped.context.now) * 1000)
    record = START.pack(stopped.context.wall_ms(), 1, 0)
    record += encode_held(entry, remaining_ms) + BUCKET.pack(1.0, 0)
    write_local_record(node.broker.journal, f"carry-over.{stopped.id}", record)
    delete_state(stopped)
    node.restart(clean=True)


def test_an_upgrade_makes_the_delays_and_tokens_durable(node, ch):
    ch.declare_queue("q", durable=True, arguments=RETRIES | {"x-delivery-rate": "1/d"})
    ch.fill("q", b"delayed", b"throttled", properties=PERSISTENT)
    ch.reject(ch.must_get("q").tag)
    upgrade(node)
    node.advance(1.0)
    node.restart(clean=False)
    assert (node.queue("q").retrying_count(), node.channel().get("q")) == (1, None)
