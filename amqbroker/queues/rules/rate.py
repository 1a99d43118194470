"""The value of a delivery rate limit (queues/rates/)."""

from typing import final

from mypy_extensions import i64

from amqbroker.queue_options import per_second


@final
class Rate:
    """A rate such as `10/s`, and the number of messages that may be delivered at once."""

    __slots__ = ("burst", "per_second", "text")

    def __init__(self, text: str, burst: i64) -> None:
        self.text = text
        self.per_second: float = per_second(text)
        self.burst: i64 = burst


def read_rate(text: str, burst: i64) -> Rate | None:
    """Return the rate for these option values, or None if the text is not a valid rate."""
    return None if per_second(text) == 0.0 else Rate(text, max(burst, 1))
