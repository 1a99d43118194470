"""The base class and common options of the `amqbroker rabbitmqctl` commands.

A Command has a name, help text, a banner (the progress line that RabbitMQ prints first), a function
and parameters. The function receives a Call and the parameters as keyword arguments. It returns a
string, Rows or a Document to print, or None.
"""

import os
import socket
from collections.abc import Callable
from typing import Any, Final, final, override

import click

from amqbroker.cli.ctl.group import ctl
from amqbroker.cli.ctl.vhost_option import given_vhost, obeys_vhost
from amqbroker.cli.rabbitmq.output import (
    CSV,
    FORMATS,
    JSON,
    TABLE,
    Document,
    Rows,
    json_text,
    rows_text,
)
from amqbroker.console.client import EXIT_UNAVAILABLE, broker_options, node_option
from amqbroker.console.output import printable
from amqbroker.text.json_reader import read_json
from amqbroker.text.redaction import text_without_secrets

# Machine-readable output formats, in which the progress line (banner) is not printed.
MACHINE_FORMATS: Final = (JSON, CSV)
DEFAULT_VHOST: Final = "/"

type Output = str | Rows | Document | None
type Run = Callable[..., Output]
# The progress line that a command prints first: a format string, or a function that returns one.
# The string's fields are the command's parameters, `{node}` and `{vhost}`.
type Banner = str | Callable[..., str]


class ToolError(Exception):
    """A command failure, with its exit code and the message for standard error."""

    def __init__(self, exit_code: int, text: str) -> None:
        super().__init__(exit_code, text)
        self.exit_code = exit_code
        self.text = text


@final
class Call:
    """The values of the common options for one invocation."""

    def __init__(self, given: dict[str, Any], only_vhost: str) -> None:
        """Remove the common options from `given`, leaving the command's own parameters."""
        silent = given.pop("silent")
        self.is_quiet: bool = given.pop("quiet") or silent
        self.has_headers: bool = not (given.pop("no_table_headers") or silent)
        self.output_format: str = given.pop("formatter")
        self.vhost: str = given.pop("vhost")
        # For a command that concerns all virtual hosts unless one is given.
        self.only_vhost = only_vhost
        self.node = node_name(*node_option())


def node_name(given: str | None, long_names: bool) -> str:
    """Expand a node name to name@host as RabbitMQ does. The result is used only for display."""
    name, _, host = (given or os.environ.get("RABBITMQ_NODENAME") or "rabbit").partition("@")
    if not host:
        host = socket.gethostname()
        host = host if long_names else host.partition(".")[0]
    return f"{name}@{host}"


class Command(click.Command):
    """A command that prints its banner and result in RabbitMQ's style."""

    def __init__(
        self, name: str, help_text: str, banner: Banner, run: Run, *parameters: click.Parameter
    ) -> None:
        super().__init__(name, params=list(parameters), help=help_text)
        self.banner = banner
        self._run = run
        _add_common_options(self)
        broker_options(self)
        self.context_settings = {"help_option_names": ["-?", "-h", "--help"]}

    @override
    def invoke(self, ctx: click.Context) -> None:
        given = dict(ctx.params)
        call = Call(given, given_vhost(ctx, self._obeys_vhost))
        template = self.banner if isinstance(self.banner, str) else self.banner(**given)
        if template and not call.is_quiet and call.output_format not in MACHINE_FORMATS:
            click.echo(_format_banner(template, call, given))
        _print_output(self._run(call, **given), call)

    def _obeys_vhost(self) -> bool:
        name = str(self.name).replace("_unresponsive", "")
        return name in ctl.commands and obeys_vhost(ctl.commands[name])


def _add_common_options(command: click.Command) -> None:
    for option in (
        click.option("-q", "--quiet", is_flag=True, help="Suppress informational messages."),
        click.option(
            "-s",
            "--silent",
            is_flag=True,
            help="Suppress informational messages and column headers.",
        ),
        click.option("--no-table-headers", is_flag=True, help="Omit column headers."),
        click.option(
            "--formatter", type=click.Choice(FORMATS), default=TABLE, help="Output format."
        ),
        click.option("-p", "--vhost", default=DEFAULT_VHOST, help="The virtual host."),
    ):
        option(command)


def _format_banner(template: str, call: Call, given: dict[str, Any]) -> str:
    words = {
        name: ", ".join(value) if isinstance(value, list | tuple) else str(value)
        for name, value in given.items()
    }
    line = template.format_map({"node": call.node, "vhost": call.vhost, **words})
    return printable(text_without_secrets(line))


def _print_output(output: Output, call: Call) -> None:
    if isinstance(output, Rows):
        text = rows_text(output, call.output_format, call.has_headers)
        if text is not None:
            # Otherwise click would remove colour sequences from the names in a pipe.
            click.echo(text, color=True)
    elif call.output_format == JSON:
        document: object = {"node": call.node, "result": "ok"}
        if output is not None:
            document = output.value if isinstance(output, Document) else {"message": output}
        click.echo(json_text(document))
    else:
        text = output.text if isinstance(output, Document) else output
        if text is not None:
            click.echo(printable(text))


def parse_json(text: str) -> Any:
    """Parse a JSON argument, failing with RabbitMQ's error message."""
    try:
        return read_json(text)
    except ValueError as error:
        raise ToolError(EXIT_UNAVAILABLE, f"JSON decoding error. Reason: {error}") from None


def arguments(words: str) -> list[click.Parameter]:
    """Build click arguments from a usage string: `[name]` is optional, `name...` is variadic."""
    return [
        click.Argument(
            [word.strip("[.]")],
            required=word.isidentifier(),
            nargs=-1 if "..." in word else 1,
        )
        for word in words.split()
    ]
