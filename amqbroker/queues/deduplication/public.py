"""The public interface of deduplication."""

from amqbroker.queues.deduplication.cache import DeduplicationCache, deduplication_of
from amqbroker.queues.deduplication.late_acks import LateAckGuards
from amqbroker.queues.deduplication.message_ids import is_exempt

__all__ = ["DeduplicationCache", "LateAckGuards", "deduplication_of", "is_exempt"]
