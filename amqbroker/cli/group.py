"""The top-level command group, and the modules that declare its commands."""

import errno
import gc
import io
import os
import sys
from importlib import import_module
from typing import Any, Final, override

import click

from amqbroker import __version__, build, not_compiled_warning
from amqbroker.console.exits import EXIT_FAILED, fail
from amqbroker.console.help import SectionedGroup
from amqbroker.console.lazy_commands import LazyCommands
from amqbroker.console.output import guard_terminal

# Each command, as `module:attribute`.
COMMANDS: Final = {
    "serve": "amqbroker.cli.serve:serve",
    "sample-config": "amqbroker.cli.serve:sample_config",
    "check-config": "amqbroker.cli.serve:check_config",
    "journal": "amqbroker.cli.journal:journal_commands",
    "keys": "amqbroker.cli.keys:key_commands",
    "ctl": "amqbroker.cli.ctl.group:ctl",
    "rabbitmqctl": "amqbroker.cli.rabbitmq.tool:rabbitmqctl",
    "translate-config": "amqbroker.deployment.translation.command:translate_config",
    "status": "amqbroker.cli.control:status",
    "backup": "amqbroker.cli.control:backup",
    "restore": "amqbroker.cli.restore:restore",
    "bench": "amqbroker.cli.bench:bench",
    "cluster": "amqbroker.deployment.setup.commands:cluster",
    "zookeeper": "amqbroker.deployment.setup.zookeeper.server:zookeeper",
}

EXAMPLES: Final = """
\b
Examples:
  amqbroker                                    listen on 127.0.0.1:5672, user guest/guest
  amqbroker --bind 0.0.0.0:5672 --bind [::]:5672
  amqbroker --config amqbroker.yaml --data-dir /srv/amqbroker
  amqbroker --log-format json --log-level debug
  amqbroker sample-config > amqbroker.yaml     document all settings and defaults
  amqbroker check-config amqbroker.yaml
  AMQBROKER_LOG_LEVEL=debug amqbroker          override a setting
"""

# Errors that mean standard output cannot accept more data.
_UNWRITABLE_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)


class _MainGroup(SectionedGroup):
    """A group that defaults to `serve`."""

    @override
    def __call__(self, *args: Any, **options: Any) -> Any:
        """Run as the program. The modules live until the exit, so no garbage collection, least of
        all the last one, needs to scan them.
        """
        gc.freeze()
        try:
            return super().__call__(*args, **options)
        finally:
            gc.freeze()

    @override
    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, reporting a failure to write its output as a one-line error.

        Characters that the terminal's encoding lacks are printed as question marks.
        """
        if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
            sys.stdout.reconfigure(errors="replace")
        guard_terminal()
        try:
            return super().invoke(ctx)
        except OSError as error:
            if error.errno not in _UNWRITABLE_ERRNOS:
                raise
            # Discard buffered output, or the flush at exit would fail again.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            fail(EXIT_FAILED, f"cannot write the output: {error.strerror}")

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Insert `serve` if no command is given."""
        group_options = ("--help", "-h", "--version")
        if not args or (args[0].startswith("-") and args[0] not in group_options):
            args = ["serve", *args]
        return super().parse_args(ctx, args)


def _show_version(context: click.Context, _option: click.Parameter, requested: bool) -> None:
    if requested:
        click.echo(f"amqbroker {__version__} ({build()})")
        if reason := not_compiled_warning():
            click.echo(reason)
        context.exit()


def _load_command(source: str) -> list[click.Command]:
    module, _, attribute = source.partition(":")
    return [getattr(import_module(module), attribute)]


@click.group(
    cls=_MainGroup,
    commands=LazyCommands(_load_command, source_of=COMMANDS),
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=EXAMPLES,
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and build (compiled or interpreted).",
)
def main() -> None:
    """An AMQP 0-9-1 message broker that works with RabbitMQ clients.

    Without a command, it starts the broker. See `amqbroker serve --help` for the options.
    """
