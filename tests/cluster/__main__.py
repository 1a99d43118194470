"""Runs a demo cluster: python -m tests.cluster

Starts ZooKeeper and three nodes on loopback with config/cluster.yaml, and prints their logs. Ctrl-C
stops them and deletes their data.
"""

import os
import secrets
import signal
import sys
import tempfile
import threading
from pathlib import Path

from tests.support.cluster.zookeeper import RealZooKeeper, is_installed
from tests.support.ports import free_port
from tests.support.process import READY, BrokerProcess

CONFIG = Path(__file__).parents[2] / "config" / "cluster.yaml"
POLL_S = 0.1
# A node that exits is restarted after this time.
AWAY_S = 5.0


class Node(BrokerProcess):
    """A node on free ports, whose log is copied to standard output."""

    def __init__(self, name, folder, hosts, secret):
        self.name = name
        self.http_address = f"127.0.0.1:{free_port()}"
        self.metrics_address = f"127.0.0.1:{free_port()}"
        environment = os.environ | {
            "AMQBROKER_DATA_DIR": str(folder),
            "AMQBROKER_LISTENERS": f"127.0.0.1:{free_port()}",
            "AMQBROKER_MANAGEMENT_LISTENERS": self.http_address,
            "AMQBROKER_MANAGEMENT_METRICS_LISTENERS": self.metrics_address,
            "AMQBROKER_CLUSTER_SECRET": secret,
            "AMQBROKER_CLUSTER_NODE": name,
            "AMQBROKER_CLUSTER_BIND": f"127.0.0.1:{free_port()}",
            "AMQBROKER_CLUSTER_ZOOKEEPER_HOSTS": hosts,
        }
        command = [sys.executable, "-m", "amqbroker", "--config", str(CONFIG)]
        super().__init__(command, folder, environment=environment, echo=f"{name} | ", detached=True)
        self.start()


def show(nodes, folder):
    """Print the nodes' addresses and some commands to try."""
    print("\nOne broker, three addresses; user guest, password guest:\n")
    for node in nodes:
        print(f"  amqp://guest:guest@{node.address}/    node {node.name}, process {node.pid}")
        print(f"    web UI   http://{node.http_address}/")
        print(f"    metrics  http://{node.metrics_address}/metrics")
    print(f"\nCommands:  amqbroker ctl --data-dir {folder}/a list_queues")
    print(f"Try:       kill -9 {nodes[0].pid}    it is started again after {AWAY_S:.0f} s")
    print("Ctrl-C ends all of it.\n", flush=True)


def serve(nodes, folder, stopped):
    """Keep the nodes running until `stopped` is set, and return the exit code."""
    while not all(node.find_log(READY) for node in nodes):
        if stopped.wait(POLL_S):
            return 0
        if any(node.has_exited() for node in nodes):
            return 1
    show(nodes, folder)
    while not stopped.wait(POLL_S):
        for node in nodes:
            if node.has_exited() and not stopped.wait(AWAY_S):
                node.wait()
                node.start()
    return 0


def main():
    if not is_installed():
        print("Debian's packages zookeeper and default-jre-headless are needed", file=sys.stderr)
        return 1
    stopped = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopped.set())
    with tempfile.TemporaryDirectory(prefix="amqbroker-cluster-") as name:
        folder = Path(name)
        zookeeper = RealZooKeeper(folder / "zookeeper")
        nodes = []
        try:
            zookeeper.start_all()
            secret = secrets.token_hex(32)
            nodes = [Node(name, folder / name, zookeeper.hosts, secret) for name in "abc"]
            return serve(nodes, folder, stopped)
        finally:
            for node in nodes:
                node.send_signal(signal.SIGTERM)
            for node in nodes:
                node.close()
            zookeeper.stop()


if __name__ == "__main__":
    sys.exit(main())
