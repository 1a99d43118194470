"""`ctl` commands for temporary changes to a node: alarm thresholds, stop_app and start_app."""

import time
from collections.abc import Callable

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.health import POLL_INTERVAL_S, WAIT_TIMEOUT_S, wait_for_startup
from amqbroker.console.client import (
    EXIT_TIMEOUT,
    BrokerError,
    data_dir,
    request,
    timeout_or,
    try_ping,
)
from amqbroker.console.output import print_info

type Words = tuple[str, ...]


def memory_limit(words: Words) -> str:
    """Convert the arguments of `set_vm_memory_high_watermark` to configuration syntax."""
    if len(words) == 2 and words[0] == "absolute":
        return _size_setting(words[1])
    if len(words) != 1 or words[0] == "absolute":
        raise click.UsageError("expected a fraction, or 'absolute' and a size")
    return _fraction_setting(words[0])


def disk_limit(words: Words) -> str:
    """Convert the arguments of `set_disk_free_limit` to configuration syntax."""
    if len(words) == 2 and words[0] == "mem_relative":
        return _fraction_setting(words[1])
    if len(words) != 1 or words[0] == "mem_relative":
        raise click.UsageError("expected a size, or 'mem_relative' and a fraction")
    return _size_setting(words[0])


def _size_setting(text: str) -> str:
    return f"{text}b" if text.isdigit() else text


def _fraction_setting(text: str) -> str:
    return f"{text}.0" if text.isdigit() else text


def stop_app() -> None:
    """Stop the broker and wait until it has stopped. The process keeps running.

    Raises BrokerError.
    """
    directory, wait_s = data_dir(), timeout_or(WAIT_TIMEOUT_S)
    request("stop_app")
    end = time.monotonic() + wait_s
    while try_ping(directory).get("running", True):
        if time.monotonic() >= end:
            raise BrokerError(
                "timeout", EXIT_TIMEOUT, f"the broker did not stop within {wait_s:g} s"
            )
        time.sleep(POLL_INTERVAL_S)


def start_app() -> None:
    """Start the broker after stop_app, and wait until it is running. Raises BrokerError."""
    request("start_app")
    wait_for_startup()


def _limit_command(name: str, help_text: str, metavar: str, parse: Callable[[Words], str]) -> None:
    @ctl_command(name, help=help_text)
    @click.argument("words", metavar=metavar, nargs=-1, required=True)
    def command(words: Words) -> None:
        limit = parse(words)
        request(name, limit=limit)
        print_info(f"limit set to {limit} until the next restart or reload")


def _lifecycle_command(name: str, help_text: str, action: Callable[[], None], success: str) -> None:
    @ctl_command(name, help=help_text)
    def command() -> None:
        action()
        print_info(success)


_limit_command(
    "set_vm_memory_high_watermark",
    "Set the memory alarm threshold. LIMIT is a fraction of the machine's memory, or "
    "`absolute` and a size. Publishers are blocked above it. Lasts until the next restart or "
    "reload.",
    "LIMIT",
    memory_limit,
)
_limit_command(
    "set_disk_free_limit",
    "Set the disk alarm threshold. LIMIT is a size, or `mem_relative` and a multiple of the "
    "machine's memory. Publishers are blocked while less disk space is free. Lasts until the "
    "next restart or reload.",
    "LIMIT",
    disk_limit,
)
_lifecycle_command(
    "stop_app",
    "Stop the broker but keep its process running. Use start_app to start it again.",
    stop_app,
    "the broker has stopped; start it with start_app",
)
_lifecycle_command(
    "start_app",
    "Start the broker after stop_app. The configuration file is read again.",
    start_app,
    "the broker is running",
)
