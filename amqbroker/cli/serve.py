"""The command `amqbroker` itself, `amqbroker serve` (the default), and those about its settings.

It reads the file and the environment, and hands a finished `Config` to the server. Exit codes: 0
after a stop that was asked for, 1 when the broker could not start or go on, 2 for a wrong option or
configuration, with the files that it names (then with a line a mistake).
"""

from __future__ import annotations

import errno
import gc
import io
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from amqbroker import __version__, build, slowness
from amqbroker.cli.common import (
    EXIT_FAILED,
    EXIT_USAGE,
    default_data_dir,
    fail,
    load_config,
    read_config,
)
from amqbroker.cli.output import printable

if TYPE_CHECKING:
    from amqbroker.config import Config

_EXAMPLES: Final = """
\b
Examples:
  amqbroker                                    listen on 127.0.0.1:5672, user guest/guest
  amqbroker --bind 0.0.0.0:5672 --bind [::]:5672
  amqbroker --config amqbroker.yaml --data-dir /srv/amqbroker
  amqbroker --log-format json --log-level debug
  amqbroker sample-config > amqbroker.yaml     every setting, with its meaning and default
  amqbroker check-config amqbroker.yaml
  AMQBROKER_LOG_LEVEL=debug amqbroker          every setting has its variable
"""


# What a file or a device refuses to take.
_UNWRITABLE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)


class _MainGroup(click.Group):
    """A group whose command `serve` may be left out, and whose others are imported when needed."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._later: dict[str, tuple[str, str]] = {}

    def add_later(self, name: str, module: str, attribute: str) -> None:
        """A command that this module has."""
        self._later[name] = (module, attribute)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names of all commands."""
        return sorted([*super().list_commands(ctx), *self._later])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """A command by its name."""
        if cmd_name not in self._later:
            return super().get_command(ctx, cmd_name)
        module, attribute = self._later[cmd_name]
        command: click.Command = getattr(import_module(module), attribute)
        return command

    def invoke(self, ctx: click.Context) -> Any:
        """Carry out the command. Output that cannot be written is a line as well; a character that
        the terminal's encoding does not have is a question mark."""
        if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
            sys.stdout.reconfigure(errors="replace")
        try:
            return super().invoke(ctx)
        except OSError as error:
            if error.errno not in _UNWRITABLE:
                raise
            # What is left in the buffer would be written, and refused, once more.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            fail(EXIT_FAILED, f"the output cannot be written: {error.strerror}")

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Put `serve` before options that are not the group's own."""
        own = ("--help", "-h", "--version")
        if not args or (args[0].startswith("-") and args[0] not in own):
            args = ["serve", *args]
        return super().parse_args(ctx, args)


def _show_version(context: click.Context, _option: click.Parameter, asked: bool) -> None:
    if asked:
        click.echo(f"amqbroker {__version__} ({build()})")
        if reason := slowness():
            click.echo(reason)
        context.exit()


def _check_bind(
    _context: click.Context, option: click.Parameter, addresses: tuple[str, ...]
) -> tuple[str, ...]:
    """Refuse what is no address, in the words of the command line."""
    from amqbroker.config import parse_listener

    port = 5671 if option.name == "bind_tls" else 5672
    for address in addresses:
        if parse_listener(address) is None:
            raise click.BadParameter(
                f"{address!r} is no address: 0.0.0.0:{port} and [::]:{port} are"
            )
    return addresses


def _exit_on_signal(number: int, _frame: object) -> NoReturn:
    """End a broker that has served nobody yet. Recovery may be interrupted at any point."""
    name = signal.Signals(number).name
    logging.getLogger("amqbroker").info("the broker stops on %s during its start", name)
    os._exit(0)


@contextmanager
def _signals_of_the_start() -> Iterator[None]:
    """Handle signals until the event loop does. The first process of a container never gets a
    signal for which it has no handler, and any other process would die of SIGHUP."""
    before = {}
    if threading.current_thread() is threading.main_thread():
        before[signal.SIGTERM] = signal.signal(signal.SIGTERM, _exit_on_signal)
        before[signal.SIGHUP] = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@click.group(
    cls=_MainGroup,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=_EXAMPLES,
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version, and whether it is compiled.",
)
def main() -> None:
    """An AMQP 0-9-1 message broker for RabbitMQ's clients.

    Without a command it serves, and takes the options of serve; `amqbroker serve --help` lists
    them.
    """


@main.command(epilog=_EXAMPLES)
@click.option("--config", "config_file", metavar="FILE", help="Read settings from this YAML file.")
@click.option(
    "--bind",
    metavar="HOST:PORT",
    multiple=True,
    callback=_check_bind,
    help="Listen here; may be given more than once.",
)
@click.option(
    "--bind-tls",
    metavar="HOST:PORT",
    multiple=True,
    callback=_check_bind,
    help="Listen here for TLS; may be given more than once. AMQBROKER_TLS_CERTIFICATE and "
    "AMQBROKER_TLS_KEY, or the configuration file, name the certificate.",
)
@click.option("--data-dir", metavar="DIR", help="Keep messages and definitions in this folder.")
@click.option(
    "--log-format",
    type=click.Choice(["text", "json"], case_sensitive=False),
    help="One line, or one JSON object, an event.",
)
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"], case_sensitive=False),
    help="Log this and what is worse.",
)
@_signals_of_the_start()
def serve(
    config_file: str | None,
    bind: tuple[str, ...],
    bind_tls: tuple[str, ...],
    data_dir: str | None,
    log_format: str | None,
    log_level: str | None,
) -> None:
    """Start the broker. Ctrl-C or SIGTERM stops it."""
    log = {"format": log_format, "level": log_level}
    options: dict[str, object] = {
        "listeners": list(bind) or None,
        "tls_listeners": list(bind_tls) or None,
        "data_dir": data_dir,
        "log": {key: value for key, value in log.items() if value} or None,
    }
    given = {key: value for key, value in options.items() if value}
    config = load_config(config_file, given)
    if not config.data_dir:
        from amqbroker.config import with_data_dir

        given["data_dir"] = str(default_data_dir())
        # A pipe can be read once only.
        config = with_data_dir(config, str(given["data_dir"]))
    is_file = config_file is not None and Path(config_file).is_file()
    _serve(config, (lambda: read_config(config_file, given)) if is_file else None)


@main.command("sample-config")
def sample_config() -> None:
    """Print a configuration file that has every setting, with its meaning and its default."""
    from importlib import resources

    click.echo(resources.files("amqbroker.config").joinpath("sample.yaml").read_text(), nl=False)


@main.command("check-config")
@click.argument("file")
def check_config(file: str) -> None:
    """Check a configuration file, with the certificates and the definitions that it names.

    The AMQBROKER_ variables of the environment are checked with it.
    """
    from amqbroker.config import unknown_variables

    config = load_config(file, {})
    if config.definitions.file:
        from amqbroker.admin.commands.definitions import check_file

        problems, notes = check_file(config)
        if problems:
            fail(EXIT_USAGE, *problems)
        for note in notes:
            click.echo(f"amqbroker: {printable(note)}", err=True)
    for problem in unknown_variables(os.environ):
        click.echo(f"amqbroker: {problem}", err=True)
    click.echo(f"{file}: ok")


def _serve(config: Config, reread: Callable[[], Config] | None) -> NoReturn:
    # Hundreds of modules are imported, and none of them is garbage.
    gc.disable()
    from amqbroker.config import unknown_variables
    from amqbroker.server import logs, startup

    gc.enable()

    logs.configure(config.log.level, config.log.format)
    for problem in unknown_variables(os.environ):
        logging.getLogger("amqbroker").warning("%s", problem)
    try:
        sys.exit(startup.run(config, reread))
    except startup.ConfiguredError as error:
        fail(EXIT_USAGE, *str(error).splitlines())
    except (startup.StartError, OSError) as error:
        fail(EXIT_FAILED, *str(error).splitlines())
