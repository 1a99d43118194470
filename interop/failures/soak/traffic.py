"""The clients that the soak test adds to those of the fault runs: a stream and two links."""

import asyncio
from contextlib import suppress
from typing import Any, Final

import aio_pika

from interop.failures.features import ONCE, Republisher, wait_closed
from interop.failures.movers import ANSWER_S, CONNECT_S, ERRORS, QUORUM, RETRY_S, Mover, close
from interop.failures.network import BROKERS
from interop.failures.promises import check_all_there
from interop.failures.record import Record
from interop.failures.soak.cluster import SecureMachines

# The stream keeps a few minutes of messages, so that its retention runs throughout the test.
STREAM: Final = {"x-queue-type": "stream", "x-max-length-bytes": 8 << 20}
STREAM_BATCH: Final = 5
STREAM_BODY_BYTES: Final = 1024
STREAM_PREFETCH: Final = 200
RECONNECT_DELAY_S: Final = 0.5
# The default of 100,000 ids would take five hours to reach, and look like a leak until then.
LINK_IDS: Final = {"x-link-ids": True, "x-cache-size": 3000}


class BoundedStream(Mover):
    """Writes to a stream with a size limit. One consumer must see every offset, in order."""

    def __init__(self, record: Record, machines: SecureMachines, node: str) -> None:
        super().__init__(record, machines, node)
        self.confirmed_count = 0
        self._is_declared = asyncio.Event()
        # The numbers that were confirmed, and those that were received, since the last check.
        self._confirmed: set[int] = set()
        self._received: set[int] = set()
        self._has_received = asyncio.Event()
        self._next_offset = 0

    async def run(self) -> None:
        await asyncio.gather(super().run(), self._keep_consuming())

    async def use(self, connection: Any) -> None:
        channel = await connection.channel()
        await channel.declare_queue(self.name, durable=True, arguments=STREAM, timeout=ANSWER_S)
        self._is_declared.set()
        while True:
            numbers = range(self.number, self.number + STREAM_BATCH)
            self.number += STREAM_BATCH
            await asyncio.gather(*(self._publish(channel, number) for number in numbers))
            await self.rest()

    async def _publish(self, channel: Any, number: int) -> None:
        message = aio_pika.Message(str(number).ljust(STREAM_BODY_BYTES).encode())
        await channel.default_exchange.publish(message, self.name, timeout=ANSWER_S)
        self._confirmed.add(number)
        self.confirmed_count += 1

    async def _keep_consuming(self) -> None:
        await self._is_declared.wait()
        while True:
            for node in BROKERS:
                with suppress(*ERRORS):
                    await self._consume(node)
                await asyncio.sleep(RETRY_S)

    async def _consume(self, node: str) -> None:
        connection = await aio_pika.connect(self.machines.url(node), timeout=CONNECT_S)
        try:
            async with asyncio.timeout(ANSWER_S):
                channel = await connection.channel(publisher_confirms=False)
                await channel.set_qos(prefetch_count=STREAM_PREFETCH)
                queue = await channel.get_queue(self.name, ensure=False)
                await queue.consume(self._take, arguments={"x-stream-offset": self._next_offset})
            await wait_closed(channel, None)
        finally:
            await asyncio.wait([self.loop.create_task(close(connection))], timeout=1)

    async def _take(self, message: Any) -> None:
        offset = message.headers["x-stream-offset"]
        if offset != self._next_offset:
            self.record.wrong(f"{self.name}: got offset {offset} instead of {self._next_offset}")
        self._next_offset = offset + 1
        self._received.add(int(message.body))
        self._has_received.set()
        with suppress(*ERRORS):
            await message.ack()

    async def check(self, node: str) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                while not self._confirmed <= self._received:
                    self._has_received.clear()
                    await self._has_received.wait()
        check_all_there(self.record, self.name, self._confirmed, self._received)
        self._confirmed, self._received = set(), set()


class Linked(Republisher):
    """Publishes to a queue from which a link, connected with TLS, supplies the workers' queue."""

    machines: SecureMachines

    def queues(self) -> dict[str, dict[str, Any]]:
        return {self.name: QUORUM | LINK_IDS, self.targets()[0]: ONCE | LINK_IDS}

    def targets(self) -> list[str]:
        return [f"{self.name}-source"]

    def definitions(self) -> dict[str, object]:
        """Return the link's definitions, as the body to put to each path of the HTTP API."""
        raise NotImplementedError

    async def declare(self, channel: Any) -> None:
        # The queues come first, because a link would declare a missing one with other arguments.
        await super().declare(channel)
        if self.number == 0:
            for path, body in self.definitions().items():
                await asyncio.to_thread(self.machines.request, BROKERS[0], "PUT", path, body)

    async def process(self, channel: Any, node: str, message: Any) -> None:
        await self.finish(message)


class Shovelled(Linked):
    """The link is a shovel."""

    def definitions(self) -> dict[str, object]:
        shovel = {
            "src-uri": self.machines.link_uris(),
            "src-queue": self.targets()[0],
            "src-predeclared": True,
            "dest-uri": "amqp://",
            "dest-queue": self.name,
            "dest-predeclared": True,
            "reconnect-delay": RECONNECT_DELAY_S,
        }
        return {f"parameters/shovel/%2F/{self.name}": {"value": shovel}}


class Federated(Linked):
    """The workers' queue is federated."""

    def definitions(self) -> dict[str, object]:
        upstream = {
            "uri": self.machines.link_uris(),
            "queue": self.targets()[0],
            "reconnect-delay": RECONNECT_DELAY_S,
        }
        policy = {"pattern": f"^{self.name}$", "definition": {"federation-upstream": self.name}}
        return {
            f"parameters/federation-upstream/%2F/{self.name}": {"value": upstream},
            f"policies/%2F/{self.name}": policy,
        }
