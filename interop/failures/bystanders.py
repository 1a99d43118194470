"""Ordinary applications that never reconnect, and so must notice nothing but a wait."""

import asyncio
from typing import Any, Final

from interop.failures.clients import PREFETCH, PikaConsumer, PikaPublisher

JOB_S: Final = 1.0
STANDBY_RETRY_S: Final = 0.5


class Worker(PikaConsumer):
    """The only consumer of its queue. It acknowledges each job after `JOB_S`."""

    is_alone, is_exclusive, auto_ack = True, False, False
    held = 0
    _last = (0, 0)

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.consuming = asyncio.Event()

    def opened(self, channel: Any) -> None:
        channel.add_on_cancel_callback(lambda _: channel.is_open and self.noticed("basic.cancel"))
        channel.basic_qos(prefetch_count=PREFETCH)
        options = {"auto_ack": self.auto_ack, "exclusive": self.is_exclusive}
        channel.basic_consume(
            self.queues[0], self._take, **options, callback=lambda _: self.consuming.set()
        )

    def noticed(self, event: str) -> None:
        self.record.wrong(f"{self.queues[0]}: {self.pulse.name} got {event}")

    def _take(self, channel: Any, method: Any, _properties: Any, body: bytes) -> None:
        key = self.record.deliver(body, self.queues[0], method.redelivered, {})
        if key in self.record.sent and self.record.sent[key].came > 1:
            self.noticed(f"{key} again")
        elif self.is_alone and key < self._last:
            self.noticed(f"{key} after {self._last}")
        self._last = key
        self.pulse.beat(self.loop.time())
        if not self.auto_ack:
            self.held += 1
            self.loop.call_later(JOB_S, self._finish, channel, method.delivery_tag)

    def _finish(self, channel: Any, tag: int) -> None:
        self.held -= 1
        if channel.is_open:
            channel.basic_ack(tag)


class Colleague(Worker):
    is_alone = False


class Exclusive(Worker):
    is_exclusive = True


class Standby(Worker):
    """Keeps trying to replace an exclusive consumer."""

    def opened(self, channel: Any) -> None:
        def subscribe(attempt: Any) -> None:
            attempt.add_on_close_callback(
                lambda *_: self.loop.call_later(STANDBY_RETRY_S, self.opened, channel)
            )
            attempt.basic_consume(
                self.queues[0],
                self._take,
                exclusive=True,
                callback=lambda _: self.noticed("consume-ok"),
            )

        self.pulse.beat(self.loop.time())
        if channel.is_open:
            channel.connection.channel(on_open_callback=subscribe)


class Subscriber(Worker):
    auto_ack = True


class Caller(Subscriber):
    """Receives the replies to its calls in an exclusive queue."""

    def opened(self, channel: Any) -> None:
        channel.queue_declare(self.queues[0], exclusive=True)
        super().opened(channel)


class Server(Worker, PikaPublisher):
    """Answers each call in its first queue with a mandatory reply to its second."""

    is_mandatory = True

    def opened(self, channel: Any) -> None:
        channel.add_on_return_callback(lambda *_: self.noticed("basic.return"))
        Worker.opened(self, channel)
        PikaPublisher.opened(self, channel)

    def may_send(self) -> bool:
        return self.number < self._last[1]

    def next_queue(self) -> str:
        return self.queues[1]


class Declarer(PikaPublisher):
    """Declares its non-durable queue before each publish."""

    _asked = _declared = 0

    def opened(self, channel: Any) -> None:
        self._channel = channel
        super().opened(channel)

    def may_send(self) -> bool:
        if self._asked == self.number:
            self._asked += 1
            self._channel.queue_declare(self.queues[0], callback=self._on_declared)
        return self._declared > self.number and super().may_send()

    def _on_declared(self, _frame: Any) -> None:
        self._declared += 1
