"""Clients that publish with confirms, consume with acks, and reconnect after failures.

Each client is tied to one broker. A publisher sends a message every few milliseconds, and waits for
confirms only if very many are outstanding. A message still unconfirmed when its connection is lost
is not republished, so it may or may not arrive.
"""

import asyncio
import random
from typing import Any, Final

import aio_pika
import pika
from pika.adapters.asyncio_connection import AsyncioConnection

from interop.failures.record import Key, Pulse, Record

PERIOD_S: Final = 0.025
UNCONFIRMED_MAX: Final = 100
PREFETCH: Final = 20
RETRY_S: Final = 0.1
CONNECT_S: Final = 3.0
# Of deliveries, so many are returned.
RETURNED: Final = 0.02


def open_channel(url: str) -> Any:
    """Open a blocking channel on a connection of its own."""
    return pika.BlockingConnection(pika.URLParameters(url)).channel()


class Client:
    """What both libraries have in common."""

    def __init__(self, record: Record, node: str, url: str, queues: list[str], seed: int) -> None:
        self.record = record
        self.url = url
        self.queues = queues
        self.random = random.Random(seed)
        self.loop = asyncio.get_running_loop()
        self.pulse = Pulse(node, f"{type(self).__name__} of {node}", self.loop.time())
        self.is_paused = False
        self.period_s = PERIOD_S
        self.connections = 0
        self.last_error = ""

    async def run(self) -> None:
        """Connect, work, and connect again, until cancelled."""
        while True:
            try:
                await self.work()
            except (OSError, TimeoutError, aio_pika.exceptions.AMQPError) as error:
                self.last_error = repr(error)
            except pika.exceptions.AMQPError as error:
                self.last_error = repr(error)
            await asyncio.sleep(RETRY_S)

    async def work(self) -> None:
        """One connection, until it is lost."""
        raise NotImplementedError


class Publisher(Client):
    """Sends numbered messages to all queues in turns."""

    source = 0
    number = 0
    pending: int = 0

    def begin(self) -> None:
        """There is a new connection."""
        self.connections += 1
        self.source = self.record.new_connection()
        self.number = 0
        self.pending = 0

    def may_send(self) -> bool:
        """Whether it is time for another message."""
        return not self.is_paused and self.pending < UNCONFIRMED_MAX

    def next_message(self) -> tuple[Key, str, bytes]:
        """Its key, queue and body."""
        self.number += 1
        self.pending += 1
        key = (self.source, self.number)
        queue = self.next_queue()
        return key, queue, self.record.publish(key, queue)

    def next_queue(self) -> str:
        return self.random.choice(self.queues)

    def answered(self, key: Key, is_taken: bool) -> None:
        """A confirm, or a refusal."""
        if key[0] == self.source:
            self.pending -= 1
        if is_taken:
            self.record.confirm(key)
            self.pulse.beat(self.loop.time())
        else:
            self.record.refuse(key, self.pulse.name)


class AioPikaPublisher(Publisher):
    """With aio-pika."""

    async def work(self) -> None:
        connection = await aio_pika.connect(self.url, timeout=CONNECT_S)
        waiting: set[asyncio.Task[None]] = set()
        try:
            channel = await asyncio.wait_for(connection.channel(), CONNECT_S)
            self.begin()
            while not connection.is_closed and not channel.is_closed:
                if self.may_send():
                    task = self.loop.create_task(self._publish(channel, *self.next_message()))
                    waiting.add(task)
                    task.add_done_callback(waiting.discard)
                await asyncio.sleep(self.period_s)
        finally:
            for task in waiting:
                task.cancel()
            await _close(connection)

    async def _publish(self, channel: Any, key: Key, queue: str, body: bytes) -> None:
        message = aio_pika.Message(body, delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
        try:
            await channel.default_exchange.publish(message, routing_key=queue)
        except aio_pika.exceptions.PublishError:
            self.record.wrong(f"{key} was returned: {queue} is not there")
        except aio_pika.exceptions.DeliveryError:
            self.answered(key, False)
        except OSError, RuntimeError, aio_pika.exceptions.AMQPError:
            # The connection is lost.
            pass
        else:
            self.answered(key, True)


class AioPikaConsumer(Client):
    """With aio-pika."""

    async def work(self) -> None:
        connection = await aio_pika.connect(self.url, timeout=CONNECT_S)
        try:
            async with asyncio.timeout(CONNECT_S * 4):
                channel = await connection.channel()
                await channel.set_qos(prefetch_count=PREFETCH)
                for name in self.queues:
                    queue = await channel.get_queue(name, ensure=False)
                    await queue.consume(Taker(self, name).take)
            self.connections += 1
            lost = asyncio.Event()
            connection.close_callbacks.add(lambda *_: lost.set())
            channel.close_callbacks.add(lambda *_: lost.set())
            if not connection.is_closed and not channel.is_closed:
                await lost.wait()
        finally:
            await _close(connection)


class Taker:
    """Takes what comes from one queue on one channel of aio-pika."""

    def __init__(self, client: Client, queue: str) -> None:
        self._client = client
        self._queue = queue
        self._last: dict[int, int] = {}

    async def take(self, message: Any) -> None:
        """One delivery."""
        client = self._client
        redelivered = bool(message.redelivered)
        key = client.record.deliver(message.body, self._queue, redelivered, self._last)
        client.pulse.beat(client.loop.time())
        try:
            if client.random.random() < RETURNED:
                await message.nack(requeue=True)
            else:
                await message.ack()
                client.record.finish(key, client.loop.time())
        except OSError, RuntimeError, aio_pika.exceptions.AMQPError:
            # The connection is lost: it comes again.
            pass


async def _close(connection: Any) -> None:
    """Do not wait long for a broker that may be dead."""
    try:
        async with asyncio.timeout(1):
            await connection.close()
    except OSError, TimeoutError, RuntimeError, aio_pika.exceptions.AMQPError:
        pass


class _Pika(Client):
    """One connection of pika, whose callbacks tell how it goes."""

    _closed: asyncio.Future[None]

    async def work(self) -> None:
        self._closed = self.loop.create_future()
        parameters = pika.URLParameters(self.url)
        parameters.socket_timeout = parameters.stack_timeout = CONNECT_S
        connection = AsyncioConnection(
            parameters,
            on_open_callback=lambda opened: opened.channel(on_open_callback=self._opened),
            on_open_error_callback=lambda _, error: self._lost(error),
            on_close_callback=lambda _, error: self._lost(error),
            custom_ioloop=self.loop,
        )
        try:
            await self._closed
        finally:
            if connection.is_open:
                connection.close()

    def _lost(self, error: BaseException) -> None:
        self.last_error = repr(error)
        if not self._closed.done():
            self._closed.set_result(None)

    def _opened(self, channel: Any) -> None:
        channel.add_on_close_callback(lambda _, error: self._lost(error))
        self.connections += 1
        self.opened(channel)

    def opened(self, channel: Any) -> None:
        """There is a channel."""
        raise NotImplementedError


class PikaPublisher(_Pika, Publisher):
    """With pika."""

    exchange = ""
    is_mandatory = False

    def opened(self, channel: Any) -> None:
        self.begin()
        waiting: dict[int, Key] = {}
        channel.confirm_delivery(lambda frame: self._confirmed(waiting, frame.method))
        self._send(channel, waiting, self.source)

    def _send(self, channel: Any, waiting: dict[int, Key], source: int) -> None:
        if not channel.is_open or source != self.source:
            return
        if self.may_send():
            key, queue, body = self.next_message()
            waiting[key[1]] = key
            properties = pika.BasicProperties(delivery_mode=2)
            channel.basic_publish(self.exchange, queue, body, properties, self.is_mandatory)
        self.loop.call_later(self.period_s, self._send, channel, waiting, source)

    def _confirmed(self, waiting: dict[int, Key], method: Any) -> None:
        if not isinstance(method, pika.spec.Basic.Ack | pika.spec.Basic.Nack):
            return
        is_taken = isinstance(method, pika.spec.Basic.Ack)
        tag = method.delivery_tag
        if tag not in waiting:
            self.record.wrong(f"{method} is for none that waits")
        # While a leader is in trouble its publishes are answered behind later ones.
        for number in [each for each in waiting if each == tag or (method.multiple and each < tag)]:
            self.answered(waiting.pop(number), is_taken)


class PikaConsumer(_Pika):
    """With pika. It acknowledges several messages at once."""

    def opened(self, channel: Any) -> None:
        channel.basic_qos(prefetch_count=PREFETCH)
        for queue in self.queues:
            taken = PikaTaker(self, queue)
            channel.basic_consume(queue, taken.take)


class PikaTaker:
    """Takes what comes from one queue on one channel of pika."""

    def __init__(self, client: Client, queue: str) -> None:
        self._client = client
        self._queue = queue
        self._last: dict[int, int] = {}

    def take(self, channel: Any, method: Any, _properties: Any, body: bytes) -> None:
        """One delivery."""
        client = self._client
        key = client.record.deliver(body, self._queue, method.redelivered, self._last)
        client.pulse.beat(client.loop.time())
        if client.random.random() < RETURNED:
            channel.basic_nack(method.delivery_tag, requeue=True)
        else:
            channel.basic_ack(method.delivery_tag)
            client.record.finish(key, client.loop.time())
