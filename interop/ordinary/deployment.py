"""One build of the broker, running as a single node or as a cluster, and its operator's actions."""

import base64
import json
import math
import shutil
import signal
import sys
import time
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from amqbroker.cli.client import ControlClient
from interop.broker import DEFAULT_COMMAND, started
from interop.cluster import cluster_section, running_zookeeper
from interop.ordinary.failovers import check_members
from tests.promises.releases import ROOT, released_python
from tests.support.polling import wait_until
from tests.support.ports import free_port

NODE, CLUSTER = LAYOUTS = ("node", "cluster")
# The indexes of a cluster's nodes. On a single node, all three mean that node.
FIRST, PAUSED, LAST = range(3)
# The default in a container of 512 MiB.
WATERMARK = "204MiB"
PAUSE_S = 5
# The limit for steps that succeed on every release.
TIMEOUT_S = 180
_HEADERS = {
    "authorization": "Basic " + base64.b64encode(b"guest:guest").decode(),
    "content-type": "application/json",
}


class Build(NamedTuple):
    """An interpreter, and the working directory in which it runs an interpreted broker."""

    python: str
    cwd: Path


def prepare(version_or_commit, directory):
    """Install a release or a commit in a new directory. None selects this checkout."""
    directory.mkdir()
    if version_or_commit is not None:
        return Build(str(released_python(version_or_commit, directory)), directory)
    compiled = shutil.ignore_patterns("*.so", "__pycache__")
    shutil.copytree(ROOT / "amqbroker", directory / "amqbroker", ignore=compiled)
    return Build(sys.executable, directory)


@contextmanager
def deployed(build, layout, directory):
    """Start the nodes of a layout. Their settings and logs stay in `directory`."""
    with ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper()) if layout == CLUSTER else None
        nodes, http_ports = [], []
        for name in "abc" if zookeeper else "a":
            http_ports.append(free_port())
            management = {"listeners": [f"127.0.0.1:{http_ports[-1]}"], "metrics_listeners": []}
            settings = directory / f"{name}.yaml"
            settings.write_text(
                f"memory: {{high_watermark: {WATERMARK}}}\nmanagement: {json.dumps(management)}\n"
                + (cluster_section(name, zookeeper.hosts, copies=1) if zookeeper else "")
            )
            command, log = f"{DEFAULT_COMMAND} --config '{settings}'", directory / f"{name}.log"
            nodes.append(stack.enter_context(started(command, log_file=log, **build._asdict())))
            # A clean stop would hand over queues that nobody needs any more.
            stack.callback(nodes[-1].kill)
        yield Deployment(nodes, http_ports)


class Deployment:
    def __init__(self, nodes, http_ports):
        self.nodes = nodes
        self.http_ports = http_ports
        self.is_cluster = len(nodes) > 1
        self._disturbed_until = dict.fromkeys(nodes, -math.inf)
        self.settle()
        self._log_offsets = {node: node.log_file.stat().st_size for node in nodes}

    def node(self, index):
        return self.nodes[index % len(self.nodes)]

    def request(self, method, path, body=None):
        """Send an HTTP request to the first node, and return the status and the body."""
        with closing(HTTPConnection("127.0.0.1", self.http_ports[FIRST], TIMEOUT_S)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), _HEADERS)
            response = connection.getresponse()
            return response.status, response.read()

    def api(self, method, path, body=None):
        """Return the result of a request to the HTTP API. Raise if it fails."""
        status, text = self.request(method, f"/api/{path}", body)
        assert status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text or "null")

    def ask_all(self, command):
        """Return each node's result of a control command, or {} where the command fails."""
        results = []
        for node in self.nodes:
            with ControlClient(node.data_dir, TIMEOUT_S) as client:
                results.append(client.ask(command, {}).get("result", {}))
        return results

    def settle(self):
        """Wait until all nodes are ready, and all replicas are in sync."""
        wait_until(self._is_settled, "all nodes and replicas are ready", TIMEOUT_S, 0.5)

    def _is_settled(self):
        if not all(health.get("ready") for health in self.ask_all("health")):
            return False
        return not self.is_cluster or all(
            sum(each["running"] and not each["lacking"] for each in status.get("members", ()))
            == len(self.nodes)
            for status in self.ask_all("cluster_status")
        )

    def check_nodes(self, disturbed=None):
        """Raise if a node has exited, or another than `disturbed` has left since the last check."""
        log = b""
        for node in self.nodes:
            node.check()
            added = node.log_file.read_bytes()[self._log_offsets[node] :]
            self._log_offsets[node] += len(added)
            log += added
        expected = [node.log_file.stem for node in self.nodes if node is not disturbed]
        check_members(log.decode(errors="replace"), expected)

    def pause(self):
        """Freeze one node, as the migration of a virtual machine does."""
        with self._disturbing(self.nodes[PAUSED]) as node:
            start = len(self.nodes[LAST].lines)
            node.send_signal(signal.SIGSTOP)
            time.sleep(PAUSE_S)
            # On a busy machine, the failover could otherwise follow the pause.
            self.nodes[LAST].await_log("nodes of the cluster: a, c;", start, PAUSE_S)
            node.send_signal(signal.SIGCONT)

    def restart_in_turn(self):
        for node in self.nodes:
            with self._disturbing(node):
                node.control("drain")
                node.send_signal(signal.SIGTERM)
                node.wait(TIMEOUT_S)
                node.start()
                wait_until(node.is_ready, "the node has restarted", TIMEOUT_S)

    def was_disturbed(self, index, since):
        """Return whether a node has been paused or restarted since a monotonic time."""
        return since < self._disturbed_until[self.node(index)]

    @contextmanager
    def _disturbing(self, node):
        self.settle()
        self._disturbed_until[node] = math.inf
        yield node
        self.settle()
        self.check_nodes(disturbed=node)
        self._disturbed_until[node] = time.monotonic()
