"""The patterns for aio-pika, whose `connect_robust` knows only one node."""

import asyncio
import sys

import aio_pika


async def subscribe(name, **options):
    async def handle(message):
        async with message.process():
            print(name, message.body.decode(), flush=True)

    async with await aio_pika.connect_robust(sys.argv[1]) as connection:
        connection.reconnect_callbacks.add(lambda _: print(name, "connected", flush=True))
        channel = await connection.channel()
        queue = await channel.declare_queue(**options)
        await queue.bind("events")
        await queue.consume(handle)
        print(name, "connected", flush=True)
        await asyncio.Future()


async def main():
    await asyncio.gather(
        subscribe("subscriber", exclusive=True), subscribe("auto_delete", auto_delete=True)
    )


if __name__ == "__main__":
    asyncio.run(main())
