"""Finds out whether a link without `x-stream-offset` reads a stream.

Such a link would skip messages whenever it subscribes again. AMQP does not report a queue's type,
so a remote source is asked with a *probe*: a consumer that every type refuses, each in its own
words. The source logs that refusal, so the probe is sent only once a message has had an offset.
That header alone is no proof, because a message keeps it when a shovel copies it to a queue.
"""

from amqbroker.core.broker import Broker
from amqbroker.errors import PRECONDITION_FAILED
from amqbroker.queues.streams.public import STREAM_TYPE
from amqbroker.transfer.relay.connection import PROBE_TAG
from amqbroker.transfer.relay.scripts import RefusedError, Script
from amqbroker.transfer.relay.spec import LinkSpec, Peer, local_queue
from amqbroker.transfer.relay.stream_position import STREAM_OFFSET, StreamPosition
from amqbroker.wire import methods as m


def reads_local_stream(broker: Broker, spec: LinkSpec) -> bool:
    """Return whether the source of a link is a stream of this broker."""
    queue = local_queue(broker, spec.source)
    return queue is not None and queue.type is STREAM_TYPE


def detect_stream(
    broker: Broker, spec: LinkSpec, source: Peer, position: StreamPosition
) -> Script[bool]:
    """Return whether the source is known to be a stream. If it is not, forget `position`."""
    name, is_stream = spec.source.queue, False
    if source.uri.is_local:
        is_stream = reads_local_stream(broker, spec)
    elif position.offset is not None and source.can_quote(name):
        try:
            # A stream misses the prefetch count, and other types do not accept the argument.
            yield m.BasicConsume(
                queue=name, consumer_tag=PROBE_TAG, arguments={STREAM_OFFSET: "next"}
            )
        except RefusedError as error:
            if error.code != PRECONDITION_FAILED:
                raise
            is_stream = "prefetch count is not set" in str(error)
        else:
            # Closing the connection returns any messages that the probe has been sent.
            position.forget()
            raise RefusedError(0, f"if '{name}' is a stream, set {STREAM_OFFSET}")
    if not is_stream:
        position.forget()
    return is_stream
