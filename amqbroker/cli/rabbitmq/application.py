"""Commands whose effect ends with a node's next start: the limits of its alarms, and stop_app and
start_app."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from amqbroker.cli.client import EXIT_DATA, BrokerError, ask
from amqbroker.cli.ctl import node
from amqbroker.cli.rabbitmq.command import Call, Command, ToolError, arguments

Words = tuple[str, ...]


def _limit(
    name: str, what: str, banner: str, units: tuple[str, str], limit_of: Callable[[Words], str]
) -> Command:
    """The first line ends with one of `units`, after one word or two."""

    def first_line(words: Words) -> str:
        limit_of(words)
        return f"{banner} {words[-1]}{units[len(words) - 1]} ..."

    def run(_call: Call, words: Words) -> None:
        try:
            ask(name, limit=limit_of(words))
        except BrokerError as error:
            if error.code != "bad-argument":
                raise
            raise ToolError(EXIT_DATA, error.text) from None

    return Command(name, what, first_line, run, *arguments("[words...]"))


def _stop(_call: Call) -> None:
    node.stop_app()


def _start(_call: Call) -> None:
    node.start_app()


APPLICATION: Final = (
    _limit(
        "set_vm_memory_high_watermark",
        "Block publishers above this share of the machine's memory, or `absolute` and a size.",
        "Setting memory threshold on {node} to",
        ("", " bytes"),
        node.memory_limit,
    ),
    _limit(
        "set_disk_free_limit",
        "Block publishers while less disk space is free: a size, or `mem_relative` and a share of "
        "the machine's memory.",
        "Setting disk free limit on {node} to",
        (" bytes", " times the total RAM"),
        node.disk_limit,
    ),
    Command(
        "stop_app",
        "Stop the broker, but not its process.",
        "Stopping rabbit application on node {node} ...",
        _stop,
    ),
    Command("start_app", "Start the broker after stop_app.", "Starting node {node} ...", _start),
)
