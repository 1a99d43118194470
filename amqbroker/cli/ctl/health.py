"""Commands of `amqbroker ctl` that ask whether a broker is well, wait for it, and stop it."""

from __future__ import annotations

import fcntl
import json
import time
from pathlib import Path
from typing import Any, Final

import click

from amqbroker.cli.client import (
    EXIT_SOFTWARE,
    EXIT_TIMEOUT,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    Answer,
    BrokerError,
    ask,
    ask_rows,
    broker_options,
    data_dir,
    greeting,
    timeout_or,
)
from amqbroker.cli.common import fail, shown_count
from amqbroker.cli.control import settings_rows, status_rows
from amqbroker.cli.ctl.lists import LIST_COMMANDS
from amqbroker.cli.failed_start import FailedStart
from amqbroker.cli.health import ask_healthy, is_reachable
from amqbroker.cli.output import Row, output_options, say, show_rows, wants_json
from amqbroker.redaction import without_secrets

# How long a start or a stop is waited for if nobody says, and how often it is looked at.
WAIT_S: Final = 300.0
LOOK_S: Final = 0.05


@click.command("await_startup")
@broker_options
@output_options
def await_startup() -> None:
    """Wait until the broker serves clients; exit code 75 after a timeout (--timeout, or 300 s)."""
    wait_for_startup()
    say("the broker serves")


def wait_for_startup() -> None:
    """Until the broker serves. Raises BrokerError if it does not in time, or its start failed."""
    folder, wait_s = data_dir(), timeout_or(WAIT_S)
    end = time.monotonic() + wait_s
    failed_start = FailedStart(folder, time.time())
    while not (said := greeting(folder)) or not said.get("running", True):
        if said.get("failure"):
            raise BrokerError("failed", EXIT_SOFTWARE, str(said["failure"]))
        if not said and failed_start.is_seen(time.time()):
            text = f"the broker on the data folder {folder} has exited: see its log"
            raise BrokerError("failed", EXIT_SOFTWARE, text)
        if time.monotonic() >= end:
            text = f"no broker serves on the data folder {folder} after {wait_s:g} s"
            raise BrokerError("timeout", EXIT_TIMEOUT, text)
        time.sleep(LOOK_S)


@click.command("check_running")
@broker_options
@output_options
def check_running() -> None:
    """Check that the broker serves clients; exit code 69 if not, also while it joins a cluster or
    is drained."""
    ask_healthy("ping")
    state = ask("cluster_status")["state"]
    if state != "ready":
        fail(EXIT_UNAVAILABLE, f"the node is {state}")
    say("the broker serves")


@click.command("check_ready")
@broker_options
@output_options
def check_ready() -> None:
    """Check that the node should get clients, as /health/ready does; exit code 69 if not. After a
    start, this includes that its replicas have caught up."""
    answer = ask("health")
    if not answer["ready"]:
        fail(EXIT_UNAVAILABLE, str(answer["reason"]))
    say("the node is ready")


@click.command("check_local_alarms")
@broker_options
@output_options
def check_local_alarms() -> None:
    """Check whether a memory or disk alarm blocks publishers; exit code 69 if so."""
    _check_alarms()


@click.command("check_alarms")
@broker_options
@output_options
def check_alarms() -> None:
    """The same as check_local_alarms."""
    _check_alarms()


def _check_alarms() -> None:
    alarm = ask_healthy("status").get("alarm")
    if alarm:
        fail(EXIT_UNAVAILABLE, f"{alarm}: publishers are blocked")
    say("no alarm")


@click.command("check_virtual_hosts")
@broker_options
@output_options
def check_virtual_hosts() -> None:
    """Check that all virtual hosts work; exit code 69 if no broker answers."""
    count = ask_healthy("status").get("vhosts")
    say(f"{shown_count(count if isinstance(count, int) else 0, 'virtual host')} serve")


@click.command("check_port_connectivity")
@broker_options
@output_options
def check_port_connectivity() -> None:
    """Check that clients can reach all addresses of the broker; exit code 69 if not."""
    closed = [f"{host}:{port}" for host, port, _ in _listeners() if not is_reachable(host, port)]
    if closed:
        fail(EXIT_UNAVAILABLE, f"no client can connect to {', '.join(closed)}")
    say("clients can connect")


@click.command("listeners")
@broker_options
@output_options
def listeners() -> None:
    """List the addresses that the broker listens on."""
    show_rows(["interface", "port", "protocol"], _listeners())


@click.command("check_port_listener")
@broker_options
@output_options
@click.argument("port", type=click.IntRange(1, 65535))
def check_port_listener(port: int) -> None:
    """Check that the broker listens on a PORT; exit code 69 if not."""
    ports = [row[1] for row in _listeners()]
    if port not in ports:
        found = ", ".join(map(str, ports))
        fail(EXIT_UNAVAILABLE, f"the broker does not listen on port {port}: on {found}")
    say(f"the broker listens on port {port}")


def _listeners() -> list[list[Any]]:
    found = ask("status").get("listeners")
    assert isinstance(found, list), found
    return [[each["host"], each["port"], each["protocol"]] for each in found]


def _maintenance(name: str, what: str, said: str) -> click.Command:
    """A command that the broker has by the same name."""

    @click.command(name, help=what)
    @broker_options
    @output_options
    def command() -> None:
        ask(name)
        say(said)

    return command


MAINTENANCE_COMMANDS: Final = (
    _maintenance(
        "suspend_listeners",
        "Refuse new connections, until resume_listeners or a restart; existing ones continue.",
        "no client can connect",
    ),
    _maintenance("resume_listeners", "Let clients connect again.", "clients can connect"),
    _maintenance(
        "drain",
        "Let other nodes lead the mirrored queues of this one, close all connections and refuse "
        "new ones, until revive or a restart.",
        "no client is connected, and none can connect",
    ),
    _maintenance("revive", "End a drain: accept connections again.", "clients can connect"),
)


@click.command("report")
@broker_options
@output_options
def report() -> None:
    """Print status, configuration and all lists for a question to the maintainers, without
    passwords; JSON with --json."""
    status, environment = ask("status"), ask("environment")
    lists = {str(command.name): _rows_to_show(str(command.name)) for command in LIST_COMMANDS}
    if wants_json():
        tables = {
            name: [dict(zip(columns, row, strict=True)) for row in rows]
            for name, (columns, rows) in lists.items()
        }
        everything: Answer = {"status": status, "environment": environment, **tables}
        click.echo(json.dumps(everything, ensure_ascii=True, indent=1))
        return
    click.echo("status\n")
    for label, text in status_rows(status):
        click.echo(f"{label:<14} {text}")
    click.echo("\nenvironment\n")
    show_rows(["setting", "value"], settings_rows(environment))
    for name, (columns, rows) in lists.items():
        click.echo(f"\n{name}\n")
        show_rows(columns, rows)


def _rows_to_show(command: str) -> tuple[list[str], list[Row]]:
    """A list without passwords: a shovel, for one, has them in its addresses."""
    columns, rows = ask_rows(command)
    return columns, [[without_secrets(value) for value in row] for row in rows]


@click.command("shutdown")
@broker_options
@output_options
@click.option("--wait/--no-wait", "wait", default=True, help="Wait until it has ended.")
def shutdown(wait: bool) -> None:
    """Stop the broker, as SIGTERM does, and wait until it has ended."""
    folder = data_dir()
    ask("shutdown")
    if wait:
        wait_s = timeout_or(WAIT_S)
        end = time.monotonic() + wait_s
        while _is_taken(folder):
            if time.monotonic() >= end:
                fail(EXIT_TIMEOUT, f"the broker has not ended after {wait_s:g} s")
            time.sleep(LOOK_S)
    say("the broker has stopped" if wait else "the broker stops")


def _is_taken(folder: Path) -> bool:
    """Whether a broker has the data folder for itself."""
    from amqbroker.store.directory import LOCK_NAME

    try:
        with open(folder / LOCK_NAME, "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError as error:
        fail(EXIT_USAGE, f"{folder / LOCK_NAME}: {error.strerror}")
    return False


HEALTH_COMMANDS: Final = (
    await_startup,
    check_running,
    check_ready,
    check_local_alarms,
    check_alarms,
    check_virtual_hosts,
    check_port_connectivity,
    check_port_listener,
    listeners,
    report,
    shutdown,
    *MAINTENANCE_COMMANDS,
)
