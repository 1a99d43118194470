"""A Taskiq task, and its producer."""

import asyncio

from count import BALANCER_URL, INTERVAL_S, duration_s, numbers, record, sending
from taskiq_aio_pika import AioPikaBroker

broker = AioPikaBroker(BALANCER_URL)


@broker.task(task_name="handle")
async def handle(number: int):
    await asyncio.sleep(duration_s(number))
    record("done", number)


async def produce():
    await broker.startup()
    for number in numbers():
        with sending(number):
            await handle.kiq(number)
        await asyncio.sleep(INTERVAL_S)
    await broker.shutdown()


if __name__ == "__main__":
    asyncio.run(produce())
