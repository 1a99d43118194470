"""Commands of `amqbroker ctl` that change one node until its next start: the limits of its alarms,
and whether it serves."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import click

from amqbroker.cli.client import (
    EXIT_TIMEOUT,
    BrokerError,
    ask,
    broker_options,
    data_dir,
    greeting,
    timeout_or,
)
from amqbroker.cli.ctl.health import LOOK_S, WAIT_S, wait_for_startup
from amqbroker.cli.output import output_options, say

Words = tuple[str, ...]


def memory_limit(words: Words) -> str:
    """The value for `set_vm_memory_high_watermark` in the form of the configuration."""
    if len(words) == 2 and words[0] == "absolute":
        return _size(words[1])
    if len(words) != 1 or words[0] == "absolute":
        raise click.UsageError("a fraction is needed, or 'absolute' and a size")
    return _share(words[0])


def disk_limit(words: Words) -> str:
    """The value for `set_disk_free_limit` in the form of the configuration."""
    if len(words) == 2 and words[0] == "mem_relative":
        return _share(words[1])
    if len(words) != 1 or words[0] == "mem_relative":
        raise click.UsageError("a size is needed, or 'mem_relative' and a fraction")
    return _size(words[0])


def _size(text: str) -> str:
    return f"{text}b" if text.isdigit() else text


def _share(text: str) -> str:
    return f"{text}.0" if text.isdigit() else text


def stop_app() -> None:
    """Stop the broker within its process, and return when it has stopped. Raises BrokerError."""
    folder, wait_s = data_dir(), timeout_or(WAIT_S)
    ask("stop_app")
    end = time.monotonic() + wait_s
    while greeting(folder).get("running", True):
        if time.monotonic() >= end:
            raise BrokerError("timeout", EXIT_TIMEOUT, f"the broker still stops after {wait_s:g} s")
        time.sleep(LOOK_S)


def start_app() -> None:
    """Start it again, and return when it serves. Raises BrokerError."""
    ask("start_app")
    wait_for_startup()


def _limit(name: str, what: str, words: str, limit_of: Callable[[Words], str]) -> click.Command:
    @click.command(name, help=what)
    @broker_options
    @output_options
    @click.argument("words", metavar=words, nargs=-1, required=True)
    def command(words: Words) -> None:
        limit = limit_of(words)
        ask(name, limit=limit)
        say(f"the limit is {limit} until the next start or reload")

    return command


def _life(name: str, what: str, act: Callable[[], None], said: str) -> click.Command:
    @click.command(name, help=what)
    @broker_options
    @output_options
    def command() -> None:
        act()
        say(said)

    return command


NODE_COMMANDS: Final = (
    _limit(
        "set_vm_memory_high_watermark",
        "Block publishers above this share of the machine's memory, or `absolute` and a size, "
        "until the next start or reload.",
        "LIMIT",
        memory_limit,
    ),
    _limit(
        "set_disk_free_limit",
        "Block publishers while less disk space is free, a size, or `mem_relative` and a share of "
        "the machine's memory, until the next start or reload.",
        "LIMIT",
        disk_limit,
    ),
    _life(
        "stop_app",
        "Stop the broker, but not its process, until start_app.",
        stop_app,
        "the broker has stopped; start_app starts it",
    ),
    _life(
        "start_app",
        "Start the broker after stop_app, with the current configuration file.",
        start_app,
        "the broker serves",
    ),
)
