"""Clients of a stream, checked like those of the simulation (tests/sim/streams/history.py).

One publisher fails over between the brokers. Each broker has a consumer without a name, which
resumes after its last offset, and a consumer with a name that all three share.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

import aio_pika

from interop.failures.features import PREFETCH, numbered, wait_closed
from interop.failures.machines import Machines
from interop.failures.movers import ANSWER_S, CONNECT_S, ERRORS, PERIOD_S, RETRY_S, Mover, close
from interop.failures.network import BROKERS
from interop.failures.record import Record
from tests.sim.streams.history import FIRST, History, Subscription

NAME: Final = "billing"
# The number of messages that the publisher sends before it waits for their confirms.
BATCH: Final = 3


class Streaming(Mover):
    """Publishes numbers to a stream, and runs the consumers."""

    deduplicates = False

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self.history = History(self.name, deduplicates=self.deduplicates)
        self._is_declared = asyncio.Event()
        self._unconfirmed: list[int] = []
        # The last offset that the consumer without a name has received on each broker.
        self._last_offsets = dict.fromkeys(BROKERS, -1)

    async def run(self) -> None:
        consumers = (self._keep_consuming(node, name) for node in BROKERS for name in ("", NAME))
        await asyncio.gather(super().run(), *consumers)

    async def use(self, connection: Any) -> None:
        channel = await connection.channel()
        arguments = {"x-queue-type": "stream", "x-message-deduplication": self.deduplicates}
        await channel.declare_queue(self.name, durable=True, arguments=arguments, timeout=ANSWER_S)
        self._is_declared.set()
        while True:
            if not self._unconfirmed:
                self._unconfirmed = [self.number + 1 + each for each in range(BATCH)]
                self.number += BATCH
            await asyncio.gather(*(self._publish(channel, number) for number in self._unconfirmed))
            self._unconfirmed = []
            await self.rest()

    async def _publish(self, channel: Any, number: int) -> None:
        message = numbered(number)
        self.history.published(message.body, connection=channel)
        await channel.default_exchange.publish(message, self.name, timeout=ANSWER_S)
        self.history.confirmed(message.body)

    async def _keep_consuming(self, node: str, name: str) -> None:
        await self._is_declared.wait()
        while True:
            with suppress(*ERRORS):
                connection = await aio_pika.connect(self.machines.url(node), timeout=CONNECT_S)
                try:
                    start = FIRST if name else self._last_offsets[node] + 1
                    subscription = Subscription(start, name=name)
                    channel = await self._subscribe(connection, subscription, node)
                    await wait_closed(channel, None)
                finally:
                    await asyncio.wait([self.loop.create_task(close(connection))], timeout=1)
            await asyncio.sleep(RETRY_S)

    async def _subscribe(self, connection: Any, subscription: Subscription, node: str = "") -> Any:
        """Start a consumer, and return its channel."""
        arguments = {"x-stream-offset": subscription.start}
        if subscription.name:
            arguments["x-stream-consumer-name"] = subscription.name
        channel = await asyncio.wait_for(connection.channel(publisher_confirms=False), ANSWER_S)
        await channel.set_qos(prefetch_count=PREFETCH if node else 1000, timeout=ANSWER_S)
        queue = await channel.get_queue(self.name, ensure=False)
        self.history.started(subscription)
        take = partial(self._take, subscription, node)
        await queue.consume(take, arguments=arguments, timeout=ANSWER_S)
        return channel

    async def _take(self, subscription: Subscription, node: str, message: Any) -> None:
        offset = message.headers["x-stream-offset"]
        with self._reporting():
            self.history.delivered(subscription, offset, message.body)
        if node and not subscription.name:
            self._last_offsets[node] = offset
        self.history.settled(subscription, offset)
        with suppress(*ERRORS):
            await message.ack()

    async def check(self, node: str) -> None:
        """Read the whole stream, wait for all consumers to reach its end, and check the history."""
        history, audit = self.history, Subscription(FIRST)
        async with await aio_pika.connect(self.machines.url(node), timeout=ANSWER_S) as connection:
            channel = await self._subscribe(connection, audit)
            found = (await channel.declare_queue(self.name, passive=True)).declaration_result
            read, deadline = 0, self.loop.time() + ANSWER_S
            while behind := self._consumers_behind(audit, found.message_count):
                # The stream grows throughout the run, and so does the time needed to read it.
                if len(audit.deliveries) > read:
                    read, deadline = len(audit.deliveries), self.loop.time() + ANSWER_S
                if self.loop.time() > deadline:
                    self.record.wrong(
                        f"{self.name}: {behind} did not reach the end; the audit read {read} of "
                        f"{found.message_count} messages"
                    )
                    # An incomplete read cannot show that a message is lost.
                    return
                await asyncio.sleep(PERIOD_S)
        with self._reporting():
            history.check([offset for _, offset in audit.deliveries])

    def _consumers_behind(self, audit: Subscription, count: int) -> list[str]:
        """Return the consumers that have not received the last of `count` messages."""
        if len(audit.deliveries) < count or not count:
            return ["a new consumer"]
        _, last = audit.deliveries[-1]
        behind = [f"the consumer on {node}" for node, at in self._last_offsets.items() if at < last]
        return behind if (NAME, last) in self.history.settled_at else [*behind, NAME]

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        """Record a guarantee that the block finds violated."""
        try:
            yield
        except AssertionError as error:
            self.record.wrong(str(error))


class DeduplicatedStreaming(Streaming):
    """The same with deduplication, so that each number has exactly one offset."""

    deduplicates = True


STREAMS: Final = (Streaming, DeduplicatedStreaming)
