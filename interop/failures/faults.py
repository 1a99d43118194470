"""The faults. Each breaks one component for a while and then repairs it."""

import random
import signal
import time
from collections.abc import Callable
from functools import partial
from typing import Final

import pika

from interop.failures.clients import open_channel
from interop.failures.machines import PASSING, Machines, wait_for
from interop.failures.movers import QUORUM
from interop.failures.network import BROKERS, KEEPERS

# What may happen to the controller, the first one most often.
OF_CONTROLLER: Final = (*["kill the controller"] * 4, "hang", "cut from all", "full disk")
RESTART: Final = "restart all in turns"
# Long enough for a node to lose its links, and mostly too short for a failover.
STALLED_S: Final = (2.6, 2.7, 2.8)
# Longer than all time limits of the brokers, except the deadline for a silent node.
HUNG_S: Final = 11.0
OUTLAST: Final = "outlast the deadline"
# `cluster.absence_timeout_s` during that fault, and a limit that the default would exceed.
SHORT_ABSENCE_S: Final = 2
OUTLAST_MAX_S: Final = 30.0
# Long enough for a failover.
CUT_S: Final = (5.0, 5.0, 5.0, 12.0)
DEAD_S: Final = (0.0, 1.0, 1.0, 4.0)
FULL_S: Final = (2.0, 8.0)
FILL_S: Final = 0.1


class Fault:
    """One fault. The clients of the nodes in `hit` may lose their connections and wait; of two that
    do not reach each other one may."""

    def __init__(self, kind: str, what: str, hit: set[str], carry_out: Callable[[], None]) -> None:
        self.kind = kind
        self.what = what
        self.hit = hit
        self.disturbed = set(BROKERS) if kind == RESTART else hit
        self.hits_one = len(hit) > 1
        # Clients lose their connections at once, and may go elsewhere.
        self.kills = kind.startswith("kill")
        self.carry_out = carry_out


class Faults:
    """Chooses them. Every kind comes once before any comes again, and every third fault is one of
    the controller."""

    def __init__(self, machines: Machines, chosen: random.Random, only: list[str]) -> None:
        self.machines = machines
        self.random = chosen
        kinds = {
            "kill a leader": self._kill_leader,
            "kill a mirror": self._kill_mirror,
            "kill the controller": self._kill_controller,
            "kill ZooKeeper's leader": self._kill_keeper,
            "hang": self._hang,
            "stall": lambda: self._hang(self.random.choice(STALLED_S)),
            "hang ZooKeeper's leader": self._hang_keeper,
            OUTLAST: self._outlast,
            RESTART: self._restart,
        }
        if machines.network.can_cut:
            kinds |= {
                "cut between two": self._cut_two,
                "cut from all": self._cut_all,
                "cut from ZooKeeper": self._cut_keepers,
                "full disk": self._fill,
            }
        if machines.network.name_server is not None:
            kinds["kill without DNS"] = self._kill_without_names
        self.kinds = {kind: make for kind, make in kinds.items() if not only or kind in only}
        self._of_controller = [kind for kind in OF_CONTROLLER if kind in self.kinds]
        self._count = 0
        self._node = ""
        self._bag: list[str] = []

    def next(self) -> Fault:
        """The next one."""
        self._count += 1
        if self._count % 3 == 1 and self._of_controller:
            self._node = self._controller()
            kind = self.random.choice(self._of_controller)
        else:
            self._node = self.random.choice(BROKERS)
            if not self._bag:
                self._bag = list(self.kinds)
                self.random.shuffle(self._bag)
                # This kind comes first, so that even a short run has it.
                self._bag.sort(key=lambda kind: kind == OUTLAST)
            kind = self._bag.pop()
        what, hit, carry_out = self.kinds[kind]()
        return Fault(kind, what, hit, carry_out)

    def _leader(self) -> tuple[str, str]:
        """Some queue, and the node that leads it."""
        queues = wait_for(self.machines.queues, "a node lists the queues")
        queue = self.random.choice(sorted(queues))
        return queue, queues[queue][0]

    def _hold(self, choices: tuple[float, ...]) -> Callable[[], None]:
        seconds = self.random.choice(choices)
        return lambda: time.sleep(seconds)

    def _kill(self, node: str, why: str) -> tuple[str, set[str], Callable[[], None]]:
        hold = self._hold(DEAD_S)

        def carry_out() -> None:
            self.machines.brokers[node].kill()
            hold()
            self.machines.brokers[node].start()
            self.machines.wait_ready(node)

        return f"{node}, {why}", {node}, carry_out

    def _kill_leader(self) -> tuple[str, set[str], Callable[[], None]]:
        queue, leader = self._leader()
        return self._kill(leader, f"leader of {queue}")

    def _kill_mirror(self) -> tuple[str, set[str], Callable[[], None]]:
        queue, leader = self._leader()
        mirror = self.random.choice([node for node in BROKERS if node != leader])
        return self._kill(mirror, f"mirror of {queue}")

    def _kill_controller(self) -> tuple[str, set[str], Callable[[], None]]:
        return self._kill(self._controller(), "controller")

    def _kill_without_names(self) -> tuple[str, set[str], Callable[[], None]]:
        """Kill a node after ZooKeeper has ended all sessions, while no name can be resolved."""
        node, server = self._node, self.machines.network.name_server
        assert server is not None
        others = [each for each in BROKERS if each != node]
        _, _, kill_keeper = self._kill_keeper()

        def has_failed_over() -> bool:
            queues = self.machines.queues(others)
            return bool(queues) and all(node not in in_sync for _, in_sync in queues.values())

        def carry_out() -> None:
            server.is_silent = True
            kill_keeper()
            self.machines.brokers[node].kill()
            wait_for(has_failed_over, "the queues have failed over")
            server.is_silent = False
            self.machines.brokers[node].start()
            self.machines.wait_ready(node)

        return node, {node}, carry_out

    def _controller(self) -> str:
        members = wait_for(self.machines.members, "a node knows the members")
        return next(node for node, is_controller in members.items() if is_controller)

    def _kill_keeper(self) -> tuple[str, set[str], Callable[[], None]]:
        keeper = wait_for(self.machines.keeper_that_leads, "ZooKeeper has a leader")
        hold = self._hold(DEAD_S)

        def carry_out() -> None:
            self.machines.keepers[keeper].kill()
            hold()
            self.machines.keepers[keeper].start()
            wait_for(self.machines.keeper_that_leads, "ZooKeeper has a leader")

        return keeper, set(), carry_out

    def _hang_keeper(self) -> tuple[str, set[str], Callable[[], None]]:
        keeper = wait_for(self.machines.keeper_that_leads, "ZooKeeper has a leader")

        def carry_out() -> None:
            self.machines.keepers[keeper].send_signal(signal.SIGSTOP)
            time.sleep(HUNG_S)
            self.machines.keepers[keeper].send_signal(signal.SIGCONT)
            wait_for(self.machines.keeper_that_leads, "ZooKeeper has a leader")

        return keeper, set(), carry_out

    def _hang(self, seconds: float = HUNG_S) -> tuple[str, set[str], Callable[[], None]]:
        return self._node, {self._node}, partial(self.machines.pause, self._node, seconds)

    def _outlast(self) -> tuple[str, set[str], Callable[[], None]]:
        """Silence a node until another has got a message that its client holds."""
        node, machines, queue = self._node, self.machines, f"{PASSING}held"
        other = self.random.choice([each for each in BROKERS if each != node])
        is_cut = machines.network.can_cut and self.random.random() < 0.5

        def carry_out() -> None:
            machines.reconfigure(absence_timeout_s=SHORT_ABSENCE_S)
            successor, holder = open_channel(machines.url(other)), open_channel(machines.url(node))
            successor.queue_declare(queue, durable=True, arguments=QUORUM)
            successor.basic_publish("", queue, b"")
            deliveries = holder.consume(queue, inactivity_timeout=0.1)
            wait_for(lambda: next(deliveries)[0], "a consumer holds a message")
            if is_cut:
                machines.network.pull(node)
            else:
                machines.brokers[node].send_signal(signal.SIGSTOP)
            wait_for(lambda: successor.basic_get(queue)[0], "it is requeued", OUTLAST_MAX_S)
            if is_cut:
                machines.network.plug(node)
            else:
                machines.brokers[node].send_signal(signal.SIGCONT)
            wait_for(lambda: _is_forced_to_close(holder.connection), "its holder is closed")
            successor.queue_delete(queue)
            successor.connection.close()
            machines.reconfigure()

        return f"{node}, {'cut off' if is_cut else 'hung'}", {node}, carry_out

    def _restart(self) -> tuple[str, set[str], Callable[[], None]]:
        """Clients of each node lose their connections; so all may wait, but not for long."""

        def carry_out() -> None:
            for node in BROKERS:
                self.machines.brokers[node].stop()
                self.machines.brokers[node].start()
                self.machines.wait_ready(node)
                self.machines.wait_whole()

        return "", set(), carry_out

    def _cut(self, node: str, others: tuple[str, ...]) -> Callable[[], None]:
        hold = self._hold(CUT_S)

        def carry_out() -> None:
            self.machines.network.cut(node, *others)
            hold()
            self.machines.network.join(node, *others)

        return carry_out

    def _cut_two(self) -> tuple[str, set[str], Callable[[], None]]:
        one, other = self.random.choice(self.machines.network.pairs())
        return f"{one} and {other}", {one, other}, self._cut(one, (other,))

    def _cut_all(self) -> tuple[str, set[str], Callable[[], None]]:
        node = self._node
        hold = self._hold(CUT_S)
        network = self.machines.network

        def carry_out() -> None:
            network.pull(node)
            hold()
            network.plug(node)

        return node, {node}, carry_out

    def _cut_keepers(self) -> tuple[str, set[str], Callable[[], None]]:
        node = self.random.choice(BROKERS)
        return node, set(), self._cut(node, KEEPERS)

    def _fill(self) -> tuple[str, set[str], Callable[[], None]]:
        node = self._node
        seconds = self.random.choice(FULL_S)

        def carry_out() -> None:
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                # The broker gives up a reserve.
                self.machines.fill(node)
                time.sleep(FILL_S)
            self.machines.free(node)

        return node, {node}, carry_out


def _is_forced_to_close(connection: pika.BlockingConnection) -> bool:
    try:
        connection.process_data_events()
    except pika.exceptions.ConnectionClosedByBroker as error:
        return error.reply_code == pika.spec.CONNECTION_FORCED
    return False
