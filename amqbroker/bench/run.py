"""One run of the benchmark: declare a queue, publish, wait for the rest, and delete the queue."""

import asyncio
import signal
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, final

from amqbroker.bench.connections import BenchError, Connection
from amqbroker.bench.traffic import Arrivals, Consumer, Meter, Publisher
from amqbroker.core.names import INTERNAL_PURPOSE
from amqbroker.message import MESSAGE_OVERHEAD_BYTES
from amqbroker.transfer.relay.scripts import Script, check_queue
from amqbroker.transfer.relay.spec import Peer
from amqbroker.transfer.relay.traffic import OUTBOX_BYTES_MAX, Traffic
from amqbroker.transfer.relay.uris import Uri
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.common import FieldTable

MIB: Final = 1024 * 1024
# The limits on the messages in the queue, and on those in flight from all publishers together.
BACKLOG_BYTES_MAX: Final = 256 * MIB
IN_FLIGHT_BYTES_MAX: Final = 32 * MIB
# Publishers stay this many windows ahead of the consumers at most, so the rate is sustainable.
LEAD_WINDOWS: Final = 4
PREFETCH_MAX: Final = 65_535
# The time for which the run waits for an outstanding message after the last progress.
PATIENCE_S: Final = 10.0
# The broker deletes the queue of a killed run this long after the run would have ended.
EXPIRY_S: Final = 60
CLOSE_TIMEOUT_S: Final = 3.0
POLL_S: Final = 0.01
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True)
class Load:
    """The options of a run. `rate` is for all publishers together, and 0 means no limit."""

    seconds: float
    size: int
    rate: float
    queue_type: str
    publishers: int
    consumers: int
    unconfirmed: int


@dataclass
class Outcome:
    """The results of a run that the `Meter` does not have."""

    peer: Peer | None = None
    publishing_s: float = 0.0
    consuming_s: float = 0.0
    client_cpu_share: float = 0.0
    unconfirmed: int = 0
    # The confirmed messages that never arrived, or None if the run cannot tell.
    lost: int | None = None
    was_full: bool = False
    blocked_reason: str = ""
    error: str = ""
    cleanup_error: str = ""


@final
class Run:
    """The first stop signal ends the publishing, the second the wait, and the third the process."""

    def __init__(self, uri: Uri, load: Load, notify: Callable[[str], None]) -> None:
        self.uri, self.load = uri, load
        self._notify = notify
        self.queue = f"amqbroker-bench-{uuid.uuid4().hex[:12]}"
        self.meter = Meter(load.size)
        self.outcome = Outcome()
        cost = (load.size + MESSAGE_OVERHEAD_BYTES) * load.publishers
        self.window = max(1, min(load.unconfirmed, IN_FLIGHT_BYTES_MAX // cost))
        self._lead = max(1, BACKLOG_BYTES_MAX // cost)
        if load.consumers:
            self._lead = min(self._lead, LEAD_WINDOWS * max(self.window, 100))
        self._publishers: dict[Publisher, Connection] = {}
        self._consumers: dict[Consumer, Connection] = {}
        self._connections: list[Connection] = []
        # One list for a queue, or one for each consumer of a stream.
        self._arrivals: list[list[Arrivals]] = []
        self._is_publishing = False
        self._next_turn: asyncio.Handle | None = None
        self._timer: asyncio.Handle | None = None
        self._interrupts = 0
        self._ready = 0

    async def run(self) -> None:
        """Run the benchmark. A failure is noted in `outcome`."""
        try:
            control = await self._connect("control", Traffic())
            self.outcome.peer = control.link.peer
            for number in STOP_SIGNALS:
                asyncio.get_running_loop().add_signal_handler(number, self._interrupt)
            await control.run(self._declare())
        except BenchError as error:
            self.outcome.error = str(error)
            await self._close_all()
            return
        try:
            await self._measure(control)
        except BenchError as error:
            self.outcome.error = str(error)
        finally:
            self._is_publishing = False
            self.outcome.unconfirmed = self._unconfirmed()
            await self._close_all()
            await self._delete_queue()

    async def _measure(self, control: Connection) -> None:
        load, outcome = self.load, self.outcome
        interval = 1e9 * load.publishers / load.rate if load.rate else 0.0
        for number in range(load.publishers):
            publisher = Publisher(self.meter, number, self.window, interval)
            self._publishers[publisher] = await self._connect("publisher", publisher)
            await self._publishers[publisher].run(_select_confirms())
        for _ in range(load.consumers):
            await self._add_consumer()
        began, cpu_s = time.monotonic(), time.process_time()
        for number, (publisher, connection) in enumerate(self._publishers.items()):
            first_at = time.monotonic_ns() + int(number * interval / load.publishers)
            publisher.start(self.queue, connection.link.payload_size_max, first_at)
        try:
            await self._publish(began + load.seconds)
            await self._await_rest(self._unconfirmed)
        finally:
            outcome.publishing_s = max(int(self.meter.now) / 1e9, began + POLL_S) - began
            outcome.client_cpu_share = (time.process_time() - cpu_s) / (time.monotonic() - began)
        if not load.consumers:
            began = time.monotonic()
            await self._add_consumer()
        await self._await_rest(self._missing)
        outcome.consuming_s = int(self.meter.now) / 1e9 - began
        await control.run(self._count_ready())
        # A stream counts the messages that were read too.
        may_remain = self._interrupts > 1 or (self._ready and load.queue_type != "stream")
        outcome.lost = None if self._missing() and may_remain else self._missing()

    async def _publish(self, until: float) -> None:
        self._is_publishing = True
        self._turn()
        while time.monotonic() < until and not (self._interrupts or self.outcome.was_full):
            await self._poll()
        self._is_publishing = False

    async def _await_rest(self, outstanding: Callable[[], int]) -> None:
        count, changed_at = outstanding(), time.monotonic()
        while count and time.monotonic() - changed_at < PATIENCE_S and self._interrupts < 2:
            await self._poll()
            if (now := outstanding()) != count:
                count, changed_at = now, time.monotonic()

    async def _poll(self) -> None:
        await asyncio.sleep(POLL_S)
        for connection in self._connections:
            connection.check()
            self.outcome.blocked_reason = (
                connection.link.blocked_reason or self.outcome.blocked_reason
            )

    def _unconfirmed(self) -> int:
        return sum(len(publisher.unconfirmed) for publisher in self._publishers)

    def _missing(self) -> int:
        return max(sum(each.missing() for each in arrivals) for arrivals in self._arrivals)

    def _interrupt(self) -> None:
        self._interrupts += 1
        if self._interrupts == 1:
            self._notify("waiting for the last messages; Ctrl-C skips them")
        elif self._interrupts == 2:
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_DFL)
            self._notify(f"deleting the queue {self.queue}; Ctrl-C leaves it")

    # Turns.

    def _request_turn(self) -> None:
        if self._next_turn is None:
            self._next_turn = asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        """Write the acks and the messages that the input so far allows."""
        self._next_turn = None
        for consumer, connection in self._consumers.items():
            consumer.acknowledge(connection.link.outbox)
            connection.flush()
        if not self._is_publishing:
            return
        self.meter.now = now = time.monotonic_ns()
        for number, (publisher, connection) in enumerate(self._publishers.items()):
            consumed = min((each[number].highest for each in self._arrivals), default=0)
            last = consumed + len(publisher.refused) + self._lead
            publisher.publish(connection.link.outbox, last if connection.is_writable else 0)
            if connection.link.outbox.size() >= OUTBOX_BYTES_MAX:
                self._request_turn()
            connection.flush()
            self.outcome.was_full |= not self._arrivals and publisher.sent >= last
        due = [at for each in self._publishers if (at := each.due_at()) > now]
        if due and self.load.rate:
            if self._timer is not None:
                self._timer.cancel()
            delay_s = int(min(due) - now) / 1e9
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._request_turn)

    # Connections and the queue.

    async def _connect(self, role: str, traffic: Traffic) -> Connection:
        connection = Connection(self.uri, role, traffic, self.meter, self._request_turn)
        self._connections.append(connection)
        await connection.open()
        return connection

    async def _add_consumer(self) -> None:
        if not self._arrivals or self.load.queue_type == "stream":
            self._arrivals.append([Arrivals(each) for each in self._publishers])
        consumer = Consumer(self.meter, self._arrivals[-1])
        self._consumers[consumer] = await self._connect("consumer", consumer)
        await self._consumers[consumer].run(self._consume())

    async def _close_all(self) -> None:
        closing = [each.close() for each in self._connections]
        self._connections = []
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*closing), CLOSE_TIMEOUT_S)

    async def _delete_queue(self) -> None:
        """Use a new connection, because the others may have failed."""
        try:
            await (await self._connect("control", Traffic())).run(self._delete())
        except BenchError as error:
            self.outcome.cleanup_error = str(error)
        await self._close_all()

    def _declare(self) -> Script[None]:
        """Declare the queue. Its arguments override the policies that would connect it to others.

        Neither amqbroker nor RabbitMQ federates a queue that has an internal purpose.
        """
        arguments: FieldTable = {"x-queue-type": self.load.queue_type, INTERNAL_PURPOSE: "bench"}
        if self.load.queue_type == "stream":
            arguments["x-max-length-bytes"] = 2 * BACKLOG_BYTES_MAX
            arguments["x-stream-max-segment-size-bytes"] = 32 * MIB
        else:
            arguments["x-expires"] = int(1000 * (self.load.seconds + EXPIRY_S))
            # A dead letter that returns to its queue is dropped as a cycle. An unroutable one could
            # reach an alternate exchange.
            arguments["x-dead-letter-exchange"] = ""
            arguments["x-dead-letter-routing-key"] = self.queue
        yield m.QueueDeclare(queue=self.queue, durable=True, arguments=arguments)

    def _consume(self) -> Script[None]:
        fitting = max(1, IN_FLIGHT_BYTES_MAX // (self.load.size + MESSAGE_OVERHEAD_BYTES))
        wanted = max(2 * self.window * self.load.publishers, 1000)
        yield m.BasicQos(prefetch_count=min(wanted, fitting, PREFETCH_MAX))
        is_stream = self.load.queue_type == "stream"
        arguments: FieldTable = {"x-stream-offset": "first"} if is_stream else {}
        yield m.BasicConsume(queue=self.queue, arguments=arguments)

    def _count_ready(self) -> Script[None]:
        self._ready = yield from check_queue(self.queue)

    def _delete(self) -> Script[None]:
        yield m.QueueDelete(queue=self.queue)


def _select_confirms() -> Script[None]:
    yield m.ConfirmSelect()
