"""The public interface of the rate limits."""

from amqbroker.queues.rates.delivery_rate import WHOLE_QUEUE
from amqbroker.queues.rates.queue_rate import rate_limit_of

__all__ = ["WHOLE_QUEUE", "rate_limit_of"]
