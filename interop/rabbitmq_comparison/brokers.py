"""Starts and stops both brokers, on free loopback ports and in temporary directories."""

import json
import os
import shutil
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from interop import broker as amqbroker
from interop import cluster
from interop.clients.python.address import Address
from interop.rabbitmq_comparison import definitions
from interop.rabbitmq_comparison.installed import SYSTEM, Installed, reference
from interop.rabbitmq_comparison.spread import Spread
from tests.support.ports import free_port
from tests.support.process import BrokerProcess
from tests.support.sockets import answers

_START_S: Final = 180.0
_STOP_S: Final = 20.0
_POLL_S: Final = 0.1


class NoBrokerError(Exception):
    """A broker failed to start or to execute a command."""


class Broker:
    """A broker that scenarios run on. It has `controls` only if the run started it."""

    def __init__(self, name: str, address: Address, controls: Controls | None = None) -> None:
        self.name = name
        self.address = address
        self.controls = controls
        # Set if the broker is a node of a cluster whose other nodes are to lead queues.
        self.spread: Spread | None = None


class Controls(ABC):
    """Operator actions on a running broker."""

    @abstractmethod
    def control(self, *arguments: str) -> str:
        """Run a rabbitmqctl or `amqbroker ctl` command and return its output."""

    @abstractmethod
    def set_policy(
        self,
        name: str,
        pattern: str,
        definition: dict[str, Any] | None,
        *,
        of_operator: bool = False,
    ) -> None:
        """Set or clear a policy in the virtual host `/`."""

    @abstractmethod
    def limit_memory(self, tight: bool) -> None:
        """Raise the memory alarm if `tight`, and otherwise clear it."""

    @abstractmethod
    def limit_disk(self, tight: bool) -> None:
        """Raise the disk alarm if `tight`, and otherwise clear it."""

    @abstractmethod
    def trace(self, on: bool) -> None:
        """Turn the firehose of the virtual host `/` on or off."""


class Node(Controls):
    """A RabbitMQ node started by the run, on which Erlang functions can be called."""

    def __init__(
        self, name: str, installed: Installed, cookie: str, environment: dict[str, str]
    ) -> None:
        self._running = ExitStack()
        self._name = name
        self.installed = installed
        self._cookie = cookie
        self.environment = environment
        self.http_port = 0

    def start(self) -> None:
        """Start the node, and wait until it accepts connections."""
        directory = Path(self.environment["RABBITMQ_BASE"])
        command, log = [str(self.installed.scripts / "rabbitmq-server")], directory / "out"
        running = _running(command, directory, self.environment, log)
        self._process = self._running.enter_context(running)
        _wait_answers(int(self.environment["RABBITMQ_NODE_PORT"]), self._process, log)

    def stop(self) -> None:
        """Stop the node gracefully."""
        self._running.close()

    def kill(self) -> None:
        """Kill the node with SIGKILL."""
        os.killpg(self._process.pid, signal.SIGKILL)
        self.stop()

    def control(self, *arguments: str) -> str:
        """Run rabbitmqctl and return its output."""
        done = subprocess.run(
            [str(self.installed.scripts / "rabbitmqctl"), "-q", "-n", self._name, *arguments],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_START_S,
        )
        if done.returncode:
            raise NoBrokerError(f"rabbitmqctl {' '.join(arguments)}\n{done.stdout}")
        return done.stdout

    def call(self, expression: str) -> str:
        """Evaluate an Erlang expression on the node and return the printed result."""
        done = subprocess.run(
            ["erl_call", "-sname", self._name, "-c", self._cookie, "-e"],
            input=f"{expression}.\n",
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=_START_S,
            check=True,
        )
        if not done.stdout.startswith("{ok,"):
            raise NoBrokerError(f"{expression}: {done.stdout}")
        return done.stdout

    def set_policy(
        self,
        name: str,
        pattern: str,
        definition: dict[str, Any] | None,
        *,
        of_operator: bool = False,
    ) -> None:
        # Call the same function as rabbitmqctl, which would take seconds to start.
        kind = "_op" if of_operator else ""
        if definition is None:
            done = self.call(f"rabbit_policy:delete{kind}({_binary('/')}, {_binary(name)}, <<>>)")
        else:
            values = ("/", name, pattern, json.dumps(definition), "0", "all", "")
            done = self.call(f"rabbit_policy:parse_set{kind}({', '.join(map(_binary, values))})")
        if "ok" not in done.partition(",")[2]:
            raise NoBrokerError(f"policy {name} {definition}: {done}")

    def limit_memory(self, tight: bool) -> None:
        share = "0.00001" if tight else "0.6"
        self.call(f"vm_memory_monitor:set_vm_memory_high_watermark({share})")

    def limit_disk(self, tight: bool) -> None:
        limit = "{mem_relative, 100000.0}" if tight else "1000000"
        self.call(f"rabbit_disk_monitor:set_disk_free_limit({limit})")

    def trace(self, on: bool) -> None:
        self.call(f'rabbit_trace:{"start" if on else "stop"}(<<"/">>)')


class Own(Controls):
    """An amqbroker started by the run. Its configuration file begins with `section`."""

    def __init__(self, broker: BrokerProcess, settings: Path, section: str) -> None:
        self._broker = broker
        self._settings = settings
        self._section = section
        self._memory = self._disk = False

    @staticmethod
    def configuration(memory: bool = False, disk: bool = False) -> str:
        """Return the contents of the configuration file."""
        return (
            f"memory: {{high_watermark: {'1MiB' if memory else '1.0'}}}\n"
            f"disk: {{free_limit: {'1000000GiB' if disk else '1MiB'}}}\n"
        )

    def control(self, *arguments: str) -> str:
        return self._broker.control(*arguments)

    def set_policy(
        self,
        name: str,
        pattern: str,
        definition: dict[str, Any] | None,
        *,
        of_operator: bool = False,
    ) -> None:
        kind = "operator_policy" if of_operator else "policy"
        if definition is None:
            self.control(f"clear_{kind}", name)
        else:
            self.control(f"set_{kind}", name, pattern, json.dumps(definition))

    def limit_memory(self, tight: bool) -> None:
        self._memory = tight
        self._reload()

    def limit_disk(self, tight: bool) -> None:
        self._disk = tight
        self._reload()

    def _reload(self) -> None:
        self._settings.write_text(self._section + self.configuration(self._memory, self._disk))
        self.control("reload")

    def trace(self, on: bool) -> None:
        self.control("trace_on" if on else "trace_off")


@contextmanager
def rabbitmq(
    node: str = "",
    furnished: bool = True,
    http_port: int = 0,
    installed: Installed | None = None,
    plugins: Sequence[str] = (),
    settings: str = "",
) -> Iterator[Broker]:
    """Run a RabbitMQ node (by default the reference version) with a private epmd.

    `furnished` imports the scenarios' definitions. The HTTP API is enabled if a port is given,
    together with the given plugins. `settings` are further lines for rabbitmq.conf.
    """
    installed = installed or reference()
    with ExitStack() as stack:
        epmd = stack.enter_context(_names(installed))
        node = node or f"beside{os.getpid()}@localhost"
        yield stack.enter_context(
            _rabbitmq(installed, epmd, node, furnished, http_port, plugins, settings)
        )


@contextmanager
def rabbitmq_cluster(
    count: int,
    installed: Installed = SYSTEM,
    http_port: int = 0,
    plugins: Sequence[str] = (),
    settings: str = "",
) -> Iterator[list[Broker]]:
    """Run an empty cluster of `count` RabbitMQ nodes. `http_port` is that of the first node."""
    with ExitStack() as stack:
        epmd = stack.enter_context(_names(installed))
        names = [f"beside{os.getpid()}-{number}@localhost" for number in range(count)]
        ports = [http_port, *(http_port and free_port() for _ in names[1:])]
        nodes = [
            stack.enter_context(_rabbitmq(installed, epmd, name, False, port, plugins, settings))
            for name, port in zip(names, ports, strict=True)
        ]
        for node in nodes[1:]:
            assert node.controls is not None
            for command in (["stop_app"], ["join_cluster", names[0]], ["start_app"]):
                node.controls.control(*command)
        yield nodes


@contextmanager
def _names(installed: Installed) -> Iterator[int]:
    """Run a private epmd, through which nodes discover each other, and yield its port."""
    port = free_port()
    epmd = shutil.which("epmd", path=installed.path)
    if epmd is None:
        raise NoBrokerError("there is no RabbitMQ here: apt-get install rabbitmq-server")
    with _running([epmd, "-address", "127.0.0.1", "-port", str(port)], Path("/")):
        yield port


@contextmanager
def _rabbitmq(
    installed: Installed,
    epmd: int,
    node: str,
    furnished: bool,
    http_port: int,
    plugins: Sequence[str],
    settings: str = "",
) -> Iterator[Broker]:
    with TemporaryDirectory(prefix="beside-rabbitmq-") as name, ExitStack() as stack:
        folder = Path(name)
        port, distribution = free_port(), free_port()
        environment = {
            **_environment(folder, node, port, distribution, epmd, furnished),
            "PATH": installed.path,
        }
        if http_port:
            _add_management(folder, http_port, plugins)
        with (folder / "rabbitmq.conf").open("a") as file:
            file.write(settings)
        cookie = folder / ".erlang.cookie"
        cookie.write_text(f"beside{os.getpid()}")
        cookie.chmod(0o400)
        controls = Node(node, installed, cookie.read_text(), environment)
        controls.http_port = http_port
        stack.callback(controls.stop)
        controls.start()
        yield Broker("RabbitMQ", Address("127.0.0.1", port, "guest", "guest", "/"), controls)


@contextmanager
def ours(in_cluster: bool = False) -> Iterator[Broker]:
    """Run this checkout's amqbroker with the scenarios' definitions, alone or in a cluster."""
    with TemporaryDirectory(prefix="beside-amqbroker-") as folder, ExitStack() as stack:
        others = stack.enter_context(cluster.others(copies=3)) if in_cluster else None
        section = "" if others is None else others.section
        settings = Path(folder, "amqbroker.yaml")
        settings.write_text(section + Own.configuration())
        contents = Path(folder, "definitions.json")
        contents.write_text(json.dumps(definitions.definitions()))
        with amqbroker.started(f"{amqbroker.DEFAULT_COMMAND} --config {settings}") as running:
            running.control("import_definitions", str(contents))
            own = Broker("amqbroker", Address.parse(running.uri), Own(running, settings, section))
            if others is not None:
                own.spread = Spread([*others.nodes, running])
            yield own


def _environment(
    folder: Path, node: str, port: int, distribution: int, epmd: int, furnished: bool
) -> dict[str, str]:
    """Return the environment that isolates a node from the system's RabbitMQ."""
    plugins = folder / "plugins"
    plugins.write_text("[rabbitmq_consistent_hash_exchange].\n" if furnished else "[].\n")
    contents = folder / "definitions.json"
    contents.write_text(json.dumps(definitions.definitions()))
    settings = folder / "rabbitmq.conf"
    settings.write_text(
        f"{'' if furnished else '# '}load_definitions = {contents}\n"
        "loopback_users.guest = true\n"
        "vm_memory_high_watermark.relative = 0.6\n"
        "disk_free_limit.absolute = 1MB\n"
    )
    nothing = folder / "rabbitmq-env.conf"
    nothing.touch()
    return {
        "HOME": str(folder),
        "LANG": "C.UTF-8",
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(epmd),
        "RABBITMQ_NODENAME": node,
        "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        "RABBITMQ_NODE_PORT": str(port),
        "RABBITMQ_DIST_PORT": str(distribution),
        "RABBITMQ_BASE": str(folder),
        "RABBITMQ_MNESIA_BASE": str(folder / "mnesia"),
        "RABBITMQ_LOG_BASE": str(folder / "log"),
        "RABBITMQ_PID_FILE": str(folder / "pid"),
        "RABBITMQ_CONFIG_FILE": str(settings),
        "RABBITMQ_CONF_ENV_FILE": str(nothing),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(plugins),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": (
            "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none"
        ),
    }


def _add_management(folder: Path, port: int, others: Sequence[str]) -> None:
    """Enable the management plugin, which provides the HTTP API, and the other given plugins."""
    plugins, settings = folder / "plugins", folder / "rabbitmq.conf"
    names = plugins.read_text().strip().removeprefix("[").removesuffix("].")
    plugins.write_text(f"[{', '.join(filter(None, [names, 'rabbitmq_management', *others]))}].\n")
    with settings.open("a") as file:
        file.write(f"management.tcp.port = {port}\nmanagement.tcp.ip = 127.0.0.1\n")


@contextmanager
def _running(
    command: list[str],
    folder: Path,
    environment: dict[str, str] | None = None,
    log: Path | None = None,
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process in its own session, and terminate it and its children on exit."""
    with (log or Path(os.devnull)).open("wb") as output:
        process = subprocess.Popen(
            command,
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        for number in (signal.SIGTERM, signal.SIGKILL):
            try:
                os.killpg(process.pid, number)
                process.wait(_STOP_S)
            except ProcessLookupError, subprocess.TimeoutExpired:
                continue


def _binary(text: str) -> str:
    """Format a string as an Erlang binary literal."""
    return f"<<{','.join(map(str, text.encode()))}>>"


def _wait_answers(port: int, process: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + _START_S
    while not answers(port):
        if process.poll() is not None or time.monotonic() > deadline:
            raise NoBrokerError(f"RabbitMQ does not start\n{log.read_text(errors='replace')}")
        time.sleep(_POLL_S)
