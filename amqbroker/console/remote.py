"""Connects `amqbroker ctl --remote` to one of the nodes that a `remote.yaml` lists."""

import socket
import ssl
from contextlib import ExitStack
from pathlib import Path
from typing import Final, final

import click
import msgspec

from amqbroker import presence
from amqbroker.config import ConfigError, Listener, NodeTls, parse_listener
from amqbroker.config.model import DEFAULT_CONTROL_PORT
from amqbroker.config.yaml_tree import read_values, yaml_text
from amqbroker.console.client import EXIT_UNAVAILABLE, BrokerError, ControlClient, result_or_raise
from amqbroker.server.tls.clients import client_context
from amqbroker.small_files import read_small_file

FILE_NAME: Final = "remote.yaml"
CONNECT_TIMEOUT_S: Final = 5.0
# The commands that act on, or describe, a single node. So do all `check_*` commands.
NODE_COMMANDS: Final = (
    *("await_startup", "backup", "drain", "environment", "listeners", "reload", "renew_cluster"),
    *("report", "resume_listeners", "revive", "set_disk_free_limit", "set_log_level", "shutdown"),
    *("set_vm_memory_high_watermark", "status", "suspend_listeners", "take_over", "ping"),
)
# The commands that work only on a node's machine, with the reason.
LOCAL_COMMANDS: Final = {
    "check_port_connectivity": "it connects to the node's local addresses",
    "migrate": "it keeps a lock in the node's data directory",
    "start_app": "a stopped broker has no listeners",
    "stop_app": "a stopped broker has no listeners, and so could not be started again",
}


class _File(msgspec.Struct, forbid_unknown_fields=True):
    nodes: dict[str, str]
    tls: NodeTls


def _read_settings(file: Path) -> _File:
    values = read_values(yaml_text(read_small_file(file)), str(file))
    return msgspec.convert(values, _File, strict=False)


@final
class Remote:
    """The nodes that one command may use, and the operator's credentials."""

    def __init__(self, path: str, command: str, node: str) -> None:
        """Read the file, and check that the command can run. Raises click.UsageError."""
        if reason := LOCAL_COMMANDS.get(command):
            raise click.UsageError(f"{command} works only on the node's machine, because {reason}")
        file = Path(path, FILE_NAME) if presence.is_dir(Path(path)) else Path(path)
        try:
            settings = _read_settings(file)
        except OSError as error:
            text = f"cannot read {file}: {error.strerror}"
            raise click.UsageError(f"--remote needs the cluster's directory: {text}") from None
        except ConfigError as error:
            raise click.UsageError(str(error)) from None
        except ValueError as error:
            raise click.UsageError(f"{file}: {error}") from None
        self.file = file
        self._context = _load_context(file, settings.tls)
        self._addresses: dict[str, Listener] = {}
        for name, text in settings.nodes.items():
            if (address := parse_listener(text, DEFAULT_CONTROL_PORT)) is None:
                raise click.UsageError(f"{file}: nodes.{name}: expected host:port, got {text!r}")
            if node in ("", name, f"rabbit@{name}", address.host):
                self._addresses[name] = address
        names = ", ".join(settings.nodes) or "none"
        if not self._addresses:
            raise click.UsageError(f"{file} has no node '{node}'; its nodes are: {names}")
        if len(self._addresses) > 1 and (command in NODE_COMMANDS or command.startswith("check_")):
            raise click.UsageError(f"{command} is for one node: add -n with one of {names}")
        # The node that answered last. It is tried first.
        self.node = next(iter(self._addresses))

    def connect(self, timeout_s: float | None) -> ControlClient:
        """Connect to a node, preferably one that is in contact with its cluster.

        Only a status request is sent here, so trying another node repeats no change. Raises
        BrokerError.
        """
        failures, isolated = [], []
        for name in sorted(self._addresses, key=lambda each: each != self.node):
            try:
                client, state = self._open(name, timeout_s)
            except BrokerError as error:
                failures.append(error.text)
                continue
            if state in ("ready", "draining"):
                return client
            client.close()
            isolated.append(name)
        if not isolated:
            raise BrokerError("unavailable", EXIT_UNAVAILABLE, "\n".join(failures))
        return self._open(isolated[0], timeout_s)[0]

    def _open(self, name: str, timeout_s: float | None) -> tuple[ControlClient, object]:
        """Return a connection to a node, and the node's state. Raises BrokerError."""
        address = self._addresses[name]
        wait_s = min(timeout_s or CONNECT_TIMEOUT_S, CONNECT_TIMEOUT_S)
        try:
            with ExitStack() as cleanup:
                plain = socket.create_connection((address.host, address.port), wait_s)
                _keep_alive(cleanup.enter_context(plain))
                secure = self._context.wrap_socket(plain, server_hostname=address.host)
                client = cleanup.enter_context(ControlClient(secure, wait_s, name))
                state = result_or_raise(client.ask("cluster_status", {})).get("state")
                secure.settimeout(timeout_s)
                cleanup.pop_all()
        except (OSError, ValueError, BrokerError) as error:
            text = f"cannot use node '{name}' at {address}: {_describe(error)}"
            raise BrokerError("unavailable", EXIT_UNAVAILABLE, text) from None
        self.node = name
        return client, state


def _keep_alive(connection: socket.socket) -> None:
    """Notice a dead machine within a minute, also during a command that has no timeout."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name in ("TCP_KEEPIDLE", "TCP_KEEPINTVL"):
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), 5)


def _load_context(file: Path, tls: NodeTls) -> ssl.SSLContext:
    authorities, certificate = file.parent / tls.ca_certificates, file.parent / tls.certificate
    key = file.parent / (tls.key or tls.certificate)
    subject = f"tls.ca_certificates ({authorities})"
    try:
        context = client_context(authorities)
        subject = f"tls.certificate ({certificate}) with its key ({key})"
        context.load_cert_chain(certificate, key, tls.key_password or None)
    except (OSError, ValueError) as error:
        raise click.UsageError(f"{file}: cannot load {subject}: {error}") from None
    return context


def _describe(error: Exception) -> str:
    if isinstance(error, BrokerError):
        return error.text
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    if isinstance(error, TimeoutError):
        return "no response"
    if isinstance(error, ValueError | ssl.SSLError | ConnectionResetError | BrokenPipeError):
        return (
            "it closed the connection. Check the port, and whether your certificate has expired; "
            "the node's log has the reason"
        )
    return str(getattr(error, "strerror", None) or error).lower()
