"""How a stream responds to the events of its queue. Every replica has a `Stream`."""

from typing import final, override

from amqbroker.queues import events
from amqbroker.queues.feature import Feature, Usage
from amqbroker.queues.queue import Queue
from amqbroker.queues.streams.stream import stream_of


@final
class Streaming(Feature):
    """Streams. One is recovered with its messages, and reads its limits anew for each upkeep."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        stream = stream_of(queue)
        if stream is None:
            return
        match event:
            case events.LogOpened():
                stream.log_opened()
            case events.Saving():
                stream.flush()
            case events.Ended():
                stream.step_down()
            case events.Deleting():
                stream.close()
            case (
                events.RulesChanged()
                | events.Started()
                | events.ClockJumped()
                | events.Purged()
                | events.Damaged()
                | events.TransientStored()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        if queue.stream is not None:
            usage.messages += queue.stream.count()
            usage.body_bytes += queue.stream.body_bytes()

    @override
    def needs_watching(self, queue: Queue) -> bool:
        return queue.stream is not None
