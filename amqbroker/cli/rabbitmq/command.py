"""The base of all commands of `amqbroker rabbitmqctl`: their options, their first line, and their
end.

A command is a value: a name, what it does, its first line, a function that asks the broker, and
parameters. The function gets the Call and the parameters by name, and returns what there is to
show: a text, Rows, a Document, or None if all is said.
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Callable
from typing import Any, Final, final

import click

from amqbroker.cli.client import EXIT_UNAVAILABLE, broker_options, node_option
from amqbroker.cli.output import printable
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
from amqbroker.redaction import text_without_secrets

# Of these, only the result is printed.
FOR_PROGRAMS: Final = (JSON, CSV)
DEFAULT_VHOST: Final = "/"

Output = str | Rows | Document | None
Run = Callable[..., Output]
# A first line with places for parameters, `{node}` and `{vhost}`; or what makes it of parameters.
Banner = str | Callable[..., str]


class ToolError(Exception):
    """A command that did not do what it should: the exit code, and what goes to standard error."""

    def __init__(self, exit_code: int, text: str) -> None:
        super().__init__(exit_code, text)
        self.exit_code = exit_code
        self.text = text


@final
class Call:
    """The options that all commands have, as they were given."""

    def __init__(self, given: dict[str, Any]) -> None:
        """Take them out of what was given."""
        silent = given.pop("silent")
        self.is_quiet: bool = given.pop("quiet") or silent
        self.has_headers: bool = not (given.pop("no_table_headers") or silent)
        self.form: str = given.pop("formatter")
        self.vhost: str = given.pop("vhost")
        self.node = node_name(*node_option())


def node_name(given: str | None, long_names: bool) -> str:
    """The name of a node as RabbitMQ completes it; the broker is found by its data folder."""
    name, _, host = (given or os.environ.get("RABBITMQ_NODENAME") or "rabbit").partition("@")
    if not host:
        host = socket.gethostname()
        host = host if long_names else host.partition(".")[0]
    return f"{name}@{host}"


class Command(click.Command):
    """One command."""

    def __init__(
        self, name: str, what: str, banner: Banner, run: Run, *parameters: click.Parameter
    ) -> None:
        super().__init__(name, params=list(parameters), help=what)
        self.banner = banner
        self._run = run
        _common_options(self)
        broker_options(self)
        self.context_settings = {"help_option_names": ["-?", "-h", "--help"]}

    def invoke(self, ctx: click.Context) -> None:
        """Say what is done, do it, and show what came of it."""
        given = dict(ctx.params)
        call = Call(given)
        if self.banner and not call.is_quiet and call.form not in FOR_PROGRAMS:
            template = self.banner if isinstance(self.banner, str) else self.banner(**given)
            click.echo(_filled(template, call, given))
        _show(self._run(call, **given), call)


def _common_options(command: click.Command) -> None:
    for option in (
        click.option("-q", "--quiet", is_flag=True, help="Print no line about what is done."),
        click.option("-s", "--silent", is_flag=True, help="The same, and no names of columns."),
        click.option("--no-table-headers", is_flag=True, help="Print no names of columns."),
        click.option("--formatter", type=click.Choice(FORMATS), default=TABLE, help="The format."),
        click.option("-p", "--vhost", default=DEFAULT_VHOST, help="The virtual host."),
    ):
        option(command)


def _filled(template: str, call: Call, given: dict[str, Any]) -> str:
    words = {
        name: ", ".join(value) if isinstance(value, list | tuple) else str(value)
        for name, value in given.items()
    }
    line = template.format_map({"node": call.node, "vhost": call.vhost, **words})
    return printable(text_without_secrets(line))


def _show(output: Output, call: Call) -> None:
    if isinstance(output, Rows):
        text = rows_text(output, call.form, call.has_headers)
        if text is not None:
            click.echo(text)
    elif call.form == JSON:
        document: object = {"node": call.node, "result": "ok"}
        if output is not None:
            document = output.value if isinstance(output, Document) else {"message": output}
        click.echo(json_text(document))
    else:
        text = output.text if isinstance(output, Document) else output
        if text is not None:
            click.echo(printable(text))


def decoded(text: str) -> Any:
    """JSON on the command line."""
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ToolError(EXIT_UNAVAILABLE, f"JSON decoding error. Reason: {error}") from None


def arguments(words: str) -> list[click.Parameter]:
    """Arguments by their names; `[name]` may be left out, of `name...` there may be any number."""
    return [
        click.Argument(
            [word.strip("[.]")],
            required=word.isidentifier(),
            nargs=-1 if "..." in word else 1,
        )
        for word in words.split()
    ]
