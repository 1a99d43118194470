"""Starts amqbroker or RabbitMQ on simulated disks and a simulated network."""

import argparse
import json
import mmap
import os
import random
import secrets
import signal
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import permutations
from pathlib import Path

import trustme
from _broker import Installed
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from amqbroker.deployment.setup.zookeeper.server import server_command
from production.client import PASSWORD, USER
from production.register import RegisterWatch

HOST = "127.0.0.1"


def compile_c(name: str, target: Path, *flags: str) -> Path:
    command = ["cc", "-O1", "-U_FORTIFY_SOURCE", "-pthread", *flags, "-o", target]
    subprocess.run([*command, Path(__file__).with_name(name)], check=True)
    return target


def unused_ports() -> Iterator[int]:
    """Yield free ports below the range that the kernel uses for outgoing connections."""
    for port in range(random.randrange(10_000, 30_000), 32_000):
        with suppress(OSError):
            socket.create_server((HOST, port)).close()
            yield port


PORTS = unused_ports()


def await_port(port: int, process: subprocess.Popen, log: Path) -> None:
    deadline = time.monotonic() + 400
    while process.poll() is None and time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex((HOST, port)) == 0:
                return
        time.sleep(0.1)  # nothing signals that another process has begun to listen
    raise RuntimeError(f"{process.args[0]} does not start:\n{log.read_text()[-2000:]}")


class Node:
    """One broker process, and the settings and counters of its simulated disk."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.name, self.directory, self.pid = directory.name, directory, 0
        self.port, self.peer_port, self.http_port = next(PORTS), next(PORTS), next(PORTS)
        self.tls_port = next(PORTS)
        # The ZooKeeper server on the same machine, with counters of its own.
        self.zookeeper: Node | None = None
        # The process ids of the relays that carry its connections to other nodes.
        self.relays: list[int] = []
        with (directory / "state").open("w+b") as file:
            file.truncate(mmap.PAGESIZE)
            self._state = memoryview(mmap.mmap(file.fileno(), 0)).cast("l")

    def set_sync_ms(self, least: float, most: float) -> None:
        self._state[0], self._state[1] = int(least * 1000), int(most * 1000)
        if self.zookeeper is not None:
            self.zookeeper.set_sync_ms(least, most)

    def set_hiccup_ms(self, duration: float) -> None:
        """Make one sync in fifty take this long."""
        for each in filter(None, (self, self.zookeeper)):
            each._state[10] = int(duration * 1000)

    def signal_network(self, number: int) -> None:
        """Send a signal to the relays of the broker, and of the ZooKeeper server beside it."""
        for each in filter(None, (self, self.zookeeper)):
            for pid in each.relays:
                os.kill(pid, number)

    def signal_machine(self, number: int) -> None:
        """Send a signal to the broker, and to the ZooKeeper server beside it."""
        for each in filter(None, (self, self.zookeeper)):
            os.kill(each.pid, number)

    def divert(self, index: int, peer_port: int, relay_port: int) -> None:
        self._state[4 + index], self._state[7 + index] = peer_port, relay_port

    def sync_count(self) -> int:
        return self._state[2]

    def written_bytes(self) -> int:
        return self._state[3]


class Deployment:
    """One or three nodes of a broker. Closing `stack` ends all their processes."""

    def __init__(
        self, stack: ExitStack, size: int, round_trip_ms: float, watermark_mib: int = 0
    ) -> None:
        """With a memory watermark, the nodes also get the HTTP API, TLS and shovels."""
        self._watermark_mib = watermark_mib
        self._stack = stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cloud")))
        self.nodes = [Node(self.directory / name) for name in "abc"[:size]]
        self.pids: list[int] = []
        self.register: RegisterWatch | None = None
        authority, self.tls = trustme.CA(), ssl.create_default_context()
        authority.configure_trust(self.tls)
        self._certificate = self.directory / "broker.pem"
        issued = authority.issue_cert(HOST)
        # ZooKeeper reads only keys in PKCS #8.
        key = load_pem_private_key(issued.private_key_pem.bytes(), None)
        key_text = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        self._certificate.write_bytes(key_text + issued.cert_chain_pems[0].bytes())
        self._shim = compile_c("shim.c", self.directory / "shim.so", "-shared", "-fPIC")
        self._authority_file = self.directory / "ca.pem"
        authority.cert_pem.write_to_path(self._authority_file)
        self._round_trip_ms = round_trip_ms
        self._delay_connections(self.nodes)

    def _delay_connections(self, nodes: list[Node]) -> None:
        if len(nodes) > 1 and self._round_trip_ms:
            relay = self.directory / "relay"
            if not relay.exists():
                compile_c("relay.c", relay)
            for node, peer in permutations(nodes, 2):
                port, delay_us = next(PORTS), int(self._round_trip_ms * 500)
                pid = self._start("relay", [relay, port, peer.peer_port, delay_us], port)
                node.divert(nodes.index(peer), peer.peer_port, port)
                node.relays.append(pid)
                peer.relays.append(pid)

    def _start(self, name: str, command: list, port: int, **environment: object) -> int:
        """Start a process, wait until it listens, and return its id."""
        log = self.directory / f"{name}.log"
        with log.open("ab") as output:
            process = subprocess.Popen(
                [str(word) for word in command],
                env=os.environ | {key: str(value) for key, value in environment.items()},
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

        @self._stack.callback
        def end() -> None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        await_port(port, process, log)
        return process.pid

    def _start_node(self, node: Node, command: list, **environment: object) -> int:
        shim = {"LD_PRELOAD": self._shim, "CLOUD_STATE": node.directory / "state"}
        return self._start(node.name, command, node.port, **environment | shim)

    def start(self, broker: Installed | Path, has_ensemble: bool = False) -> None:
        if isinstance(broker, Installed):
            self.start_amqbroker(broker, has_ensemble)
        else:
            self.start_rabbitmq(broker)
        # A node listens slightly before it is a full member.
        time.sleep(len(self.nodes))

    def start_amqbroker(self, build: Installed, has_ensemble: bool = False) -> None:
        cluster = {"name": "cloud", "secret": secrets.token_hex(16)}
        tls = {"certificate": str(self._certificate), "ca_certificates": str(self._authority_file)}
        if len(self.nodes) > 1 and has_ensemble:
            cluster |= {"tls": tls, "zookeeper": {"hosts": self._start_ensemble(), "tls": tls}}
        elif len(self.nodes) > 1:
            cluster["zookeeper"] = {"hosts": [self._start_zookeeper()]}
        for node in self.nodes:
            settings = {
                "listeners": [f"{HOST}:{node.port}"],
                "data_dir": str(node.directory / "data"),
                "first_start": {"user": USER, "password": PASSWORD},
                "management": {"listeners": [], "metrics_listeners": []},
            }
            if self._watermark_mib:
                settings["memory"] = {"high_watermark": f"{self._watermark_mib}MiB"}
                settings["management"]["listeners"] = [f"{HOST}:{node.http_port}"]
                settings["tls_listeners"] = [f"{HOST}:{node.tls_port}"]
                settings["tls"] = {"certificate": str(self._certificate)}
            if len(self.nodes) > 1:
                own = {"node": node.name, "bind": f"{HOST}:{node.peer_port}"}
                if has_ensemble:
                    # All servers are local here, so the node uses the first.
                    first = f"{HOST}:{node.zookeeper.port}"
                    hosts = sorted(cluster["zookeeper"]["hosts"], key=lambda each: each != first)
                    own["zookeeper"] = cluster["zookeeper"] | {"hosts": hosts}
                settings["cluster"] = cluster | own
            config = node.directory / "config.yaml"
            config.write_text(json.dumps(settings))
            command = [build.python, "-m", "amqbroker", "--config", config]
            node.pid = self._start_node(node, command, **build.environment)
            self.pids.append(node.pid)
        if len(self.nodes) > 1:
            files = (self._certificate, self._authority_file) if has_ensemble else None
            # In an ensemble, this is ZooKeeper's leader.
            server = cluster["zookeeper"]["hosts"][int(has_ensemble)]
            self.register = RegisterWatch(server, cluster["name"], files)
            self._stack.callback(self.register.close)

    def _start_zookeeper(self) -> str:
        port, config = next(PORTS), self.directory / "zoo.cfg"
        config.write_text(
            f"dataDir={self.directory}/zookeeper\nclientPortAddress={HOST}\nclientPort={port}\n"
            "tickTime=1000\nadmin.enableServer=false\nforceSync=no\n"
        )
        java = ["java", "-Xmx96m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
        server = ["-cp", "/usr/share/java/*", "org.apache.zookeeper.server.quorum.QuorumPeerMain"]
        self.pids.append(self._start("zookeeper", [*java, *server, config], port))
        return f"{HOST}:{port}"

    def _start_ensemble(self) -> list[str]:
        """Start a ZooKeeper server with TLS beside each node. That of node b becomes the leader."""
        a, b, c = servers = [Node(each.directory / f"zookeeper-{each.name}") for each in self.nodes]
        self._delay_connections(servers)
        ids = {a: 1, b: 3, c: 2}
        settings = [
            *("tickTime=1000", "initLimit=10", "syncLimit=3", "admin.enableServer=false"),
            *("sslQuorum=true", f"secureClientPortAddress={HOST}"),
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
            *(f"server.{ids[x]}={HOST}:{x.peer_port}:{x.http_port}" for x in servers),
        ]
        for prefix in "ssl", "ssl.quorum":
            settings.append(f"{prefix}.keyStore.location={self._certificate}")
            settings.append(f"{prefix}.trustStore.location={self._authority_file}")
            settings.append(f"{prefix}.hostnameVerification=false")
        # The library diverts only IPv4 connections.
        java, *arguments = server_command()
        command = [java, "-Djava.net.preferIPv4Stack=true", *arguments]
        # The highest id among the first two servers wins the election.
        for node, server in zip(self.nodes, servers, strict=True):
            own = [f"dataDir={server.directory}", f"secureClientPort={server.port}"]
            (server.directory / "zoo.cfg").write_text("\n".join([*settings, *own]))
            (server.directory / "myid").write_text(str(ids[server]))
            server.pid = self._start_node(server, [*command, server.directory / "zoo.cfg"])
            node.zookeeper = server
            self.pids.append(server.pid)
        return [f"{HOST}:{each.port}" for each in servers]

    def start_rabbitmq(self, prefix: Path) -> None:
        programs, epmd_port = prefix.resolve() / "bin", next(PORTS)
        self._start("epmd", [programs / "epmd", "-address", HOST, "-port", epmd_port], epmd_port)
        plugins = "rabbitmq_management, rabbitmq_shovel" if self._watermark_mib else ""
        (self.directory / "plugins").write_text(f"[{plugins}].")
        members = ""
        for number, node in enumerate(self.nodes, 1):
            members += f"cluster_formation.classic_config.nodes.{number} = {node.name}@localhost\n"
            limits = plugins and (
                f"vm_memory_high_watermark.absolute = {self._watermark_mib}MiB\n"
                f"management.tcp.ip = {HOST}\nmanagement.tcp.port = {node.http_port}\n"
                f"listeners.ssl.1 = {HOST}:{node.tls_port}\nssl_options.verify = verify_none\n"
                f"ssl_options.certfile = {self._certificate}\n"
                f"ssl_options.keyfile = {self._certificate}\n"
            )
            (node.directory / "rabbitmq.conf").write_text(
                f"listeners.tcp.1 = {HOST}:{node.port}\ndistribution.listener.interface = {HOST}\n"
                f"default_user = {USER}\ndefault_pass = {PASSWORD}\nlog.file.level = warning\n"
                f"cluster_formation.peer_discovery_backend = classic_config\n{members}{limits}"
            )
            self._start_node(
                node,
                [programs / "rabbitmq-server"],
                HOME=self.directory,
                PATH=f"{programs}:{os.environ['PATH']}",
                ERL_EPMD_ADDRESS=HOST,
                ERL_EPMD_PORT=epmd_port,
                ERL_CRASH_DUMP_SECONDS=0,
                RABBITMQ_NODENAME=f"{node.name}@localhost",
                RABBITMQ_DIST_PORT=node.peer_port,
                RABBITMQ_CONFIG_FILE=node.directory / "rabbitmq.conf",
                RABBITMQ_ENABLED_PLUGINS_FILE=self.directory / "plugins",
                RABBITMQ_MNESIA_BASE=node.directory / "data",
                RABBITMQ_LOG_BASE=node.directory / "log",
                RABBITMQ_PID_FILE=node.directory / "pid",
            )
            node.pid = int((node.directory / "pid").read_text())
            self.pids.append(node.pid)

    def cpu_seconds(self) -> float:
        # These are the clock ids that clock_getcpuclockid(3) returns. /proc rounds to 10 ms.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)

    def starved_seconds(self) -> float:
        """Return how long the threads of the nodes and of this process have waited for a CPU."""
        total = 0
        for pid in (os.getpid(), *(node.pid for node in self.nodes if node.pid in self.pids)):
            for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
                with suppress(OSError):
                    total += int(path.read_text().split()[1])
        return total / 1e9


@contextmanager
def deployed(
    broker: Installed | Path, size: int, options: argparse.Namespace
) -> Iterator[Deployment]:
    """Start a build of amqbroker, or the RabbitMQ that is installed at a prefix."""
    with ExitStack() as stack:
        deployment = Deployment(stack, size, options.round_trip_ms * options.slow_motion)
        deployment.start(broker, options.ensemble)
        yield deployment
