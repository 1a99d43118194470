"""Token buckets and log throttles."""

from amqbroker.runtime.throttles import LogThrottle, TokenBucket


def take_all(bucket, now):
    return sum(bucket.take(now) for _ in range(10))


def test_a_bucket_starts_full_and_refills_at_its_rate_up_to_its_burst():
    bucket = TokenBucket(3.0, 2.0)
    assert [take_all(bucket, now) for now in (0.0, 0.25, 0.5, 1.5, 100.0)] == [3, 0, 1, 2, 3]


def test_an_overdrawn_bucket_repays_its_debt_first():
    bucket = TokenBucket(3.0, 1.0)
    bucket.tokens -= 5.0
    assert [take_all(bucket, now) for now in (2.0, 3.0)] == [0, 1]


def test_a_bucket_keeps_earning_after_the_clock_was_set_back():
    bucket = TokenBucket(3.0, 1.0)
    assert [take_all(bucket, now) for now in (100.0, 50.0, 51.0)] == [3, 0, 1]


def test_a_throttle_admits_the_first_line_and_then_one_per_interval():
    throttle = LogThrottle(10.0)
    times = (0.0, 9.0, 10.0, 25.0, 34.0, 35.0)
    assert [now for now in times if throttle.admit(now)] == [0.0, 10.0, 25.0, 35.0]


def test_a_forced_line_starts_a_new_interval():
    throttle = LogThrottle(10.0)
    assert throttle.admit(0.0)
    assert throttle.admit(5.0, is_forced=True)
    assert [throttle.admit(14.0), throttle.admit(15.0)] == [False, True]
