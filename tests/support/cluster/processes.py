"""Runs cluster nodes as separate processes, with a real ZooKeeper."""

import re
from itertools import count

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
            "zookeeper": {"hosts": self.hosts},
        }
        place = self.folder / (folder or name)
        api = {"listeners": list(management), "metrics_listeners": []}
        if name in self.nodes:
            self.nodes[name].end()
        node = ForkedBroker(
            place, wait=False, cluster=cluster | settings, management=api, **(sections or {})
        )
        self.nodes[name] = node
        if wait:
            node.expect_log(" ready on ")
            node.await_ready()
        return node

    def start_all(self, names="abc"):
        """Start these nodes concurrently, and wait until all are members."""
        for name in names:
            self.start(name, wait=False)
        shown = ", ".join(names)
        for name in names:
            self.nodes[name].await_ready()
            self.nodes[name].expect_log(f"nodes of the cluster: {shown};")
        return [self.nodes[name] for name in names]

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
