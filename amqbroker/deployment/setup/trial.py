"""Runs a generated three-node cluster on loopback, until it is interrupted."""

import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, final

import click

from amqbroker.console.client import BrokerError, request_in
from amqbroker.deployment.setup.files import SetupError, write_file
from amqbroker.deployment.setup.generation import directory
from amqbroker.deployment.setup.generation.node_files import (
    BROKER_CONFIG,
    ZOOKEEPER_CONFIG,
    Layout,
    node_files,
)
from amqbroker.deployment.setup.generation.plan import ADMINISTRATOR, APPLICATION, Node, Plan, Ports
from amqbroker.deployment.setup.zookeeper import server as zookeeper

_HOST: Final = "127.0.0.1"
_POLL_S: Final = 0.2
_RESTART_S: Final = 5.0
# Ports below the ephemeral range, which no outgoing connection takes while a node is down.
_PORTS: Final = range(21000, 25000)
# The listeners without TLS that a trial adds.
_PLAIN: Final = ("LISTENERS", "MANAGEMENT_LISTENERS", "MANAGEMENT_METRICS_LISTENERS")


@final
class _Process:
    def __init__(self, command: list[str], log: Path, settings: dict[str, str]) -> None:
        self._command, self.log = command, log
        # A variable such as AMQBROKER_DATA_DIR would point the trial at a real broker's data.
        inherited = {key: value for key, value in os.environ.items() if "AMQBROKER_" not in key}
        self._environment = inherited | {f"AMQBROKER_{key}": settings[key] for key in settings}
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                self._command, stdout=log, stderr=log, env=self._environment
            )

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()


def run_trial() -> None:
    server_command = zookeeper.server_command()
    stopped = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: stopped.set())
    # Trials must not share a range, because ZooKeeper binds its quorum port only while it leads.
    ports = filter(_is_free, _PORTS[os.getpid() % 75 * 50 :])
    plan = Plan.new("trial")
    for name, password in ((ADMINISTRATOR, ""), (APPLICATION, ""), ("guest", "guest")):
        plan.add_user(name, password)
    own_ports = {name: Ports(*(next(ports) for _ in Ports.__struct_fields__)) for name in "abc"}
    plan.add_nodes([Node(name, _HOST, ports=own) for name, own in own_ports.items()])
    with TemporaryDirectory(prefix="amqbroker-") as name, ExitStack() as stack:
        root, processes, lines = Path(name), [], []
        directory.create(root / plan.name, plan)
        click.echo(f"Starting three nodes, each with ZooKeeper. Logs: {root}/*/*.log")
        for node in plan.nodes:
            home = root / node.name
            layout = Layout(home, home / "data", home / "zookeeper", _HOST)
            for file, text in node_files(plan, node, layout).items():
                write_file(home / file, text)
            zookeeper.prepare_directory(layout.zookeeper_data, node.server_id, may_vote_empty=True)
            plain = {key: node.address(next(ports)) for key in _PLAIN}
            broker = [sys.executable, "-m", "amqbroker", "--config", str(home / BROKER_CONFIG)]
            server = [*server_command, str(home / ZOOKEEPER_CONFIG)]
            for command, log in ((server, "zookeeper.log"), (broker, "broker.log")):
                processes.append(_Process(command, home / log, plain))
                stack.callback(processes[-1].kill)
            amqp, http, metrics = plain.values()
            lines += [
                f"  amqp://guest:guest@{amqp}/  node {node.name}, pid {processes[-1].child.pid}",
                f"    web UI http://{http}/  metrics http://{metrics}/metrics",
            ]
        while not all(_is_ready(root / node.name / "data") for node in plan.nodes):
            if stopped.wait(_POLL_S):
                return
            for process in processes:
                if process.child.poll() is not None:
                    tail = process.log.read_text(errors="replace").splitlines()[-10:]
                    raise SetupError(f"a process has exited; {process.log.name} ends with:", *tail)
        click.echo("\n".join(["", *lines, ""]))
        click.echo(f"Commands:  amqbroker ctl --remote {root / plan.name} cluster_status")
        click.echo(f"With TLS:  see the Python modules in {root / plan.name}/clients")
        click.echo(f"Failover:  kill -9 a node; it is restarted after {_RESTART_S:.0f} seconds")
        click.echo("Ctrl-C stops the cluster and deletes its data.")
        while not stopped.wait(_POLL_S):
            for process in processes:
                if process.child.poll() is not None and not stopped.wait(_RESTART_S):
                    process.start()
                    program = f"{process.log.stem} of node {process.log.parent.name}"
                    click.echo(f"Restarted the {program}, pid {process.child.pid}")


def _is_free(port: int) -> bool:
    with suppress(OSError), socket.create_server((_HOST, port)):
        return True
    return False


def _is_ready(data: Path) -> bool:
    with suppress(BrokerError):
        return bool(request_in(data, "health")["ready"])
    return False
