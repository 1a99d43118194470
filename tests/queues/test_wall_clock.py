"""The wall clock and its cached arrival time."""

from amqbroker.queues.wall_clock import WallClock


def test_messages_received_in_one_read_share_an_arrival_time():
    clock = WallClock()
    clock.source = iter([100.0, 100.5, 101.0]).__next__
    clock.offset = 2.0
    assert [clock.arrival_ms(7.0), clock.read_ms(7.0)] == [102_000, 102_500]
    assert [clock.arrival_ms(7.0), clock.arrival_ms(8.0)] == [102_000, 103_000]


def test_a_wall_clock_without_a_source_uses_monotonic_time():
    assert WallClock().arrival_ms(7.0) == 7_000
