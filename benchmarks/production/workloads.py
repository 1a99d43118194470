"""The workloads, and the rows that combine them with faults."""

import asyncio
import os
import sys
import time
from functools import partial

from production.client import Client, Window, message
from production.run import Row, Run

# By this time, a node with a slow disk has handed over its roles.
HANDOVER_S = 8
TASK_S = 0.020
FILL_MIB_PER_S = 25
REPLY_TIMEOUT_S = 3.0


async def bulk(run: Run, kind: str, backlog: int) -> None:
    """Workload W3, with a consumer that stays `backlog` messages behind the confirms."""
    queue = await run.new_queue(kind)
    window = Window(await run.connect(run.publishers_node, confirms=True), [queue], 500)
    while window.confirmed < backlog:
        await window.advance(backlog)
    consumer, acked = await run.connect(run.consumers_node), 0

    def acknowledge(tag: int, _: bytes = b"") -> None:
        nonlocal acked
        while acked + 50 <= tag and (not backlog or acked + 50 <= window.confirmed - backlog):
            acked += 50
            consumer.ack(acked, multiple=True)

    async def publish() -> None:
        while not run.is_over:
            run.latencies.extend(await window.advance(acked + backlog + 5000))
            acknowledge(consumer.delivered)

    consumer.on_message = acknowledge
    await consumer.consume(queue, prefetch=250)
    run.spawn(publish())


async def outage(run: Run, kind: str, queue_count: int, backlog: int) -> None:
    """Publish to many queues that already share a backlog, and whose consumers are down."""
    queues = [await run.new_queue(kind) for _ in range(queue_count)]
    window = Window(await run.connect(run.publishers_node, confirms=True), queues, 500)
    while window.confirmed < backlog:
        await window.advance(backlog)

    async def publish() -> None:
        while not run.is_over:
            run.latencies.extend(await window.advance(sys.maxsize))

    run.spawn(publish())


async def fanout(run: Run, queue_count: int = 20, size: int = 64 * 1024) -> None:
    """Publish about 25 messages a second to quorum queues, each of which has one worker."""
    publisher = await run.connect(run.publishers_node, confirms=True)
    for _ in range(queue_count):
        queue = await run.new_queue("quorum")
        await publisher.bind(queue, "amq.fanout")
        await start_workers(run, queue, 1)

    async def publish() -> None:
        await publisher.publish(message("", os.urandom(8) * (size // 8), exchange="amq.fanout"))

    run.repeat(publish, 0.03, is_timed=True)


async def start_workers(run: Run, queue: str, count: int) -> None:
    """Start consumers with a prefetch limit of 1, which acknowledge after 20 ms."""
    later = partial(asyncio.get_running_loop().call_later, TASK_S * run.scale)

    async def start() -> None:
        worker = await run.connect(run.consumers_node)
        worker.on_message = lambda tag, _: later(worker.ack, tag)
        await worker.consume(queue, prefetch=1)

    await asyncio.gather(*(start() for _ in range(count)))


async def tasks(
    run: Run,
    kind: str = "quorum",
    count: int = 100,
    pause_s: float = 0.3,
    on_leader: bool = False,
    is_timed: bool = True,
) -> None:
    """Start `count` workers, and as many publishers that wait for each confirm."""
    queue = await run.new_queue(kind)
    await start_workers(run, queue, count)
    node = run.leader if on_leader else run.publishers_node
    for client in await asyncio.gather(*(run.connect(node, confirms=True) for _ in range(count))):
        run.repeat(partial(client.publish, message(queue)), pause_s, is_timed)


async def churn(run: Run, kind: str = "quorum") -> None:
    """Log in, declare the queue, publish and disconnect, as a web request without a pool does."""
    queue = await run.new_queue(kind)
    await start_workers(run, queue, 20)

    async def request() -> None:
        client = await run.connect(run.publishers_node, confirms=True)
        await client.declare(queue, kind)
        await client.publish(message(queue))
        await client.close()

    for _ in range(8):
        run.repeat(request, 0.08, is_timed=True)


async def rpc(run: Run, is_timed: bool = True) -> None:
    """Declare an exclusive queue, get one transient reply through it, and delete it."""
    queue, server = await run.new_queue("classic"), await run.connect(run.consumers_node)
    server.on_message = lambda _, body: server.send(message(body.decode(), is_persistent=False))
    await server.consume(queue)

    async def call(client: Client) -> None:
        replied = asyncio.Event()
        client.on_message = lambda *_: replied.set()
        reply_queue = await client.declare_exclusive()
        await client.consume(reply_queue)
        client.send(message(queue, reply_queue.encode(), is_persistent=False))
        try:
            await asyncio.wait_for(replied.wait(), REPLY_TIMEOUT_S)
        except TimeoutError:
            # A node drops the reply if it does not know the new queue yet.
            run.missing_replies += 1
        await client.delete(reply_queue)

    for _ in range(4):
        run.repeat(partial(call, await run.connect(run.publishers_node)), 0.08, is_timed)


async def tasks_beside_rpc(run: Run) -> None:
    await rpc(run, is_timed=False)
    await tasks(run)


async def bystander(run: Run) -> None:
    """Time the confirms of an unreplicated queue while a quorum queue is also in use."""
    await tasks(run, count=10, pause_s=0.1, is_timed=False)
    await tasks(run, "classic", count=10, pause_s=0.1, on_leader=True)


async def growing(run: Run, kind: str, mebibytes: int) -> None:
    """Time one publisher, after the queue has gained a backlog during the fault."""
    queue = await run.new_queue(kind)
    timed, filling = [await run.connect(run.leader, confirms=True) for _ in range(2)]
    run.repeat(partial(timed.publish, message(queue)), 0.01, is_timed=True)

    async def fill() -> None:
        frames, started_at = message(queue, bytes(1 << 20)), time.monotonic()
        for count in range(mebibytes):
            await asyncio.sleep(started_at + count / FILL_MIB_PER_S - time.monotonic())
            await filling.publish(frames)

    run.prelude = fill


lone = partial(tasks, count=1, pause_s=0.03)
ROWS = {
    "instant1": Row("W3: classic queue, instant acks", 1, lambda r: bulk(r, "classic", 0), 0),
    "backlog1": Row("W3 with 50,000 waiting", 1, lambda r: bulk(r, "classic", 50_000), 0),
    "outage1": Row("100 long classic queues", 1, lambda r: outage(r, "classic", 100, 150_000), 0),
    "classic1": Row("Celery, classic queue", 1, partial(tasks, kind="classic"), 0),
    "tasks1": Row("Celery, quorum queue", 1, tasks, 0),
    "leader": Row("one publisher, on the leader", 3, partial(lone, on_leader=True), 1),
    "remote": Row("one publisher, on another node", 3, lone, 2),
    "tasks": Row("Celery: 200 connections, about 330 tasks a second", 3, tasks, 2),
    "rush": Row("Celery, publishers never pause", 3, partial(tasks, pause_s=0), 2),
    "backlog": Row("W3 with 50,000 waiting", 3, lambda r: bulk(r, "quorum", 50_000), 2),
    "fanout": Row("64 KiB to 20 quorum queues", 3, fanout, 2),
    "churn": Row("a connection for each publish", 3, churn, 2),
    "rpc": Row("a temporary queue for each call", 3, rpc, None),
    "tasks+rpc": Row("Celery beside those calls", 3, tasks_beside_rpc, 2),
    "slow": Row("Celery, the syncs of c take 50 to 300 ms", 3, tasks, 2, "slow"),
    "slow-other": Row("the same fault, a queue without a replica on c", 3, bystander, 0, "slow"),
    "slow-rpc": Row("the same fault, temporary queues", 3, rpc, None, "slow"),
    "slow-leader": Row("the same fault on the leader", 3, tasks, 2, "slow", "cba", "c", HANDOVER_S),
    "slow-controller": Row(
        "the same fault on the controller", 3, tasks_beside_rpc, 2, "slow", "cba", "a", HANDOVER_S
    ),
    "frozen": Row("Celery, c is stopped for 2 s", 3, tasks, 2, "frozen"),
    "frozen-controller": Row(
        "the same fault on a mirror that is the controller", 3, tasks, 2, "frozen", "cba", "a"
    ),
    "frozen-zookeeper": Row(
        "the same fault on a mirror beside ZooKeeper's leader", 3, tasks, 2, "frozen", "acb", "b"
    ),
    "turns-slow": Row("Celery, while the disk of c turns slow", 3, tasks, 2, "turns-slow"),
    "dead": Row("Celery, c is killed", 3, tasks, 2, "dead"),
    "loss": Row("Celery, the packets of c arrive 0.6 s late, as after a loss", 3, tasks, 2, "loss"),
    "noisy": Row("Celery, one sync in fifty takes 40 ms", 3, tasks, 2, "noisy"),
    **{
        f"stop-{kind}-{mebibytes}": Row(
            f"the syncs of c take 300 ms, {mebibytes} MiB arrive, and b stops",
            3,
            partial(growing, kind=kind, mebibytes=mebibytes),
            1,
            "stop",
        )
        for kind in ("quorum", "stream")
        for mebibytes in (10, 1024)
    },
}
