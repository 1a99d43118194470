"""The events of routine operation: worker deployments, drains and a lagging disk."""

import random
import time
from functools import partial
from typing import Final

from amqbroker.console.client import ControlClient
from interop.failures.faults import Fault
from interop.failures.machines import START_S
from interop.failures.movers import CeleryWorker
from interop.failures.network import BROKERS
from interop.failures.soak.cluster import SecureMachines
from tests.support.polling import FailedError

DRAINED_S: Final = 3.0
# A throttled cloud volume: the range of its sync times, and how long it stays slow.
SLOW_SYNC_S: Final = (0.05, 0.3)
LAG_S: Final = 10


class Routine:
    """Chooses the events of each period."""

    def __init__(self, machines: SecureMachines, chosen: random.Random) -> None:
        self._machines = machines
        self._random = chosen
        # How many lagging disks have led to a demotion.
        self.demotions = 0

    def events(self, period: int, workers: list[CeleryWorker]) -> list[Fault]:
        """Return a deployment, and in turn a lagging disk or a drain."""
        worker, node = workers[period % len(workers)], BROKERS[period % len(BROKERS)]
        deployment = Fault("deployment", worker.name, set(), worker.deploy)
        if period % 2 == 0:
            return [deployment, Fault("lagging disk", node, set(), partial(self._lag, node))]
        return [deployment, Fault("drain", node, {node}, partial(self._drain, node))]

    def _drain(self, node: str) -> None:
        self._command(node, "drain")
        if led := [name for name, (leader, _) in self._machines.queues().items() if leader == node]:
            raise FailedError(f"node {node} is drained, but leads {led}")
        # The clients work on the other nodes meanwhile.
        time.sleep(DRAINED_S)
        self._command(node, "revive")

    def _command(self, node: str, command: str) -> None:
        try:
            with ControlClient(self._machines.data(node) / "broker", START_S) as client:
                answer = client.ask(command, {}, lambda _: None)
        except OSError as error:
            raise FailedError(f"{command} of {node}: {error!r}") from None
        if "error" in answer:
            raise FailedError(f"{command} of {node}: {answer['error']}")

    def _lag(self, node: str) -> None:
        disk, was_demoted = self._machines.disks[node], False
        for _ in range(LAG_S):
            disk.delay_syncs(self._random.uniform(*SLOW_SYNC_S))
            # The disk keeps each speed for a second.
            time.sleep(1)
            was_demoted = was_demoted or self._is_demoted(node)
        disk.delay_syncs(0)
        self.demotions += was_demoted

    def _is_demoted(self, node: str) -> bool:
        status, _ = self._machines.ask(node, "cluster_status")
        members = [] if status is None else status["members"]
        return any(each["name"] == node and each["demoted"] for each in members)
