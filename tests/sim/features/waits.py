"""The bounds of retry delays, and the upper bound of the delays of a delayed exchange.

A failure can postpone any delivery, so clients cannot check these bounds exactly. The checks read
the times at which the nodes intend to release the messages instead.
"""

from amqbroker.queues.delayed_exchange.delay_headers import deadline_ms
from amqbroker.queues.waiting.retries import retries_of

# Deadlines are rounded to milliseconds.
ROUNDING_S = 0.002


def check_waits(cluster, ledger):
    """Check the due time of every message that waits on a running node."""
    for node in cluster.up():
        broker = node.node.broker
        for queue in broker.vhosts["/"].queues.values():
            if retries_of(queue) is not None and queue.rules.backoff is not None:
                _check_retries(queue, broker.context.now)
        for queue in broker.vhosts["/"].delay_queues.values():
            if queue.is_served() and node.name in cluster.register.members:
                for entry in queue.line.ready.entries():
                    _check_delay(entry, ledger.records[entry.message.body], broker.context)


def _check_retries(queue, now):
    """Check that jitter keeps each delay within its percentage, the minimum and the maximum."""
    if retries_of(queue)._uncapped is not None:
        # The backoff has just changed, and the end of the turn applies it.
        return
    backoff = queue.rules.backoff
    for entry in retries_of(queue).held_entries():
        plain_ms = max(backoff.delay_ms(entry.deliveries, each) for each in (False, True))
        longest_ms = min(plain_ms * (1 + backoff.jitter_percent / 100), backoff.limit_ms)
        left_s = retries_of(queue).due_at(entry) - now
        assert left_s <= longest_ms / 1000 + ROUNDING_S, f"a retry waits {left_s:.3f} s"
        # An operator can end a delay early, so the due time does not show how long it was.
        delay_ms = backoff.with_jitter(plain_ms, entry.queue_id, entry.index, entry.deliveries)
        assert delay_ms >= backoff.min_ms, f"a retry has a delay of only {delay_ms} ms"


def _check_delay(entry, record, context):
    """Check that a delay began no later than the message's confirm, and cannot begin again."""
    until_ms = deadline_ms(entry.message.header)
    # An operator who ends the delay sets the deadline to 0, and the earliest expiry time is 1.
    assert 0 < entry.expires_at <= max(until_ms, 1), f"{record} does not keep its deadline"
    if record.is_confirmed and record.publishes == 1:
        wait_s = context.now + (until_ms - context.wall_ms()) / 1000 - record.confirmed_at
        assert wait_s <= record.delay_ms / 1000 + ROUNDING_S, f"{record} waits {wait_s:.3f} s"
