"""Client for the control socket in a running broker's data directory, or for a remote node.

Exit codes follow RabbitMQ's tools, which follow sysexits.h:

    0   success
    64  usage error: an invalid option, argument or column name
    65  invalid data: a wrong password, or definitions that cannot be imported
    67  unknown user
    69  the broker is unreachable or refused the request
    70  the operation failed
    75  timeout
"""

import json
import math
import os
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, final, override

import click

from amqbroker.console.data_dir import configured_data_dir, find_data_dir
from amqbroker.console.exits import EXIT_FAILED, fail
from amqbroker.text.redaction import SECRET_FIELDS, text_without_secrets

if TYPE_CHECKING:
    from amqbroker.console.remote import Remote

EXIT_USAGE: Final = 64
EXIT_DATA: Final = 65
EXIT_NO_USER: Final = 67
EXIT_UNAVAILABLE: Final = 69
EXIT_SOFTWARE: Final = 70
EXIT_TIMEOUT: Final = 75

# Exit code for each control socket error code. The default is EXIT_UNAVAILABLE.
EXIT_CODES: Final[dict[str, int]] = {
    "bad-argument": EXIT_USAGE,
    "bad-request": EXIT_USAGE,
    "unknown-command": EXIT_USAGE,
    "bad-data": EXIT_DATA,
    "no-such-user": EXIT_NO_USER,
    "failed": EXIT_SOFTWARE,
}

# The default response timeout. It is generous because the broker's event loop may be busy.
RESPONSE_TIMEOUT_S: Final = 30.0
# The timeout for `drain`, which waits for replicas to catch up and for queues to get new leaders.
DRAIN_TIMEOUT_S: Final = 300.0
# Shell completion must not keep the user waiting.
COMPLETION_TIMEOUT_S: Final = 1.0
# Socket timeouts are limited to 2**31 ms, so `--timeout infinity` is capped at this value.
TIMEOUT_MAX_S: Final = 2_000_000.0

_DATA_DIR_KEY: Final = "amqbroker.data_dir"
_CONFIG_KEY: Final = "amqbroker.config"
_TIMEOUT_KEY: Final = "amqbroker.timeout"

_NODE_KEY: Final = "amqbroker.node"
_LONG_NAMES_KEY: Final = "amqbroker.long_names"
_REMOTE_PATH_KEY: Final = "amqbroker.remote_path"
_REMOTE_KEY: Final = "amqbroker.remote"
_INTERCEPTOR_KEY: Final = "amqbroker.interceptor"
_DISPLAY_KEY: Final = "amqbroker.display"
_ABANDONED_KEY: Final = "amqbroker.abandoned"
_MISSING_NODES_KEY: Final = "amqbroker.missing_nodes"

_META_KEYS: Final = {
    "data_dir": _DATA_DIR_KEY,
    "config_file": _CONFIG_KEY,
    "timeout": _TIMEOUT_KEY,
    "node": _NODE_KEY,
    "longnames": _LONG_NAMES_KEY,
}

type Response = dict[str, object]
type Row = list[object]
# Gets a command, its arguments, and a function that sends them. Returns the result.
type Interceptor = Callable[[str, Response, Callable[[], Response]], Response]


class BrokerError(Exception):
    """The broker is unreachable or refused a request.

    `code` is a control socket error code, "unavailable" or "timeout". `text` may imitate RabbitMQ's
    wording, so the error also carries a clearer explanation, which `amqbroker ctl` prints.
    """

    def __init__(self, code: str, exit_code: int, text: str, plain: str = "") -> None:
        super().__init__(code, exit_code, text)
        self.code = code
        self.exit_code = exit_code
        self.text = text
        self.plain_explanation = plain or text


class BrokerCommand(click.Command):
    """A command that exits with 64 on a usage error, and with a BrokerError's own exit code."""

    @override
    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        with usage_errors():
            return super().make_context(info_name, args, parent, **extra)

    @override
    def invoke(self, ctx: click.Context) -> Any:
        with usage_errors():
            try:
                return super().invoke(ctx)
            except BrokerError as error:
                fail(
                    error.exit_code,
                    *(line for line in error.plain_explanation.splitlines() if line),
                )
            except KeyboardInterrupt:
                _explain_interruption(ctx.meta.pop(_ABANDONED_KEY, None))
                raise
            finally:
                for node in sorted(ctx.meta.pop(_MISSING_NODES_KEY, ())):
                    text = f"node '{node}' did not respond, so the result may be incomplete"
                    click.echo(f"warning: {text}", err=True)


def _explain_interruption(abandoned: tuple[str, Response] | None) -> None:
    """Exit with a note if Ctrl-C has ended the wait for a change, but not the change."""
    from amqbroker.commands.audit import is_recorded

    if abandoned and is_recorded(abandoned[0], {"ack": False, "reject": False, **abandoned[1]}):
        fail(EXIT_FAILED, f"interrupted, but the broker completes {abandoned[0]} if it has begun")


@contextmanager
def usage_errors() -> Iterator[None]:
    """Print any usage error and exit with 64, as RabbitMQ's tools do. click would exit with 2."""
    try:
        yield
    except click.UsageError as error:
        click.UsageError(usage_error_text(error), error.ctx).show()
        raise click.exceptions.Exit(EXIT_USAGE) from None


def usage_error_text(error: click.UsageError) -> str:
    """Return a usage error's message with passwords redacted, for terminals and logs."""
    parameters = () if error.ctx is None else error.ctx.command.params
    if "unexpected extra" in error.message and any(
        each.name in SECRET_FIELDS for each in parameters
    ):
        return "Too many arguments: a password with spaces needs quotes."
    return text_without_secrets(error.format_message())


def broker_options[Command: Callable[..., None]](command: Command) -> Command:
    """Add the options that select a broker and a timeout, valid before or after the command name.

    In a cluster, --node selects a node. Scripts written for rabbitmqctl pass --node and --longnames
    just to locate the broker, so --longnames is ignored, and a single broker ignores --node.
    """

    def store(context: click.Context, option: click.Parameter, value: object) -> None:
        if isinstance(value, float):
            if math.isnan(value):
                raise click.BadParameter("nan is not a valid timeout")
            value = min(value, TIMEOUT_MAX_S)
        if value is not None:
            context.meta[_META_KEYS[str(option.name)]] = value

    command = click.option(
        "-t",
        "--timeout",
        metavar="SECONDS",
        type=click.FloatRange(min=0, min_open=True),
        expose_value=False,
        callback=store,
        help="Response timeout (default: 30, or 300 when waiting for startup or shutdown).",
    )(command)

    command = click.option(
        "-l", "--longnames", is_flag=True, expose_value=False, callback=store, hidden=True
    )(command)
    command = click.option(
        "-n",
        "--node",
        metavar="NAME",
        expose_value=False,
        callback=store,
        help="Cluster node to act on (default: the local node).",
    )(command)
    command = click.option(
        "--data-dir",
        metavar="DIR",
        expose_value=False,
        callback=store,
        help="The broker's data directory (default: same as serve).",
    )(command)
    return click.option(
        "--config",
        "config_file",
        metavar="FILE",
        expose_value=False,
        callback=store,
        help="Read the data directory's path from this configuration file.",
    )(command)


def remote_option[Command: Callable[..., None]](command: Command) -> Command:
    """Add --remote, which is valid before or after the command name."""

    def store(context: click.Context, _option: click.Parameter, value: str | None) -> None:
        if value is not None:
            context.meta[_REMOTE_PATH_KEY] = value

    return click.option(
        "--remote",
        metavar="DIR",
        expose_value=False,
        callback=store,
        help="Connect over TLS to the nodes in DIR/remote.yaml (default: $AMQBROKER_REMOTE).",
    )(command)


def select_remote() -> None:
    """Make the current command use remote nodes, if the options or the environment say so."""
    context = click.get_current_context()
    path = context.meta.get(_REMOTE_PATH_KEY)
    if _DATA_DIR_KEY in context.meta or _CONFIG_KEY in context.meta:
        if path is not None:
            raise click.UsageError("--remote cannot be combined with --data-dir or --config")
    elif path is not None or (path := os.environ.get("AMQBROKER_REMOTE")):
        from amqbroker.console.remote import Remote

        context.meta[_REMOTE_KEY] = Remote(path, str(context.command.name), _node())


def remote() -> Remote | None:
    """Return the remote nodes of the current command, or None if the broker is local."""
    found: Remote | None = click.get_current_context().meta.get(_REMOTE_KEY)
    return found


def node_option() -> tuple[str | None, bool]:
    """Return the values of --node and --longnames."""
    meta = click.get_current_context().meta
    return meta.get(_NODE_KEY), bool(meta.get(_LONG_NAMES_KEY))


def node_advice() -> str:
    """Return the end of a message about a missing broker, for a user who has named a node."""
    advice = (
        ". A node's name reaches no other machine or container: mount the broker's data volume "
        "here too, run the command in the broker's container, or use `rabbitmqadmin --host`"
    )
    return advice if _node() or os.environ.get("RABBITMQ_NODENAME") else ""


def _node() -> str:
    return node_option()[0] or ""


def data_dir() -> Path:
    """Return the data directory of the selected broker."""
    meta = click.get_current_context().meta
    return find_data_dir(meta.get(_CONFIG_KEY), meta.get(_DATA_DIR_KEY), EXIT_USAGE)


def timeout_or[Seconds: (float, float | None)](default: Seconds) -> Seconds | float:
    """Return the value of --timeout, or `default` if it was not given."""
    given: float | None = click.get_current_context().meta.get(_TIMEOUT_KEY)
    return default if given is None else given


def request(command: str, **arguments: object) -> Response:
    """Send a command to the broker and return its result. Raises BrokerError."""
    return _request(
        command, arguments, DRAIN_TIMEOUT_S if command == "drain" else RESPONSE_TIMEOUT_S
    )


def request_in(directory: Path | None, command: str) -> Response:
    """Send a command to the broker of a directory, or the selected one. Raises BrokerError."""
    timeout_s = DRAIN_TIMEOUT_S if command == "drain" else RESPONSE_TIMEOUT_S
    return _request(command, {}, timeout_s, directory=directory)


def request_rows(command: str, **arguments: object) -> tuple[list[str], list[Row]]:
    """Send a list command and return its columns and rows. Raises BrokerError."""
    rows: list[Row] = []
    result = _request(command, arguments, RESPONSE_TIMEOUT_S, rows.extend)
    columns = result.get("columns")
    return (columns if isinstance(columns, list) else []), rows


def request_document(command: str, **arguments: object) -> dict[str, Any]:
    """Send a long-running command whose rows are (section, item) pairs, and return them as one
    document. The first row has the other fields. Raises BrokerError.
    """
    rows: list[Any] = []
    _request(command, arguments, None, rows.extend)
    document: dict[str, Any] = rows[0][1]
    for section, item in rows[1:]:
        document[section].append(item)
    return document


def intercept_request(interceptor: Interceptor) -> None:
    """Pass the current command's next request that is not a listing to a function."""
    click.get_current_context().meta[_INTERCEPTOR_KEY] = interceptor


def display_during(command: str, display: AbstractContextManager[object]) -> None:
    """Enter `display` while the next such command runs, which is after any confirmation prompt."""
    click.get_current_context().meta[f"{_DISPLAY_KEY}.{command}"] = display


def request_long_running(command: str, **arguments: object) -> Response:
    """Send a long-running command, with no default timeout. Raises BrokerError."""
    return _request(command, arguments, None)


def _request(
    command: str,
    arguments: Response,
    timeout_s: float | None,
    on_rows: Callable[[list[Row]], None] | None = None,
    directory: Path | None = None,
) -> Response:
    meta = click.get_current_context().meta
    if not command.startswith("list_") and (interceptor := meta.pop(_INTERCEPTOR_KEY, None)):
        send = partial(_request, command, arguments, timeout_s, on_rows, directory)
        return dict(interceptor(command, arguments, send))
    timeout_s = timeout_or(timeout_s)

    def ask(client: ControlClient) -> Response:
        with client:
            return client.ask(command, arguments, on_rows)

    try:
        with meta.pop(f"{_DISPLAY_KEY}.{command}", nullcontext()):
            if nodes := remote():
                response = _ask_remote(nodes, ask, timeout_s)
            else:
                response = _ask_local(directory or data_dir(), ask, timeout_s)
    except KeyboardInterrupt:
        meta[_ABANDONED_KEY] = command, arguments
        raise
    missing = meta.setdefault(_MISSING_NODES_KEY, set())
    missing.update(response.get("missing_nodes", ()))
    return result_or_raise(response)


def _ask_remote(
    nodes: Remote, ask: Callable[[ControlClient], Response], timeout_s: float | None
) -> Response:
    """Send a request once. It may have taken effect although its response is lost."""
    client = nodes.connect(timeout_s)
    advice = "The outcome is unknown: check it before you repeat a change"
    try:
        return ask(client)
    except TimeoutError:
        text = f"node '{nodes.node}' did not respond in time. {advice}"
        raise BrokerError("timeout", EXIT_TIMEOUT, text) from None
    except OSError, ValueError:
        text = f"node '{nodes.node}' closed the connection before it responded. {advice}"
        raise BrokerError("unavailable", EXIT_UNAVAILABLE, text) from None


def _ask_local(
    path: Path, ask: Callable[[ControlClient], Response], timeout_s: float | None
) -> Response:
    try:
        return ask(ControlClient(path, timeout_s, _node()))
    except FileNotFoundError, ConnectionRefusedError:
        text = (
            f"no broker is running in the data directory {path}; select another with --data-dir "
            f"or --config, or use `amqbroker ctl --remote`{node_advice()}"
        )
    except PermissionError:
        text = (
            f"permission denied for the control socket in {path}: run this command as the "
            "broker's user"
        )
    except TimeoutError:
        text = f"the broker in {path} did not respond within {timeout_s:g} s"
        raise BrokerError("timeout", EXIT_TIMEOUT, text) from None
    except OSError as error:
        text = f"cannot reach the broker in {path}: {error.strerror or error}"
    except ValueError:
        text = f"the broker in {path} closed the connection or sent an invalid response"
    raise BrokerError("unavailable", EXIT_UNAVAILABLE, text)


def result_or_raise(response: Response) -> Response:
    error = response.get("error")
    if isinstance(error, dict):
        code, text = str(error.get("code")), str(error.get("text"))
        exit_code = EXIT_CODES.get(code, EXIT_UNAVAILABLE)
        raise BrokerError(code, exit_code, text, str(error.get("plain", "")))
    result = response.get("result")
    return result if isinstance(result, dict) else {}


def try_ping(directory: Path) -> Response:
    """Ping the broker that uses a data directory. Return the reply, or {} if the ping fails."""
    try:
        with ControlClient(directory, RESPONSE_TIMEOUT_S) as client:
            return result_or_raise(client.ask("ping", {}))
    except OSError, ValueError, BrokerError:
        return {}


def complete_from_list(
    context: click.Context, command: str, column: str, incomplete: str, **arguments: object
) -> list[str]:
    """Return shell completions: the values of a list column that start with `incomplete`.

    Errors are ignored, so the result is empty if no broker is running.
    """
    from amqbroker.config import ConfigError

    rows: list[Row] = []
    try:
        directory = configured_data_dir(
            context.meta.get(_CONFIG_KEY), context.meta.get(_DATA_DIR_KEY)
        )
        with ControlClient(directory, COMPLETION_TIMEOUT_S) as client:
            client.ask(command, {"columns": [column], **arguments}, rows.extend)
    except OSError, ValueError, ConfigError, click.UsageError:
        return []
    return [str(row[0]) for row in rows if str(row[0]).startswith(incomplete)]


@final
class ControlClient:
    """A connection to a broker's control socket.

    In a cluster, `node` names the node that executes node-specific commands.
    """

    def __init__(
        self, target: Path | socket.socket, timeout_s: float | None = None, node: str = ""
    ) -> None:
        """Connect to the socket in a data directory, or use a connected one. Raises OSError."""
        self._node = node
        self._next_id = 1
        self._socket = target if isinstance(target, socket.socket) else _connect(target, timeout_s)
        self._response_reader = self._socket.makefile("rb")

    def __enter__(self) -> ControlClient:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def certificate_subject(self) -> dict[str, str]:
        """Return the attributes of the subject in a remote node's certificate."""
        tls: Any = self._socket
        return dict(pair for part in tls.getpeercert()["subject"] for pair in part)

    def ask(
        self,
        command: str,
        arguments: Mapping[str, object],
        on_rows: Callable[[list[Row]], None] | None = None,
    ) -> Response:
        """Send a command and return the final response, passing any streamed rows to `on_rows`.

        Raises OSError, or ValueError if the response is malformed.
        """
        from amqbroker.commands.address import CONTROL_VERSION

        payload = {
            "version": CONTROL_VERSION,
            "id": self._next_id,
            "command": command,
            "arguments": arguments,
            **({"node": self._node} if self._node else {}),
        }
        self._next_id += 1
        self._socket.sendall(json.dumps(payload).encode() + b"\n")
        while True:
            response = json.loads(self._response_reader.readline())
            if not isinstance(response, dict):
                raise ValueError(response)
            rows = response.get("rows")
            if not isinstance(rows, list):
                return response
            if on_rows is not None:
                on_rows(rows)

    def close(self) -> None:
        self._response_reader.close()
        self._socket.close()


def _connect(directory: Path, timeout_s: float | None) -> socket.socket:
    from amqbroker.commands.address import socket_address

    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(timeout_s)
    try:
        with socket_address(directory) as address:
            connection.connect(address)
    except OSError:
        connection.close()
        raise
    return connection


def take_missing_nodes() -> set[str]:
    """Return and forget the nodes that were left out, for a command that reports them itself."""
    return set(click.get_current_context().meta.pop(_MISSING_NODES_KEY, ()))


def missing_nodes() -> set[str]:
    """Return the nodes that this command's requests have left out so far."""
    return set(click.get_current_context().meta.get(_MISSING_NODES_KEY, ()))
