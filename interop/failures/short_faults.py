"""Faults that end before the deadline, and may cost the applications of bystanders.py only time."""

import asyncio
import re
import time
from collections.abc import Callable
from itertools import pairwise
from typing import Any, Final

from amqbroker.server.cluster.peers import REDIAL_AFTER_S
from interop.failures import bystanders, celery_worker
from interop.failures.bystanders import Caller, Colleague, Exclusive, Server, Standby, Subscriber
from interop.failures.clients import Client, PikaPublisher, open_channel
from interop.failures.machines import Machines, wait_for
from interop.failures.network import BROKERS
from interop.failures.record import Record
from tests.support.polling import FailedError

PERIOD_S: Final = 0.2
COUNTDOWN_S: Final = 2.0
# A busy machine can prolong the loss of packets. Beyond the second time, a removal is correct.
LOSS_S, LOSS_MAX_S = 2.0, 2.2
CUT_S, PAUSE_S, WRONG_MTU_S = 8.0, 5.0, 9.0


class ShortFaults:
    """The faults hit b, or its connection to c. Node a is the controller."""

    def __init__(self, machines: Machines, record: Record, say: Callable[[str], None]) -> None:
        self.machines, self.network, self.record, self.say = machines, machines.network, record, say
        self._clients: list[Client] = []

    def play(self) -> None:
        """Inject each fault once. One Celery worker holds countdowns throughout."""
        with open_channel(self.machines.url("c")).connection as connection:
            connection.channel().queue_declare("celery", durable=True)
        worker = celery_worker.Worker("bystander", [self.machines.url("b")], self.machines.folder)
        urls = [self.machines.url(node) for node in BROKERS]
        sender = celery_worker.Sender(urls, rate_factor=0.25, countdowns_s=(None, COUNTDOWN_S))
        try:
            wait_for(worker.size, "Celery runs a task")
            # Lost packets come last, because they demote a node for 10 seconds.
            for fault in (self.reset, self.cut, self.pause, self.wrong_mtu, self.packet_loss):
                asyncio.run(self._play(fault))
            sender.stop()
            wait_for(lambda: worker.done() >= set(sender.sent), "Celery has run all tasks")
        finally:
            sender.stop()
            worker.stop()
        if repeated := len(worker.runs()) - len(worker.done()):
            self.record.wrong(f"short faults: Celery repeated {repeated} tasks")
        if "Connection to broker lost" in worker.log.read_text():
            self.record.wrong("short faults: Celery reconnected")
        self.record.forget()

    # Each fault returns how often it must remove a node, or None if that is open.

    def reset(self) -> int:
        self.network.reset("b", "c")
        return 0

    def packet_loss(self) -> int | None:
        # A younger connection is not replaced.
        time.sleep(REDIAL_AFTER_S)
        before, since = self.network.connections("b", "c"), time.monotonic()
        self.cut(LOSS_S)
        kept = before & self.network.connections("b", "c")
        if time.monotonic() - since > LOSS_MAX_S:
            self.say("packet_loss: the machine has prolonged the loss, so a removal is allowed")
            return None
        # Without the redial, only a race decides whether a node is removed.
        if kept or not before:
            self.record.wrong("packet_loss: the connection was not replaced")
        return 0

    def cut(self, seconds: float = CUT_S) -> None:
        since = time.monotonic()
        self.network.cut("b", "c")
        time.sleep(max(0.0, since + seconds - time.monotonic()))
        self.network.join("b", "c")

    def pause(self) -> None:
        self.machines.pause("b", PAUSE_S)

    def wrong_mtu(self) -> int:
        def names_pair() -> bool:
            status = self.machines.ask("a", "cluster_status")[0] or {"warnings": []}
            return any("'b' and 'c' cannot reach" in each for each in status["warnings"])

        end = time.monotonic() + WRONG_MTU_S
        with self.network.wrong_mtu("b", "c"):
            wait_for(names_pair, "cluster_status names the pair", 20)
            ours = [each for each in self._clients if each.pulse.node == "a"]
            self._await_progress([each for each in ours if "jobs-quorum" in each.queues[0]])
            time.sleep(max(0.0, end - time.monotonic()))
        return 1

    async def _play(self, fault: Callable[[], int | None]) -> None:
        name, record, since = fault.__name__, self.record, time.monotonic()
        record.fault, known, refused = name, len(record.problems), record.refused
        self._clients = []
        queues = [
            *self._add_applications(name, "b", "c"),
            *self._add_applications(name, "c", "b"),
        ]
        wait_for(lambda: self.machines.is_whole("quorum"), "the quorum queues have all replicas")
        tasks = [asyncio.create_task(self._run_once(client)) for client in self._clients]
        try:
            await asyncio.to_thread(self._inject, fault, queues)
        except FailedError as error:
            raise FailedError(f"{name}: {error}") from None
        finally:
            for task in tasks:
                task.cancel()
            if record.refused > refused:
                record.wrong(f"{name}: {record.refused - refused} publishes were nacked")
            problems = len(record.problems) - known
            self.say(f"{name}: {time.monotonic() - since:.1f} s, {problems} problems")
        # A client that has not begun to close would notice the deletion of its queue.
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.to_thread(self._delete, queues)

    def _add_applications(self, fault: str, node: str, home: str) -> list[str]:
        """Declare new queues on `home` for clients of `node`, and return their names.

        A quorum queue has no worker on `home`, whose last acknowledgements a failover may lose.
        """
        channel, queues = open_channel(self.machines.url(home)), []

        def add(name: str, clients: list[tuple[type[Client], str]], **options: Any) -> None:
            queues.append(f"{fault}-{name}-{home}")
            if options:
                channel.queue_declare(queues[-1], **options)
            for kind, at in clients:
                # A server replies to the previous queue.
                names = [queues[-1], queues[-2]] if kind is Server else [queues[-1]]
                self._clients.append(kind(self.record, at, self.machines.url(at), names, 0))
                self._clients[-1].period_s = PERIOD_S / (4 if kind is Server else 1)

        for kind in ("classic", "quorum"):
            durable = {"durable": True, "arguments": {"x-queue-type": kind}}
            colleagues = [(Colleague, node), (Colleague, "a")]
            add(f"jobs-{kind}", [(PikaPublisher, "a"), *colleagues], **durable)
            add(
                f"sole-{kind}",
                [(PikaPublisher, node), (Exclusive, node), (Standby, "a")],
                **durable,
            )
            add(f"replies-{kind}", [(Caller, home)])
            add(f"calls-{kind}", [(PikaPublisher, home), (Server, node)], **durable)
        add("events", [(PikaPublisher, node), (Subscriber, home)], auto_delete=True)
        add("hello", [(bystanders.Declarer, node), (bystanders.Worker, node)], durable=False)
        channel.connection.close()
        return queues

    async def _run_once(self, client: Client) -> None:
        """Run a client until it is closed. Standbys and servers wait for their counterparts."""
        needed = {Standby: Exclusive, Server: Caller}.get(type(client))
        await asyncio.gather(*(it.consuming.wait() for it in self._clients if type(it) is needed))
        await client.work()
        self.record.wrong(f"{client.queues[0]}: {client.pulse.name}: {client.last_error}")

    def _inject(self, fault: Callable[[], int | None], queues: list[str]) -> None:
        clients, lines = self._clients, self.machines.brokers["a"].lines
        self._await_progress(clients)
        start = len(lines)
        expected = fault()
        wait_for(lambda: len(self.machines.members()) == len(BROKERS), "all nodes are members")
        self._await_progress(clients)
        log = "\n".join(lines[start:])
        sizes = [each.count(",") + 1 for each in re.findall("nodes of the cluster: (.*?);", log)]
        removals = sum(after < before for before, after in pairwise([len(BROKERS), *sizes]))
        if expected not in (None, removals):
            self.record.wrong(f"{fault.__name__}: {removals} removals instead of {expected}")
        for client in clients:
            client.is_paused = True

        def is_quiet() -> bool:
            is_busy = any(getattr(it, "pending", 0) or getattr(it, "held", 0) for it in clients)
            return not is_busy and not self.record.awaited(queues)

        wait_for(is_quiet, "every message is confirmed, delivered and acknowledged")

    def _await_progress(self, clients: list[Client]) -> None:
        since = time.monotonic()

        def idle() -> list[str]:
            found = [each for each in clients if each.pulse.beat_at <= since]
            return [f"{each.pulse.name} ({each.queues[0]})" for each in found]

        try:
            wait_for(lambda: not idle(), "all applications work")
        except FailedError as error:
            raise FailedError(f"{error}: {', '.join(idle())}") from None

    def _delete(self, queues: list[str]) -> None:
        channel = open_channel(self.machines.url("a"))
        for queue in queues:
            if "replies" not in queue:
                channel.queue_delete(queue)
        channel.connection.close()
