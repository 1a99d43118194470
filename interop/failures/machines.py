"""The processes of a run: three brokers with their disks, and three ZooKeeper servers."""

import json
import os
import re
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from amqbroker.console.client import ControlClient
from interop.failures.network import BROKERS, KEEPERS, Network, mount_memory
from tests.support.balance import describe_unbalanced
from tests.support.cluster.zookeeper import JARS, MAIN, QUICK, SETTINGS
from tests.support.polling import FailedError, wait_until
from tests.support.process import BrokerProcess
from tests.support.program import Program

CLIENT_PORT: Final = 17672
PEER_PORT: Final = 17673
KEEPER_PORT: Final = 17181
# Name prefix of the short-lived queues that clients keep declaring and deleting.
PASSING: Final = "passing-"
DISK_BYTES: Final = 512 << 20

START_S: Final = 60.0
_ASK_S: Final = 2.0


def wait_for(condition: Callable[[], Any], description: str, timeout_s: float = START_S) -> Any:
    """Like `wait_until`, but allow as much time as a start may take."""
    return wait_until(condition, description, timeout_s)


class Broker(BrokerProcess):
    """A broker that can switch between releases."""

    def use_python(self, python: str) -> None:
        """From the next start on, run the release that is installed for this interpreter."""
        at = self.command.index("-m")
        start = at - 2 if self.command[at - 1] == "-I" else at - 1
        # Without -I, another interpreter would import the package of this checkout.
        isolated = [] if python == sys.executable else ["-I"]
        self.command[start:at] = [python, *isolated]


class Machines:
    """The broker and ZooKeeper processes of one cluster, keyed by host name."""

    def __init__(
        self,
        folder: Path,
        network: Network,
        brokers: Sequence[str] = BROKERS,
        keepers: Sequence[str] = KEEPERS,
    ) -> None:
        self.folder = folder
        self.network = network
        self._settings: dict[str, dict[str, Any]] = {}
        self.brokers = {name: self._broker(name, keepers) for name in brokers}
        self.keepers = {name: self._keeper(name, keepers) for name in keepers}

    def _broker(self, name: str, keepers: Sequence[str]) -> Broker:
        data = self.data(name)
        data.mkdir()
        if self.network.can_cut:
            mount_memory(data, DISK_BYTES)
        file = self.folder / f"{name}.json"
        self._settings[name] = self.settings(name, keepers)
        file.write_text(json.dumps(self._settings[name]))
        words = [sys.executable, "-m", "amqbroker", "--config", str(file)]
        return Broker(
            [*self.network.enter(name), *words],
            data / "broker",
            environment=os.environ | {"PYTHONFAULTHANDLER": "1"},
            log_file=self.folder / f"{name}.log",
        )

    def settings(self, name: str, keepers: Sequence[str]) -> dict[str, Any]:
        """Return the configuration of a broker."""
        here = self.network.addresses[name]
        # Clients use the front address. Links from other clusters use the one that can be cut.
        hosts = dict.fromkeys((self.network.fronts[name], here))
        return {
            "data_dir": str(self.data(name) / "broker"),
            "listeners": [f"{host}:{CLIENT_PORT}" for host in hosts],
            "log": {"level": "debug"},
            "management": {"listeners": [], "metrics_listeners": []},
            "loopback_users": [],
            "store": {"journal_file_size_bytes": 4 << 20},
            "disk": {"free_limit": 0},
            "cluster": {
                "name": "failures",
                "node": name,
                # The faults must also reach unreplicated queues. The others have a policy.
                "copies": 1,
                "bind": f"{here}:{PEER_PORT}",
                "address": f"{self.network.hosts[name]}:{PEER_PORT}",
                "secret": "known to the nodes of this run",
                "zookeeper": {
                    "hosts": [f"{self.network.hosts[each]}:{KEEPER_PORT}" for each in keepers]
                },
            },
        }

    def _keeper(self, name: str, keepers: Sequence[str]) -> Program:
        home = self.folder / name
        home.mkdir()
        lines = [
            *SETTINGS,
            f"dataDir={home}",
            f"clientPort={KEEPER_PORT}",
            f"clientPortAddress={self.network.addresses[name]}",
            "admin.enableServer=false",
            "4lw.commands.whitelist=srvr",
        ]
        for number, each in enumerate(keepers, 1):
            address = self.network.addresses[each]
            lines.append(f"server.{number}={address}:{KEEPER_PORT + 1}:{KEEPER_PORT + 2}")
        (home / "zoo.cfg").write_text("\n".join(lines) + "\n")
        (home / "myid").write_text(f"{keepers.index(name) + 1}\n")
        words = ["java", "-Xmx96m", *QUICK]
        words += ["-cp", f"{JARS}/*", MAIN, str(home / "zoo.cfg")]
        return Program([*self.network.enter(name), *words], log_file=self.folder / f"{name}.log")

    def url(self, name: str) -> str:
        """Return the URL at which clients reach this broker."""
        return f"amqp://guest:guest@{self.network.fronts[name]}:{CLIENT_PORT}/"

    def data(self, name: str) -> Path:
        """Return the directory that serves as this broker's disk."""
        return self.folder / f"disk-{name}"

    def start(self) -> None:
        """Start all processes and wait until the brokers have formed a cluster."""
        for keeper in self.keepers.values():
            keeper.start()
        self.start_brokers()

    def start_brokers(self) -> None:
        """Wait for ZooKeeper, start the brokers, and wait until they have formed a cluster."""
        wait_for(self.keeper_that_leads, "ZooKeeper has a leader")
        first, *others = self.brokers
        self.brokers[first].start()
        self.wait_ready(first)
        for name in others:
            self.brokers[name].start()
        for name in others:
            self.wait_ready(name)
        wait_for(lambda: len(self.members()) == len(self.brokers), "all brokers are members")

    def show_stacks(self) -> None:
        """Terminate the brokers, making each dump its stack to its log."""
        for broker in self.brokers.values():
            if broker.pid:
                broker.send_signal(signal.SIGCONT)
                broker.stop(signal.SIGABRT)

    def end(self) -> None:
        """Terminate all processes."""
        for program in (*self.brokers.values(), *self.keepers.values()):
            program.kill()

    def is_ready(self, name: str) -> bool:
        """Return whether this broker has begun to accept clients since it was started."""
        return self.brokers[name].is_ready()

    def pause(self, name: str, seconds: float) -> None:
        """Stop this broker's process for a while."""
        self.brokers[name].send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.brokers[name].send_signal(signal.SIGCONT)

    def reconfigure(self, **cluster: object) -> None:
        """Reload the brokers with their original settings, and these in the section `cluster`."""
        for name, settings in self._settings.items():
            changed = settings | {"cluster": settings["cluster"] | cluster}
            (self.folder / f"{name}.json").write_text(json.dumps(changed))
            wait_for(lambda name=name: self.ask(name, "reload")[0], f"{name} has reloaded")

    def wait_ready(self, name: str) -> None:
        """Wait until this broker accepts clients."""
        wait_for(lambda: self.is_ready(name), f"broker {name} is ready")

    # Queries to the brokers.

    def ask(self, node: str, command: str, **arguments: object) -> tuple[Any, list[list[Any]]]:
        """Return a command's result and rows. The result is None if the broker does not reply."""
        rows: list[list[Any]] = []
        try:
            with ControlClient(self.data(node) / "broker", _ASK_S) as client:
                answer = client.ask(command, arguments, rows.extend)
        except OSError, ValueError:
            return None, []
        if "error" in answer:
            return None, []
        return answer.get("result"), rows

    def members(self, asked: Sequence[str] = ()) -> dict[str, bool]:
        """Map each running member to whether it is the controller."""
        for name in asked or self.brokers:
            result, _ = self.ask(name, "cluster_status")
            if result is not None and result["state"] == "ready":
                return {
                    each["name"]: each["controller"]
                    for each in result["members"]
                    if each["running"]
                }
        return {}

    def queues(self, asked: Sequence[str] = ()) -> dict[str, tuple[str, list[str]]]:
        """Map each long-lived queue to its leader and its in-sync nodes."""
        for name in asked or self.brokers:
            columns = ["name", "leader", "in_sync", "durable"]
            _, rows = self.ask(name, "list_queues", columns=columns)
            if rows:
                lasting = [row for row in rows if row[3] and not row[0].startswith(PASSING)]
                return {row[0]: (row[1], row[2]) for row in lasting}
        return {}

    def unbalanced(self) -> list[str]:
        """Describe the ledgers that do not balance, as the first node that has any lists them."""
        for name in self.brokers:
            _, rows = self.ask(name, "list_queues", columns=["name", "ledger"])
            if rows:
                return describe_unbalanced(rows)
        return []

    def names(self, name: str) -> set[str]:
        """Return the names of all queues that this broker knows."""
        _, rows = self.ask(name, "list_queues", columns=["name"])
        return {row[0] for row in rows}

    def is_whole(self, word: str = "") -> bool:
        """Return whether all nodes are members, and in sync for every queue whose name has `word`.

        Every node is queried, because one that has just restarted may have stale information.
        """
        for name in self.brokers:
            queues = {each: found for each, found in self.queues([name]).items() if word in each}
            if len(self.members([name])) < len(self.brokers) or not queues or self.short(queues):
                return False
        return True

    def short(self, queues: dict[str, tuple[str, list[str]]]) -> dict[str, tuple[str, list[str]]]:
        """Return the queues that are under-replicated."""
        return {name: found for name, found in queues.items() if len(found[1]) < len(self.brokers)}

    def wait_whole(self) -> None:
        """Wait until all nodes are members and in sync for every queue."""
        try:
            wait_for(self.is_whole, "all queues have all copies")
        except FailedError as error:
            found = f"members {self.members()}, queues {self.short(self.queues())}"
            raise FailedError(f"{error}: {found}") from None

    def keeper_that_leads(self) -> str:
        """Return the host of ZooKeeper's leader, or an empty string if there is none."""
        for name in self.keepers:
            try:
                said = _ask_keeper(self.network.addresses[name])
            except OSError:
                continue
            if re.search(r"Mode: (leader|standalone)", said):
                return name
        return ""

    # Disks.

    def fill(self, name: str) -> None:
        """Fill this broker's disk."""
        with (self.data(name) / "filler").open("ab", buffering=0) as filler:
            for size in (1 << 16, 1 << 12):
                try:
                    while filler.write(bytes(size)) == size:
                        pass
                except OSError:
                    pass

    def free(self, name: str) -> None:
        """Free the space that `fill` used."""
        (self.data(name) / "filler").unlink(missing_ok=True)


def _ask_keeper(address: str) -> str:
    """Return a ZooKeeper server's status report."""
    with socket.create_connection((address, KEEPER_PORT), timeout=1) as connection:
        connection.sendall(b"srvr")
        said = b""
        while piece := connection.recv(4096):
            said += piece
    return said.decode()
