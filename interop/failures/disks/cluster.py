"""A cluster of the matrix: three brokers with small files, and disks that can fail."""

import secrets
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from amqbroker.server.encryption.aes import AesPrimitives
from amqbroker.store.encryption.keyring import Keyring
from interop.failures.disks.io_errors import IoErrors
from interop.failures.machines import Machines, wait_for
from interop.failures.network import Network

KEEPER: Final = "keeper"
# The name of the queue that has only one replica.
UNREPLICATED: Final = "unreplicated"
# A node reads the register in ZooKeeper once a second.
_REGISTER_S: Final = 1.2


class Cluster(Machines):
    """Three brokers. Their ZooKeeper server is shared with other clusters, and already runs."""

    def __init__(
        self,
        folder: Path,
        network: Network,
        nodes: Sequence[str],
        library: Path,
        *,
        is_encrypted: bool,
    ) -> None:
        folder.mkdir()
        self._key = secrets.token_bytes(32) if is_encrypted else None
        super().__init__(folder, network, nodes, [KEEPER])
        self.io_errors: dict[str, IoErrors] = {}
        for node, broker in self.brokers.items():
            self.io_errors[node] = IoErrors(library, folder / f"{node}.errors", self.data(node))
            broker.environment |= self.io_errors[node].environment

    def settings(self, name: str, keepers: Sequence[str]) -> dict[str, Any]:
        settings = super().settings(name, keepers)
        settings["cluster"]["name"] = self.folder.name
        settings["log"] = {"level": "info"}
        # With these sizes, two thousand messages fill segments and several journal files.
        settings["memory"] = {"queue_bytes_max": "1MiB"}
        settings["store"] = {"journal_file_size_bytes": "256KiB"}
        # At this rate, verification rests for only seconds between passes.
        settings["store"]["verify_bytes_per_second"] = "256MiB"
        if self._key is not None:
            settings["encryption"] = {"keys": self._key.hex()}
        return settings

    def keyring(self) -> Keyring | None:
        return None if self._key is None else Keyring([self._key], AesPrimitives())

    def directory(self, node: str) -> Path:
        """Return a node's data directory."""
        return self.data(node) / "broker"

    def others(self, node: str) -> list[str]:
        return [each for each in self.brokers if each != node]

    def short(self, queues: dict[str, tuple[str, list[str]]]) -> dict[str, tuple[str, list[str]]]:
        return {name: each for name, each in super().short(queues).items() if name != UNREPLICATED}

    def command(self, node: str, command: str, **arguments: object) -> None:
        """Run an idempotent command, and repeat it until it succeeds."""
        wait_for(lambda: self.ask(node, command, **arguments)[0] is not None, f"{node}: {command}")

    def member_ids(self, asked: str) -> dict[str, bool]:
        """Map the id of each member to whether it is running."""
        status = wait_for(lambda: self.ask(asked, "cluster_status")[0], f"status of {asked}")
        return {each["id"]: each["running"] for each in status["members"]}

    def leaders(self, asked: str) -> set[str]:
        """Return the leaders of the replicated queues."""
        return {each[0] for name, each in self.queues([asked]).items() if name != UNREPLICATED}

    def lead(self, node: str) -> None:
        """Make a node the leader of all replicated queues."""
        if self.leaders(node) == {node}:
            return
        for other in self.others(node):
            self.command(other, "drain")
        wait_for(lambda: self.leaders(node) == {node}, f"{node} leads all queues")
        for other in self.others(node):
            self.command(other, "revive")
        self.wait_whole()

    @contextmanager
    def suspended(self, node: str) -> Iterator[None]:
        """Keep a node from changing its files, if it is running."""
        self.brokers[node].send_signal(signal.SIGSTOP)
        try:
            wait_for(self.brokers[node].is_suspended, f"{node} is suspended")
            yield
        finally:
            self.brokers[node].send_signal(signal.SIGCONT)

    def shut_down(self, last: str) -> None:
        """Stop the nodes one by one, so that `last` is the only member left in the register."""
        for stopped, node in enumerate(self.others(last), 1):
            self.brokers[node].stop()
            left = len(self.brokers) - stopped
            wait_for(lambda left=left: len(self.members([last])) == left, f"{node} has left")
        # The scenario needs the last node to have read the register, which no command shows.
        time.sleep(_REGISTER_S)
        self.brokers[last].stop()

    def cut_power(self) -> None:
        """End all nodes before any of them can notice the end of another."""
        for broker in self.brokers.values():
            broker.send_signal(signal.SIGSTOP)
        for broker in self.brokers.values():
            broker.kill()

    def check_running(self) -> None:
        """Raise FailedError if a broker has exited."""
        for broker in self.brokers.values():
            broker.check()
