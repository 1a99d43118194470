"""A client whose queues hold each deduplication id until its message is finished."""

import asyncio
from typing import Any, Final

import aio_pika

from interop.failures.machines import Machines
from interop.failures.movers import ANSWER_S, QUORUM, Mover
from interop.failures.record import Record

UNIQUE: Final = {
    **QUORUM,
    "x-message-deduplication": True,
    "x-deduplication-mode": "until-finished",
}
CHAIN_COUNT: Final = 5
# The number of rounds for which the same job is published to the queue without a worker.
REPEATS: Final = 10


class UniqueJobs(Mover):
    """Repeats jobs in one queue, which must keep each once. In another, it republishes each job
    together with its acknowledgement, and no job may die out.
    """

    def __init__(self, record: Record, machines: Machines, node: str) -> None:
        super().__init__(record, machines, node)
        self._parked, self._chains = f"{self.name}-parked", f"{self.name}-chains"
        # The jobs that each queue has confirmed since the last check.
        self._confirmed: dict[str, set[int]] = {self._parked: set(), self._chains: set()}

    async def use(self, connection: Any) -> None:
        async with asyncio.timeout(ANSWER_S):
            sender = await connection.channel()
            for name in self._confirmed:
                await sender.declare_queue(name, durable=True, arguments=UNIQUE)
            worker = await connection.channel(publisher_confirms=False)
            source = await worker.get_queue(self._chains, ensure=False)
            transaction = worker.transaction()
            await transaction.select()
        while True:
            self.number += 1
            async with asyncio.timeout(ANSWER_S):
                await self._publish(sender, self._parked, self.number // REPEATS % 100)
                for job in set(range(CHAIN_COUNT)) - self._confirmed[self._chains]:
                    await self._publish(sender, self._chains, job)
                if (message := await source.get(fail=False)) is not None:
                    await worker.default_exchange.publish(_job(int(message.body)), self._chains)
                    await message.ack()
                    await transaction.commit()
            await self.rest()

    async def _publish(self, channel: Any, queue: str, job: int) -> None:
        await channel.default_exchange.publish(_job(job), queue)
        self._confirmed[queue].add(job)

    async def check(self, node: str) -> None:
        for queue, confirmed in self._confirmed.items():
            expected = set(confirmed)
            confirmed.clear()
            found = await self.read(node, queue)
            if lost := expected - set(found):
                self.record.wrong(f"{queue}: the jobs {sorted(lost)} are lost")
            # A failure between a commit's publish and its acknowledgement leaves both messages.
            if queue == self._parked and len(found) > len(set(found)):
                self.record.wrong(f"{queue}: a job is queued twice in {sorted(found)}")


def _job(job: int) -> aio_pika.Message:
    headers: dict[str, Any] = {"x-deduplication-header": job}
    return aio_pika.Message(str(job).encode(), headers=headers, delivery_mode=2)
