"""Rate-limited logging of messages that are dropped without a configured reason."""

from amqbroker.queues.assembly import FEATURES
from amqbroker.queues.context import QueueContext
from amqbroker.queues.statistics import drops, reasons


def drop(context, exchange="x", count=1):
    context.ledger.drops.add(context, reasons.UNROUTABLE, "/", exchange, "key", count)


def lines(context):
    return [line.text for line in context.log_lines]


def test_the_first_drop_is_logged_at_once_and_a_burst_is_summarised():
    context = QueueContext(FEATURES)
    for _ in range(4160):
        drop(context)
    context.now += drops.INTERVAL_MIN_S
    context.ledger.drops.review(context)
    first, summary = lines(context)
    assert first.startswith("exchange 'x' in vhost '/' dropped 1 unroutable message (")
    assert "dropped 4159 more unroutable messages (latest routing key: 'key')" in summary


def test_a_day_of_constant_drops_logs_few_lines():
    context = QueueContext(FEATURES)
    for second in range(0, 86_400, 5):
        context.now = second
        drop(context)
        context.ledger.drops.review(context)
    assert 48 <= len(lines(context)) <= 55


def test_drop_log_lines_and_series_are_bounded_across_exchanges():
    context = QueueContext(FEATURES)
    for number in range(2 * drops.SERIES_MAX):
        drop(context, f"x{number}")
    assert len(lines(context)) == drops.LINES_PER_MINUTE_MAX
    assert len(context.ledger.drops.current()) == drops.SERIES_MAX


def test_a_drop_series_ends_after_an_hour_without_drops():
    context = QueueContext(FEATURES)
    drop(context)
    context.now += drops.SERIES_END_S
    context.ledger.drops.review(context)
    assert context.ledger.drops.current() == []
