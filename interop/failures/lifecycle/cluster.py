"""A cluster with TLS between its nodes, whose machines come and go. It runs on loopback."""

import json
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

from amqbroker.console.client import ControlClient
from interop.failures.machines import wait_for
from tests.support.auth.certificates import Authority
from tests.support.cluster.zookeeper import RealZooKeeper
from tests.support.polling import FailedError
from tests.support.ports import free_port
from tests.support.process import BrokerProcess

REPLICAS: Final = 3
ASK_S: Final = 30.0
READY_S: Final = 180.0


class Machine:
    """The properties of a node that outlast its restarts."""

    def __init__(self, zone: str) -> None:
        self.zone = zone
        self.client_port, self.peer_port, self.probe_port = free_port(), free_port(), free_port()


class Cluster:
    """`nodes` are the running processes, and `settings` their common `cluster` section."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority(folder)
        self.machines: dict[str, Machine] = {}
        self.nodes: dict[str, BrokerProcess] = {}
        self.settings: dict[str, Any] = {
            "name": "lifecycle",
            "copies": REPLICAS,
            "secret": "known to the nodes of this run",
        }
        self._ensembles: list[RealZooKeeper] = []

    def create(self, zones: dict[str, str]) -> None:
        """Start ZooKeeper, and a node for each name in `zones`."""
        self.zookeeper = self.start_zookeeper()
        self.settings["zookeeper"] = {"hosts": self.zookeeper.hosts.split(",")}
        for name, zone in zones.items():
            self.add(name, zone)

    def start_zookeeper(self) -> RealZooKeeper:
        """Start a new, empty ZooKeeper."""
        ensemble = RealZooKeeper(self.folder / f"zookeeper-{len(self._ensembles)}")
        self._ensembles.append(ensemble)
        ensemble.start()
        ensemble.wait(READY_S)
        return ensemble

    def end(self) -> None:
        """Kill all processes."""
        for node in self.nodes.values():
            node.kill()
        for ensemble in self._ensembles:
            ensemble.stop()

    # One node.

    def add(self, name: str, zone: str) -> None:
        """Start a node on a new machine, and wait until it is ready."""
        self.machines[name] = Machine(zone)
        self.issue_certificate(name)
        self.start(name)
        self.wait_ready(name)

    def issue_certificate(self, name: str) -> None:
        """Write a new certificate and key over the node's files."""
        self.authority.issue(name)

    def configure(self, name: str) -> Path:
        """Write a node's configuration file from `settings`, and return its path."""
        machine = self.machines[name]
        own = {
            "node": name,
            "zone": machine.zone,
            "bind": f"127.0.0.1:{machine.peer_port}",
            "tls": {
                "certificate": str(self.folder / f"{name}.pem"),
                "key": str(self.folder / f"{name}.key"),
                "ca_certificates": self.authority.file,
            },
        }
        probe = f"127.0.0.1:{machine.probe_port}"
        sections = {
            "data_dir": str(self.folder / name),
            "listeners": [f"127.0.0.1:{machine.client_port}"],
            "management": {"listeners": [], "metrics_listeners": [probe]},
            "cluster": self.settings | own,
        }
        file = self.folder / f"{name}.json"
        file.write_text(json.dumps(sections))
        return file

    def start(self, name: str) -> None:
        """Start a node with the current settings, without waiting for it."""
        command = [sys.executable, "-m", "amqbroker", "--config", str(self.configure(name))]
        node = BrokerProcess(command, self.folder / name, log_file=self.folder / f"{name}.log")
        node.start()
        self.nodes[name] = node

    def stop(self, name: str) -> None:
        """Stop a node cleanly."""
        if code := self.nodes[name].stop():
            raise FailedError(f"node {name} exited with code {code}")
        del self.nodes[name]

    def restart(self, name: str) -> None:
        """Restart a node as in a rolling upgrade."""
        self.ctl(name, "drain")
        self.stop(name)
        self.start(name)
        self.wait_ready(name)

    def wait_ready(self, name: str) -> None:
        """Wait until a node passes the readiness probe."""
        wait_for(lambda: self._is_ready(name), f"node {name} is ready", READY_S)

    def _is_ready(self, name: str) -> bool:
        self.nodes[name].check()
        with closing(HTTPConnection("127.0.0.1", self.machines[name].probe_port, ASK_S)) as probe:
            try:
                probe.request("GET", "/health/ready")
                return probe.getresponse().status == 200
            except OSError:
                return False

    def ctl(self, name: str, *words: str) -> str:
        """Run `amqbroker ctl` on a node, and return its output. Raise if it fails."""
        return self.nodes[name].control(*words)

    def ask(self, name: str, command: str, /, **arguments: object) -> tuple[Any, list[list[Any]]]:
        """Return a control command's result and rows. The result is None if the command fails."""
        rows: list[list[Any]] = []
        with ControlClient(self.folder / name, ASK_S) as client:
            return client.ask(command, arguments, rows.extend).get("result"), rows

    # The whole cluster.

    def in_sync(self) -> dict[str, list[str]]:
        """Map each queue to the nodes that are in sync."""
        _, rows = self.ask(min(self.nodes), "list_queues", columns=["name", "in_sync"])
        return {name: nodes or [] for name, nodes in rows}

    def wait_whole(self) -> None:
        """Wait until every queue has exactly three in-sync replicas, all on running nodes."""

        def is_whole() -> bool:
            sets = [set(nodes) for nodes in self.in_sync().values()]
            return bool(sets) and all(len(s) == REPLICAS and s <= set(self.nodes) for s in sets)

        wait_for(is_whole, "all queues have all replicas", READY_S)
