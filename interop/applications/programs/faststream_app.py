"""A FastStream subscriber, and its publisher."""

import asyncio
import sys

from count import BALANCER_URL, INTERVAL_S, duration_s, numbers, record, sending
from faststream import FastStream
from faststream.rabbit import RabbitBroker

broker = RabbitBroker(BALANCER_URL)


@broker.subscriber("faststream")
async def handle(number: int):
    await asyncio.sleep(duration_s(number))
    record("done", number)


async def produce():
    async with RabbitBroker(BALANCER_URL) as publisher:
        for number in numbers():
            with sending(number):
                await publisher.publish(number, queue="faststream")
            await asyncio.sleep(INTERVAL_S)


asyncio.run(FastStream(broker).run() if sys.argv[1:] == ["worker"] else produce())
