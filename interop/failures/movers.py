"""Clients that fail over to another broker immediately, each checking a different guarantee.

Whichever node dies, they may be delayed by only a few seconds.
"""

import asyncio
import base64
from collections.abc import Callable
from typing import Any, Final

import aio_pika
import pika

from interop.failures.celery_worker import Worker
from interop.failures.machines import PASSING, Machines, wait_for
from interop.failures.record import Pulse, Record

PERIOD_S: Final = 0.1
RETRY_S: Final = 0.05
CONNECT_S: Final = 3.0
ANSWER_S: Final = 20.0
# If a message to oneself takes longer, the queue may have ended with a broker that was cut off.
ROUND_TRIP_S: Final = 3.0
QUORUM: Final = {"x-queue-type": "quorum"}

ERRORS: Final = (OSError, TimeoutError, RuntimeError, aio_pika.exceptions.AMQPError)


class Mover:
    """What they have in common."""

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        """It begins with this broker."""
        self.record = record
        self.machines = machines
        self.loop = asyncio.get_running_loop()
        self.name = f"{type(self).__name__}-{node}".lower()
        self.pulse = Pulse("", f"{type(self).__name__} that began with {node}", self.loop.time())
        self.is_paused = False
        self.period_s = PERIOD_S
        # It is paused, and has done all that it began.
        self.rests = False
        self.last_error = ""
        self.number = 0
        self._nodes = sorted(machines.network.fronts, key=lambda each: (each != node, each))

    async def run(self) -> None:
        """Connect, work, and go to the next broker, until cancelled."""
        while True:
            try:
                await self.work(self._nodes[0])
            except ERRORS as error:
                self.last_error = repr(error)
            self._nodes.append(self._nodes.pop(0))
            await asyncio.sleep(RETRY_S)

    async def work(self, node: str) -> None:
        """One connection, until it is lost."""
        connection = await aio_pika.connect(self.machines.url(node), timeout=CONNECT_S)
        # A basic.get that aio-pika starts while the connection closes fails only at its timeout.
        closed = self.loop.create_future()
        connection.close_callbacks.add(lambda *_: closed.cancel())
        using = self.loop.create_task(self.use(connection))
        try:
            await asyncio.wait([using, closed], return_when=asyncio.FIRST_COMPLETED)
            if not using.done():
                raise ConnectionError(f"the connection to {node} was closed")
            using.result()
        finally:
            using.cancel()
            closing = asyncio.gather(using, close(connection), return_exceptions=True)
            await asyncio.wait([closing], timeout=1)

    async def use(self, connection: Any) -> None:
        """Do the same again and again. Raises one of ERRORS when the connection is lost."""
        raise NotImplementedError

    async def rest(self) -> None:
        """Wait for the next time."""
        self.pulse.beat(self.loop.time())
        await asyncio.sleep(self.period_s)
        while self.is_paused:
            self.rests = True
            await asyncio.sleep(PERIOD_S)
            self.pulse.rest(self.loop.time())
        self.rests = False

    async def check(self, node: str) -> None:
        """All is quiet: say what is wrong."""

    async def read(self, node: str, queue: str) -> list[int]:
        """All numbers in a queue, which is empty then."""
        found: list[int] = []
        connection = await aio_pika.connect(self.machines.url(node), timeout=ANSWER_S)
        async with connection:
            channel = await connection.channel()
            source = await channel.get_queue(queue, ensure=False)
            while (message := await source.get(no_ack=True, fail=False)) is not None:
                found.append(int(message.body))
        return found


class TransientQueue(Mover):
    """Has a queue of its own that ends with its connection or its broker, and writes to itself. It
    can declare that queue again wherever it goes."""

    async def use(self, connection: Any) -> None:
        channel = await connection.channel()
        queue = await asyncio.wait_for(channel.declare_queue(self.name, exclusive=True), ANSWER_S)
        came: asyncio.Queue[Any] = asyncio.Queue()
        await queue.consume(came.put, no_ack=True)
        while True:
            self.number += 1
            body = str(self.number).encode()
            await channel.default_exchange.publish(aio_pika.Message(body), self.name)
            while (await asyncio.wait_for(came.get(), ROUND_TRIP_S)).body != body:
                pass
            await self.rest()


class Transaction(Mover):
    """Hands messages over from one queue to another. Each is in one of them, whatever fails."""

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self._confirmed: set[int] = set()
        self._queues = (f"{self.name}-in", f"{self.name}-out")

    async def use(self, connection: Any) -> None:
        sender = await connection.channel()
        for name in self._queues:
            await sender.declare_queue(name, durable=True, arguments=QUORUM)
        channel = await connection.channel(publisher_confirms=False)
        source = await channel.get_queue(self._queues[0], ensure=False)
        transaction = channel.transaction()
        await transaction.select()
        while True:
            self.number += 1
            number = self.number
            await sender.default_exchange.publish(_lasting(number), self._queues[0])
            self._confirmed.add(number)
            message = await asyncio.wait_for(source.get(fail=False), ANSWER_S)
            if message is not None:
                moved = _lasting(int(message.body))
                await channel.default_exchange.publish(moved, self._queues[1])
                await message.ack()
                await asyncio.wait_for(transaction.commit(), ANSWER_S)
            await self.rest()

    async def check(self, node: str) -> None:
        found = [number for queue in self._queues for number in await self.read(node, queue)]
        lost = sorted(self._confirmed - set(found))
        if lost:
            self.record.wrong(f"{self.name}: in neither queue: {lost[:5]} of {len(lost)}")
        self._confirmed = set()


class Deleter(Mover):
    """Makes and deletes queues. None of them returns."""

    deleted: set[str]

    async def use(self, connection: Any) -> None:
        channel = await connection.channel()
        self.deleted = getattr(self, "deleted", set())
        while True:
            self.number += 1
            name = f"{PASSING}{self.name}-{self.number}"
            queue = await asyncio.wait_for(
                channel.declare_queue(name, durable=True, arguments=QUORUM), ANSWER_S
            )
            await channel.default_exchange.publish(_lasting(self.number), name)
            await asyncio.wait_for(queue.delete(if_unused=False, if_empty=False), ANSWER_S)
            self.deleted.add(name)
            await self.rest()

    async def check(self, node: str) -> None:
        there = await asyncio.to_thread(self.machines.names, node)
        back = sorted(self.deleted & there)
        if back:
            self.record.wrong(f"{self.name}: deleted, and there again: {back[:5]} of {len(back)}")


class Operator(Mover):
    """Publishes by `ctl publish` with `confirm`. What is confirmed arrives."""

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self._confirmed: set[int] = set()

    async def work(self, node: str) -> None:
        connection = await aio_pika.connect(self.machines.url(node), timeout=CONNECT_S)
        async with connection:
            channel = await connection.channel()
            await channel.declare_queue(self.name, durable=True, arguments=QUORUM)
        while True:
            self.number += 1
            result = await asyncio.to_thread(self._publish, node, self.number)
            if result is None:
                raise OSError(f"no answer from {node}")
            if result["confirmed"]:
                self._confirmed.add(self.number)
            await self.rest()

    def _publish(self, node: str, number: int) -> Any:
        result, _ = self.machines.ask(
            node,
            "publish",
            vhost="/",
            exchange="",
            routing_key=self.name,
            properties={"delivery_mode": 2},
            body_base64=base64.b64encode(b"%d" % number).decode(),
            confirm=True,
        )
        return result

    async def check(self, node: str) -> None:
        lost = sorted(self._confirmed - set(await self.read(node, self.name)))
        if lost:
            self.record.wrong(f"{self.name}: confirmed and lost: {lost[:5]} of {len(lost)}")
        self._confirmed = set()


class CeleryWorker(Mover):
    """A worker with default settings. It does tasks again soon, whoever dies."""

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self.worker = self._start_worker()
        self.rests = True

    def _start_worker(self) -> Worker:
        urls = [self.machines.url(each) for each in self._nodes]
        return Worker(self.name, urls, self.machines.folder)

    def deploy(self) -> None:
        """Replace the worker after a warm shutdown, and wait until the new one has done a task."""
        self.worker.stop()
        size = self.worker.size()
        self.worker = self._start_worker()
        wait_for(lambda: self.worker.size() > size, f"the new {self.name} does a task")

    async def run(self) -> None:
        size = self.worker.size()
        while True:
            await asyncio.sleep(RETRY_S)
            before, size = size, self.worker.size()
            if size > before:
                self.pulse.beat(self.loop.time())


MOVERS: Final[tuple[Callable[[Record, Machines, str], Mover], ...]] = (
    TransientQueue,
    Transaction,
    Deleter,
    Operator,
    CeleryWorker,
)


def _lasting(number: int) -> aio_pika.Message:
    return aio_pika.Message(b"%d" % number, delivery_mode=aio_pika.DeliveryMode.PERSISTENT)


async def close(connection: Any) -> None:
    """Close a connection, whatever its broker does."""
    try:
        await connection.close()
    except (*ERRORS, pika.exceptions.AMQPError):
        pass
