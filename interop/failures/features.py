"""Clients that use deduplication, message groups, retries and transactions.

Each has its own quorum queues, and fails over to the next broker when it loses its connection.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import aio_pika

from interop.failures.machines import Machines
from interop.failures.movers import (
    ANSWER_S,
    CONNECT_S,
    ERRORS,
    PERIOD_S,
    QUORUM,
    RETRY_S,
    Mover,
    close,
)
from interop.failures.network import BROKERS
from interop.failures.promises import (
    Deliveries,
    Groups,
    Retries,
    check_all_there,
    check_exactly_once,
)
from interop.failures.record import Record

ONCE: Final = {**QUORUM, "x-message-deduplication": True}
PREFETCH: Final = 10
# Every so many messages a publisher repeats one that was confirmed.
REPEAT_EVERY: Final = 5
GROUPS: Final = 4
# Every so many messages a worker keeps its group for longer than a node may be silent.
SLOW_EVERY: Final = 61
SLOW_S: Final = 4.0
RETRY_DELAY_MS: Final = 200
DELIVERY_LIMIT: Final = 2


def numbered(number: int) -> aio_pika.Message:
    """A persistent message whose id and group follow from its number."""
    headers: dict[str, Any] = {"x-deduplication-header": number, "group": number % GROUPS}
    return aio_pika.Message(
        b"%d" % number, headers=headers, delivery_mode=aio_pika.DeliveryMode.PERSISTENT
    )


async def wait_closed(channel: Any, seconds: float | None) -> None:
    """Wait until a channel is closed, but no longer than these seconds."""
    closed = asyncio.Event()

    def on_close(*_: object) -> None:
        closed.set()

    channel.close_callbacks.add(on_close)
    if not channel.is_closed:
        with suppress(TimeoutError):
            await asyncio.wait_for(closed.wait(), seconds)
    channel.close_callbacks.discard(on_close)


class Republisher(Mover):
    """Publishes each number until it is confirmed. A worker on each broker processes them."""

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self.deliveries = Deliveries(record, self.name)
        # The numbers that were confirmed since the last check.
        self.confirmed: set[int] = set()
        self._is_declared = asyncio.Event()

    def queues(self) -> dict[str, dict[str, Any]]:
        """The arguments of its queues, by name. Workers consume from the queue `name`."""
        raise NotImplementedError

    def targets(self) -> list[str]:
        """The queues that it publishes to."""
        return [self.name]

    async def process(self, channel: Any, node: str, message: Any) -> None:
        """Process one delivery, as the worker on this broker."""
        raise NotImplementedError

    async def run(self) -> None:
        await asyncio.gather(super().run(), *(self._keep_working(node) for node in BROKERS))

    async def declare(self, channel: Any) -> None:
        """Declare its queues."""
        for name, arguments in self.queues().items():
            await channel.declare_queue(name, durable=True, arguments=arguments, timeout=ANSWER_S)

    async def message_for(self, number: int) -> aio_pika.Message:
        """Prepare the next publish, and return its message."""
        return numbered(number)

    async def use(self, connection: Any) -> None:
        channel = await connection.channel()
        await self.declare(channel)
        self._is_declared.set()
        while True:
            number = self.number + 1
            message = await self.message_for(number)
            for name in self.targets() * (1 if number % REPEAT_EVERY else 2):
                await channel.default_exchange.publish(message, name, timeout=ANSWER_S)
            self.number = number
            self.confirmed.add(number)
            await self.rest()

    async def _keep_working(self, node: str) -> None:
        await self._is_declared.wait()
        while True:
            with suppress(*ERRORS):
                connection = await aio_pika.connect(self.machines.url(node), timeout=CONNECT_S)
                try:
                    await self._work_on(connection, node)
                finally:
                    await asyncio.wait([self.loop.create_task(close(connection))], timeout=1)
            await asyncio.sleep(RETRY_S)

    async def _work_on(self, connection: Any, node: str) -> None:
        channel = await asyncio.wait_for(connection.channel(publisher_confirms=False), ANSWER_S)
        await channel.set_qos(prefetch_count=PREFETCH, timeout=ANSWER_S)
        queue = await channel.get_queue(self.name, ensure=False)
        await queue.consume(await self.consumer(channel, node), timeout=ANSWER_S)
        await wait_closed(channel, None)

    async def consumer(self, channel: Any, node: str) -> Callable[[Any], Awaitable[None]]:
        """The callback for the deliveries of a new channel."""
        return partial(self._take, channel, node)

    async def _take(self, channel: Any, node: str, message: Any) -> None:
        self.deliveries.deliver(int(message.body), bool(message.redelivered))
        # Without its connection the message comes again.
        with suppress(*ERRORS):
            await self.process(channel, node, message)

    async def finish(self, message: Any) -> None:
        """Acknowledge a message."""
        self.deliveries.done.add(int(message.body))
        await message.ack()

    async def check(self, node: str) -> None:
        confirmed, self.confirmed = self.confirmed, set()
        deadline = self.loop.time() + ANSWER_S
        finished = await self.finished(node)
        while not confirmed <= finished and self.loop.time() < deadline:
            await asyncio.sleep(PERIOD_S)
            finished = await self.finished(node)
        check_all_there(self.record, self.name, confirmed, finished)
        await self.check_results(node, confirmed)

    async def finished(self, node: str) -> set[int]:
        """The numbers that need no more work."""
        return self.deliveries.done

    async def check_results(self, node: str, confirmed: set[int]) -> None:
        """Check its other queues, when all these numbers were processed."""


class Deduplicating(Republisher):
    """Each id is delivered once without `redelivered`, and is once in a queue without consumers."""

    def queues(self) -> dict[str, dict[str, Any]]:
        return dict.fromkeys(self.targets(), ONCE)

    def targets(self) -> list[str]:
        return [self.name, f"{self.name}-kept"]

    async def process(self, channel: Any, node: str, message: Any) -> None:
        await self.finish(message)

    async def check_results(self, node: str, confirmed: set[int]) -> None:
        kept = self.targets()[1]
        check_exactly_once(self.record, kept, confirmed, await self.read(node, kept))


class Grouped(Republisher):
    """The messages of a group are processed in order, and by one worker at a time."""

    deliveries: Groups

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self.deliveries = Groups(record, self.name, GROUPS)

    def queues(self) -> dict[str, dict[str, Any]]:
        return {self.name: {**ONCE, "x-group-header": "group"}}

    async def process(self, channel: Any, node: str, message: Any) -> None:
        number = int(message.body)
        self.deliveries.begin(number, node)
        try:
            await wait_closed(channel, RETRY_S if number % SLOW_EVERY else SLOW_S)
        finally:
            self.deliveries.end(number, node)
        if not channel.is_closed:
            await self.finish(message)


class Retrying(Republisher):
    """Workers fail up to three times. Each message is processed or becomes a dead letter."""

    deliveries: Retries

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self.deliveries = Retries(record, self.name, RETRY_DELAY_MS / 1000, DELIVERY_LIMIT)
        self._dead_queue = f"{self.name}-dead"
        self._dead: set[int] = set()

    def queues(self) -> dict[str, dict[str, Any]]:
        retries = {
            "x-delayed-retry-type": "all",
            "x-delayed-retry-min": RETRY_DELAY_MS,
            "x-delivery-limit": DELIVERY_LIMIT,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": self._dead_queue,
        }
        return {self._dead_queue: QUORUM, self.name: {**ONCE, **retries}}

    async def process(self, channel: Any, node: str, message: Any) -> None:
        number, returns = int(message.body), message.headers.get("x-delivery-count", 0)
        self.deliveries.attempt(number, returns, self.loop.time())
        if returns < number % (DELIVERY_LIMIT + 2):
            self.deliveries.reject(number, self.loop.time())
            await message.reject(requeue=True)
        else:
            await self.finish(message)

    async def finished(self, node: str) -> set[int]:
        self._dead.update(await self.read(node, self._dead_queue))
        return self.deliveries.done | self._dead


class ExactlyOnce(Republisher):
    """Workers acknowledge their input and publish their output in one transaction. The output
    queue deduplicates, so it has each number exactly once."""

    def queues(self) -> dict[str, dict[str, Any]]:
        return dict.fromkeys((self.name, f"{self.name}-out"), ONCE)

    async def consumer(self, channel: Any, node: str) -> Callable[[Any], Awaitable[None]]:
        await channel.transaction().select(timeout=ANSWER_S)
        take, lock = await super().consumer(channel, node), asyncio.Lock()

        async def one_at_a_time(message: Any) -> None:
            async with lock:
                await take(message)

        return one_at_a_time

    async def process(self, channel: Any, node: str, message: Any) -> None:
        number = int(message.body)
        await channel.default_exchange.publish(numbered(number), f"{self.name}-out")
        await message.ack()
        # The commit may take effect although its answer is lost.
        self.deliveries.done.add(number)
        await (await channel.get_underlay_channel()).tx_commit()

    async def check_results(self, node: str, confirmed: set[int]) -> None:
        queue, found = f"{self.name}-out", []
        deadline = self.loop.time() + ANSWER_S
        while not confirmed <= set(found) and self.loop.time() < deadline:
            found += await self.read(node, queue)
        check_exactly_once(self.record, queue, confirmed, found)


FEATURES: Final = (Deduplicating, Grouped, Retrying, ExactlyOnce)
