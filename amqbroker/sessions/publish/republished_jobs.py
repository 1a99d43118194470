"""Recognizes a worker that republishes its own job to a queue whose ids last until finished.

The worker has yet to acknowledge the job, so the queue still holds its id. Dropping the new message
would end the job with that acknowledgement. The queue therefore accepts it, if the publishing
channel holds the original of the id (queues/deduplication/until_finished.py). The successor then
becomes the original, so two workers with copies of one job create one successor, not two or none.

The other channels of the connection are ordinary publishers. Many applications publish and consume
on one connection, and their jobs would otherwise not be deduplicated once they are prefetched.
"""

from typing import TYPE_CHECKING

from mypy_extensions import i64

from amqbroker.queues.feature import SUCCESSOR

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.deduplication.public import DeduplicationCache
    from amqbroker.sessions.channel import Channel


def successor_flag(channel: Channel | None, cache: DeduplicationCache, message: Message) -> i64:
    """Return SUCCESSOR if the channel holds the original of this message, and otherwise 0."""
    original = None if channel is None else cache.original_of(message)
    if channel is None or original is None:
        return 0
    line_id, index = original
    if channel.unacked.has_message(line_id, index):
        return SUCCESSOR
    transaction = channel.transaction
    is_settled = transaction is not None and transaction.settles_message(line_id, index)
    return SUCCESSOR if is_settled else 0
