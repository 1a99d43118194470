"""Commands for temporary changes to a node: alarm thresholds, stop_app and start_app."""

from collections.abc import Callable
from typing import Final

from amqbroker.cli.ctl import node
from amqbroker.cli.rabbitmq.command import Call, Command, ToolError, arguments
from amqbroker.console.client import EXIT_DATA, BrokerError, request

type Words = tuple[str, ...]


def _threshold_command(
    name: str, help_text: str, banner: str, units: tuple[str, str], parse: Callable[[Words], str]
) -> Command:
    """Build a command that sets an alarm threshold.

    The command's progress line ends with the threshold and its unit. The unit is `units[0]` if the
    user gives one argument, and `units[1]` if the user gives two.
    """

    def format_banner(words: Words) -> str:
        parse(words)
        return f"{banner} {words[-1]}{units[len(words) - 1]} ..."

    def run(_call: Call, words: Words) -> None:
        try:
            request(name, limit=parse(words))
        except BrokerError as error:
            if error.code != "bad-argument":
                raise
            raise ToolError(EXIT_DATA, error.text) from None

    return Command(name, help_text, format_banner, run, *arguments("[words...]"))


def _stop_app(_call: Call) -> None:
    node.stop_app()


def _start_app(_call: Call) -> None:
    node.start_app()


APPLICATION_COMMANDS: Final = (
    _threshold_command(
        "set_vm_memory_high_watermark",
        "Set the memory alarm threshold. Takes a fraction of the machine's memory, or `absolute` "
        "and a size.",
        "Setting memory threshold on {node} to",
        ("", " bytes"),
        node.memory_limit,
    ),
    _threshold_command(
        "set_disk_free_limit",
        "Set the disk alarm threshold. Takes a size, or `mem_relative` and a multiple of the "
        "machine's memory.",
        "Setting disk free limit on {node} to",
        (" bytes", " times the total RAM"),
        node.disk_limit,
    ),
    Command(
        "stop_app",
        "Stop the broker but keep its process running.",
        "Stopping rabbit application on node {node} ...",
        _stop_app,
    ),
    Command(
        "start_app", "Start the broker after stop_app.", "Starting node {node} ...", _start_app
    ),
)
