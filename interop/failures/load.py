"""Runs all clients in a separate thread."""

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, Final

import aio_pika

from interop.failures.celery_worker import Sender
from interop.failures.clients import (
    AioPikaConsumer,
    AioPikaPublisher,
    Client,
    PikaConsumer,
    PikaPublisher,
    Publisher,
)
from interop.failures.faults import Fault
from interop.failures.features import FEATURES
from interop.failures.machines import START_S, Machines, wait_for
from interop.failures.movers import MOVERS, Mover
from interop.failures.network import BROKERS
from interop.failures.record import Key, Record
from interop.failures.streams import STREAMS
from tests.support.polling import FailedError

# Queues with consumers, and queues that are read when all is quiet.
BUSY: Final = ("quorum-1", "quorum-2", "quorum-3", "ha-1", "ha-2", "ha-3")
KEPT: Final = ("quorum-kept", "ha-kept")
# Most messages go to the busy ones.
CHOICE: Final = [*BUSY * 3, *KEPT]

# Long enough to read a whole stream at the end of a long run.
CALL_S: Final = 300.0
QUIET_S: Final = 30.0
# Celery's workers take their time to start.
BEGIN_S: Final = 90.0


class Load:
    """The clients, and the loop that they run in."""

    # The clients of which there is one each.
    features: tuple[type[Mover], ...] = (*FEATURES, *STREAMS)
    # Whether Celery waits for the confirm of each task, which it does not by default.
    confirms_tasks = False
    task_countdowns_s: tuple[float | None, ...] = (None,)

    def __init__(self, machines: Machines, seed: int, rate_factor: float = 1.0) -> None:
        self.machines = machines
        self.record = Record()
        self.clients: list[Client] = []
        self.movers: list[Mover] = []
        self._seed = seed
        self._rate_factor = rate_factor
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def call[T](self, what: Coroutine[Any, Any, T]) -> T:
        """Run this among the clients."""
        return asyncio.run_coroutine_threadsafe(what, self._loop).result(CALL_S)

    def start(self) -> None:
        """Declare the queues, and start all clients."""
        pattern = "^(ha-.*|celery)$"
        policy = {"vhost": "/", "name": "ha", "pattern": pattern, "definition": {"ha-mode": "all"}}
        wait_for(
            lambda: self.machines.ask("a", "set_policy", **policy)[0] is not None,
            "the policy is set",
        )
        self.call(self._declare())
        self.machines.wait_whole()
        self.call(self._start())
        self.wait_well(self.now(), BEGIN_S)

    async def _declare(self) -> None:
        for number, name in enumerate((*BUSY, *KEPT)):
            async with await self._connect(BROKERS[number % 3]) as connection:
                channel = await connection.channel()
                kind = "quorum" if name.startswith("quorum") else "classic"
                await channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})

    async def _connect(self, node: str) -> Any:
        return await aio_pika.connect(self.machines.url(node), timeout=10)

    async def _start(self) -> None:
        for number, node in enumerate(BROKERS):
            url = self.machines.url(node)
            seed = self._seed * 100 + number * 10
            for step, make in enumerate((PikaPublisher, AioPikaPublisher)):
                self.clients.append(make(self.record, node, url, CHOICE, seed + step))
            for step, make in enumerate((PikaConsumer, AioPikaConsumer), 2):
                self.clients.append(make(self.record, node, url, list(BUSY), seed + step))
        for number, kind in enumerate(MOVERS):
            # Each kind has one that begins with the first controller, and one that does not.
            for node in (BROKERS[0], BROKERS[1 + number % 2]):
                self.movers.append(kind(self.record, self.machines, node))
        for number, kind in enumerate(self.features):
            self.movers.append(kind(self.record, self.machines, BROKERS[number % 3]))
        for client in self.everybody():
            client.period_s /= self._rate_factor
        self._tasks = [self._loop.create_task(client.run()) for client in self.everybody()]
        urls = [self.machines.url(node) for node in BROKERS]
        self.sender = Sender(
            urls,
            confirm=self.confirms_tasks,
            rate_factor=self._rate_factor,
            countdowns_s=self.task_countdowns_s,
        )

    def everybody(self) -> list[Client | Mover]:
        """All clients."""
        return [*self.clients, *self.movers]

    def now(self) -> float:
        """The time of the clients."""
        return self._loop.time()

    def begin_fault(self) -> None:
        """Measure from now on how long clients wait."""
        for client in self.everybody():
            client.pulse.take(self.now())

    def longest_pause(self, fault: Fault) -> tuple[float, str]:
        """Of a client that this fault had to leave in peace; and its name."""
        now = self.now()
        found = [(client.pulse.take(now), client.pulse) for client in self.clients]
        hit = fault.hit
        if fault.hits_one:
            hit = {max((pause, pulse.node) for pause, pulse in found if pulse.node in hit)[1]}
        others = [(pause, pulse.name) for pause, pulse in found if pulse.node not in hit]
        moved = [(mover.pulse.take(now), mover.pulse.name) for mover in self.movers]
        if fault.kills or not fault.hit:
            # Else they may be with a broker that does not answer.
            others += moved
        return max(others)

    def wait_well(self, since: float, timeout_s: float = START_S) -> None:
        """Return when all clients have worked after this moment."""

        def waiting() -> list[str]:
            return [
                f"{client.pulse.name} ({client.last_error})"
                for client in self.everybody()
                if client.pulse.beat_at <= since
            ]

        try:
            wait_for(lambda: not waiting(), "all clients work", timeout_s)
        except FailedError as error:
            raise FailedError(f"{error}: {', '.join(waiting())}") from None

    def settle(self) -> int:
        """Stop publishing, and see that all is there that was confirmed; how many messages the
        quiet queues had. Then go on."""
        publishers = [client for client in self.clients if isinstance(client, Publisher)]
        for client in self.everybody():
            client.is_paused = True
        try:
            wait_for(lambda: not any(each.pending for each in publishers), "confirms", QUIET_S)
            wait_for(lambda: not self.record.awaited(BUSY), "messages are delivered", QUIET_S)
            wait_for(lambda: all(mover.rests for mover in self.movers), "all rest", QUIET_S)
        except FailedError as error:
            pending = {each.pulse.name: each.pending for each in publishers if each.pending}
            lost = self.record.awaited(BUSY)
            self.record.wrong(f"{error}: unconfirmed {pending}; {len(lost)} lost: {lost[:5]}")
        count = 0
        for queue in KEPT:
            found = self.call(self._read(queue))
            count += len(found)
            self.record.check_contents(queue, found)
        lost = self.record.awaited(KEPT)
        if lost:
            self.record.wrong(f"{len(lost)} messages of quiet queues are lost: {lost[:5]}")
        for mover in self.movers:
            self.call(mover.check(self.clients[0].random.choice(BROKERS)))
        for client in self.everybody():
            # Consumers had no messages, either.
            client.pulse.rest(self.now())
            client.is_paused = False
        return count

    async def _read(self, name: str) -> list[Key]:
        """All messages of a queue, which is empty then."""
        found: list[Key] = []
        last: dict[int, int] = {}
        async with await self._connect(self.clients[0].random.choice(BROKERS)) as connection:
            channel = await connection.channel()
            queue = await channel.get_queue(name, ensure=False)
            while (message := await queue.get(fail=False)) is not None:
                key = self.record.deliver(message.body, name, bool(message.redelivered), last)
                found.append(key)
                await message.ack()
        return found

    def end(self) -> None:
        """End all clients."""

        async def cancel() -> None:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks, timeout=5)

        known = len(self.record.problems)
        if self.clients:
            self.call(cancel())
            self.sender.stop()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(5)
        # A cancelled worker closes its connection while it still processes a message. The broker
        # rightly redelivers that message, which would look like two workers sharing a group.
        del self.record.problems[known:]
