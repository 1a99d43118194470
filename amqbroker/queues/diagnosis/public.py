"""The public interface of queue diagnosis."""

from amqbroker.queues.diagnosis.failures import REPEATS_MIN, Failures, fate_of
from amqbroker.queues.diagnosis.holds import Hold, Holds

__all__ = ["REPEATS_MIN", "Failures", "Hold", "Holds", "fate_of"]
