"""Runs cluster nodes as separate processes, with a real ZooKeeper."""

import json
import re
from contextlib import contextmanager
from itertools import count

from click.testing import CliRunner
from kazoo.client import KazooClient

from amqbroker.cli.ctl.group import ctl
from tests.support.ports import free_port
from tests.support.process import ForkedBroker

SECRET = "known to all of the nodes"
IS_CONTROLLER = "this node is the controller"
NUMBERS = count(1)


class Processes:
    """Node processes by name, each with its own subdirectory. Leaving the `with` block stops
    them.
    """

    def __init__(self, folder, zookeeper):
        self.folder = folder
        self.name = f"east-{next(NUMBERS)}"
        self.hosts = zookeeper.hosts.split(",")
        self.nodes = {}
        # The inter-node port of each node.
        self.ports = {}

    def start(self, name, *, wait=True, folder=None, management=(), sections=None, **settings):
        """Start or restart a node.

        `settings` override the `cluster` configuration section, `sections` adds other sections, and
        `management` lists the HTTP API's addresses.
        """
        port = self.ports.setdefault(name, free_port())
        cluster = {
            "name": self.name,
            "node": name,
            "bind": f"127.0.0.1:{port}",
            "secret": SECRET,
            # As in memory, a classic queue has mirrors only if the test asks for them.
            "copies": 1,
            "zookeeper": {"hosts": self.hosts},
        }
        place = self.folder / (folder or name)
        api = {"listeners": list(management), "metrics_listeners": []}
        if name in self.nodes:
            self.nodes[name].end()
        node = ForkedBroker(
            place,
            wait=False,
            config_file=self.folder / f"{name}.json",
            cluster=cluster | settings,
            management=api,
            **(sections or {}),
        )
        self.nodes[name] = node
        if wait:
            node.expect_log(" ready on ")
            node.await_ready()
        return node

    def start_all(self, names="abc", **settings):
        """Start these nodes concurrently, and wait until all are members."""
        for name in names:
            self.start(name, wait=False, **settings)
        shown = ", ".join(names)
        for name in names:
            self.nodes[name].await_ready()
            self.nodes[name].expect_log(f"nodes of the cluster: {shown};")
        return [self.nodes[name] for name in names]

    def reload(self, name, code=0, **settings):
        """Change a node's `cluster` section, and return the output of `ctl reload`."""
        file = self.folder / f"{name}.json"
        config = json.loads(file.read_text())
        config["cluster"] |= settings
        file.write_text(json.dumps(config))
        return run(self.nodes[name], "reload", code=code)

    def controller(self):
        """Return the name of the controller, according to the newest log line that names one."""
        lines = [line for node in self.nodes.values() for line in node.lines]
        elections = [
            re.search(r"nodes of the cluster: .*; the controller is (\w+)", line) for line in lines
        ]
        return max((line, found[1]) for line, found in zip(lines, elections, strict=True) if found)[
            1
        ]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in self.nodes.values():
            node.end()


def run(node, *command, code=0):
    """Run a `ctl` command on this node, and return its output."""
    done = CliRunner().invoke(ctl, [command[0], "--data-dir", str(node.data_dir), *command[1:]])
    assert code is None or done.exit_code == code, done.output
    return done.output


@contextmanager
def _zookeeper_client(zookeeper):
    client = KazooClient(zookeeper.hosts)
    client.start()
    try:
        yield client
    finally:
        client.stop()
        client.close()


def read_register(cluster, zookeeper):
    """Return the text of the cluster's register."""
    with _zookeeper_client(zookeeper) as client:
        return client.get(f"/amqbroker/{cluster.name}")[0].decode()


def delete_register(cluster, zookeeper):
    """Delete the cluster's register, as if ZooKeeper had lost its disk."""
    with _zookeeper_client(zookeeper) as client:
        client.delete(f"/amqbroker/{cluster.name}")
