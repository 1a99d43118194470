"""Rate-limited logging of messages that are dropped without a configured reason."""

from amqbroker.queues.context import Turn
from amqbroker.queues.statistics import drops, reasons


def drop(turn, exchange="x", count=1):
    turn.ledger.drops.add(turn, reasons.UNROUTABLE, "/", exchange, "key", count)


def lines(turn):
    return [line.text for line in turn.log_lines]


def test_the_first_drop_is_logged_at_once_and_a_burst_is_summarised():
    turn = Turn()
    for _ in range(4160):
        drop(turn)
    turn.now += drops.INTERVAL_MIN_S
    turn.ledger.drops.review(turn)
    first, summary = lines(turn)
    assert first.startswith("exchange 'x' in vhost '/' dropped 1 unroutable message (")
    assert "dropped 4159 more unroutable messages (latest routing key: 'key')" in summary


def test_a_day_of_constant_drops_logs_few_lines():
    turn = Turn()
    for second in range(0, 86_400, 5):
        turn.now = second
        drop(turn)
        turn.ledger.drops.review(turn)
    assert 48 <= len(lines(turn)) <= 55


def test_drop_log_lines_and_series_are_bounded_across_exchanges():
    turn = Turn()
    for number in range(2 * drops.SERIES_MAX):
        drop(turn, f"x{number}")
    assert len(lines(turn)) == drops.LINES_PER_MINUTE_MAX
    assert len(turn.ledger.drops.current()) == drops.SERIES_MAX


def test_a_drop_series_ends_after_an_hour_without_drops():
    turn = Turn()
    drop(turn)
    turn.now += drops.SERIES_END_S
    turn.ledger.drops.review(turn)
    assert turn.ledger.drops.current() == []
