"""`ctl` commands for health checks, maintenance and shutdown."""

import fcntl
import json
import time
from pathlib import Path
from typing import Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.health import is_reachable, request_healthy
from amqbroker.console.client import (
    EXIT_SOFTWARE,
    EXIT_TIMEOUT,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    BrokerError,
    Response,
    data_dir,
    node_advice,
    remote,
    request,
    request_rows,
    timeout_or,
    try_ping,
)
from amqbroker.console.exits import fail
from amqbroker.console.output import Row, print_info, print_rows, print_warnings, wants_json
from amqbroker.text.formats import format_count
from amqbroker.text.redaction import without_secrets

# The default timeout when waiting for startup or shutdown.
WAIT_TIMEOUT_S: Final = 300.0
POLL_INTERVAL_S: Final = 0.05
REMOTE_POLL_INTERVAL_S: Final = 0.5


@ctl_command()
def await_startup() -> None:
    """Wait until the broker has started.

    Exits with 75 after --timeout seconds (default: 300), or with 70 if startup fails.
    """
    if remote():
        _wait_for_remote_startup()
    else:
        wait_for_startup()
    print_info("the broker is running")


def _wait_for_remote_startup() -> None:
    wait_s = timeout_or(WAIT_TIMEOUT_S)
    end = time.monotonic() + wait_s
    while True:
        try:
            if request("ping")["running"]:
                return
            cause = "it has not joined its cluster"
        except BrokerError as error:
            cause = error.text
        if time.monotonic() >= end:
            fail(EXIT_TIMEOUT, f"the broker did not start within {wait_s:g} s: {cause}")
        time.sleep(REMOTE_POLL_INTERVAL_S)


def wait_for_startup() -> None:
    """Wait until the broker has started. Raises BrokerError on timeout or if startup fails."""
    from amqbroker.cli.failed_start import FailedStartDetector

    directory, wait_s = data_dir(), timeout_or(WAIT_TIMEOUT_S)
    end = time.monotonic() + wait_s
    failed_start = FailedStartDetector(directory, time.time())
    while not (pong := try_ping(directory)) or not pong.get("running", True):
        if pong.get("failure"):
            raise BrokerError("failed", EXIT_SOFTWARE, str(pong["failure"]))
        if not pong and (reason := failed_start.reason(time.time())):
            text = f"the broker in the data directory {directory} has failed to start:"
            raise BrokerError("failed", EXIT_SOFTWARE, f"{text}\n{reason}")
        if not pong and failed_start.has_exited(time.time()):
            text = f"the broker in the data directory {directory} has exited: see its log"
            raise BrokerError("failed", EXIT_SOFTWARE, text)
        if time.monotonic() >= end:
            text = f"no broker started in the data directory {directory} within {wait_s:g} s"
            raise BrokerError("timeout", EXIT_TIMEOUT, text + node_advice())
        time.sleep(POLL_INTERVAL_S)


@ctl_command()
def check_running() -> None:
    """Check that the broker is serving clients.

    Exits with 69 if not, including while the node is joining a cluster or drained.
    """
    request_healthy("ping")
    state = request("cluster_status")["state"]
    if state != "ready":
        fail(EXIT_UNAVAILABLE, f"the node is {state}")
    print_info("the broker is running")


@ctl_command()
def check_ready() -> None:
    """Check that the node is ready for traffic.

    Equivalent to /health/ready; exits with 69 if not. After a restart, the node is ready only once
    its replicas have caught up.
    """
    result = request("health")
    if not result["ready"]:
        fail(EXIT_UNAVAILABLE, str(result["reason"]))
    print_info("the node is ready")


@ctl_command()
def check_local_alarms() -> None:
    """Check that no memory or disk alarm is active.

    Exits with 69 if an alarm is blocking publishers.
    """
    _check_alarms()


@ctl_command()
def check_alarms() -> None:
    """Alias of check_local_alarms."""
    _check_alarms()


def _check_alarms() -> None:
    alarm = request_healthy("status").get("alarm")
    if alarm:
        fail(EXIT_UNAVAILABLE, f"{alarm}: publishers are blocked")
    print_info("no alarm")


@ctl_command()
def check_virtual_hosts() -> None:
    """Check that all virtual hosts are running.

    Virtual hosts cannot fail individually, so this exits with 69 only if the broker is unreachable
    or needs a restart.
    """
    count = request_healthy("status").get("vhosts")
    print_info(f"{format_count(count if isinstance(count, int) else 0, 'virtual host')} running")


@ctl_command()
def check_port_connectivity() -> None:
    """Check that every listener accepts connections.

    Exits with 69 if one does not.
    """
    closed = [
        f"{host}:{port}" for host, port, _ in _listener_rows() if not is_reachable(host, port)
    ]
    if closed:
        fail(EXIT_UNAVAILABLE, f"cannot connect to {', '.join(closed)}")
    print_info("clients can connect")


@ctl_command()
def listeners() -> None:
    """List the addresses that the broker listens on."""
    print_rows(["interface", "port", "protocol"], _listener_rows())


@ctl_command()
@click.argument("port", type=click.IntRange(1, 65535))
def check_port_listener(port: int) -> None:
    """Check that the broker listens on a port.

    Exits with 69 if it does not.
    """
    ports = [row[1] for row in _listener_rows()]
    if port not in ports:
        found = ", ".join(map(str, ports))
        fail(EXIT_UNAVAILABLE, f"the broker is not listening on port {port}; its ports are {found}")
    print_info(f"the broker is listening on port {port}")


def _listener_rows() -> list[list[Any]]:
    found = request("status").get("listeners")
    assert isinstance(found, list), found
    return [[each["host"], each["port"], each["protocol"]] for each in found]


def _maintenance_command(name: str, help_text: str, success: str) -> None:
    """Declare a command that sends the control socket command of the same name."""

    @ctl_command(name, help=help_text)
    def command() -> None:
        result = request(name)
        print_info(success)
        print_warnings(result.get("warnings"))


_maintenance_command(
    "suspend_listeners",
    "Stop accepting new connections. Existing connections stay open. Lasts until "
    "resume_listeners or a restart.",
    "listeners suspended",
)
_maintenance_command("resume_listeners", "Accept new connections again.", "clients can connect")
_maintenance_command("revive", "Take the node out of maintenance mode.", "clients can connect")


@ctl_command()
@click.option(
    "--wait-for-spare",
    metavar="SECONDS",
    type=click.IntRange(min=0),
    default=0,
    help="Also wait, for this long in all, while queues need this node because another is down.",
)
def drain(wait_for_spare: int) -> None:
    """Put the node into maintenance mode.

    Transfers leadership of its replicated queues, closes all client connections and refuses new
    ones, until revive or a restart. Exits with 69 if the node has the last in-sync replica of a
    replicated queue, unless all other nodes are stopped or draining.
    """
    from amqbroker.console.critical_queues import wait_until_spared

    deadline = time.monotonic() + wait_for_spare
    try:
        result = request("drain")
    except BrokerError:
        # The queues need the node all the more after a failed drain.
        if not wait_for_spare or wait_until_spared(deadline):
            raise
        result = request("drain")
    print_info("node drained: all connections are closed, and new ones are refused")
    print_warnings(result.get("warnings"))
    if wait_for_spare and (obstacle := wait_until_spared(deadline)):
        fail(EXIT_UNAVAILABLE, obstacle)


@ctl_command()
def report() -> None:
    """Print diagnostics to attach to a bug report.

    Includes the status, the configuration and all lists, with passwords redacted. Use --json for
    JSON.
    """
    from amqbroker.cli.control import settings_rows, status_rows
    from amqbroker.cli.ctl.lists import LIST_COMMANDS

    status, environment = request("status"), request("environment")
    lists = {str(command.name): _redacted_rows(str(command.name)) for command in LIST_COMMANDS}
    if wants_json():
        tables = {
            name: [dict(zip(columns, row, strict=True)) for row in rows]
            for name, (columns, rows) in lists.items()
        }
        everything: Response = {"status": status, "environment": environment, **tables}
        click.echo(json.dumps(everything, ensure_ascii=True, indent=1))
        return
    click.echo("status\n")
    for label, text in status_rows(status):
        click.echo(f"{label:<14} {text}")
    click.echo("\nenvironment\n")
    print_rows(["setting", "value"], settings_rows(environment))
    for name, (columns, rows) in lists.items():
        click.echo(f"\n{name}\n")
        print_rows(columns, rows)


def _redacted_rows(command: str) -> tuple[list[str], list[Row]]:
    """Fetch a list command's columns and rows, redacting passwords such as those in shovel URIs."""
    columns, rows = request_rows(command)
    return columns, [[without_secrets(value) for value in row] for row in rows]


@ctl_command()
@click.option("--wait/--no-wait", "wait", default=True, help="Wait for the process to exit.")
def shutdown(wait: bool) -> None:
    """Stop the broker and wait for it to exit.

    Equivalent to SIGTERM. With --remote, the command cannot see the exit, and does not wait.
    """
    request("shutdown")
    wait = wait and not remote()
    if wait:
        directory, wait_s = data_dir(), timeout_or(WAIT_TIMEOUT_S)
        end = time.monotonic() + wait_s
        while _is_locked(directory):
            if time.monotonic() >= end:
                fail(EXIT_TIMEOUT, f"the broker did not exit within {wait_s:g} s")
            time.sleep(POLL_INTERVAL_S)
    print_info("the broker has stopped" if wait else "the broker is stopping")


def _is_locked(directory: Path) -> bool:
    """Return whether a broker holds the data directory's lock."""
    from amqbroker.store.directory import LOCK_NAME

    try:
        with open(directory / LOCK_NAME, "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError as error:
        fail(EXIT_USAGE, f"{directory / LOCK_NAME}: {error.strerror}")
    return False
