"""`serve`, which is the default command, and the configuration commands.

`serve` builds a Config from the file, the environment and the options, and passes it to the server.
It exits with 0 after a requested shutdown, 1 if the broker could not start or failed, and 2 if an
option, the configuration or a file named in it is invalid (one line per error).
"""

import gc
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import click

from amqbroker import presence
from amqbroker.cli.group import EXAMPLES
from amqbroker.console.configuration import SettingsReader, load_config, read_config
from amqbroker.console.data_dir import default_data_dir
from amqbroker.console.exits import EXIT_FAILED, EXIT_USAGE, fail
from amqbroker.console.output import printable

if TYPE_CHECKING:
    from amqbroker.cli.failed_start import StartAttempt
    from amqbroker.config import Config


def _check_bind(
    _context: click.Context, option: click.Parameter, addresses: tuple[str, ...]
) -> tuple[str, ...]:
    """Validate --bind and --bind-tls here, so that errors name the option and not the setting."""
    from amqbroker.config import parse_listener

    port = 5671 if option.name == "bind_tls" else 5672
    for address in addresses:
        if parse_listener(address) is None:
            raise click.BadParameter(
                f"{address!r} is not a valid address; use the form 0.0.0.0:{port} or [::]:{port}"
            )
    return addresses


def _exit_on_signal(number: int, _frame: object) -> NoReturn:
    """Exit immediately on a signal received during startup.

    This is safe because no client is connected yet, and recovery can be interrupted at any point.
    """
    name = signal.Signals(number).name
    logging.getLogger("amqbroker").info("received %s during startup, exiting", name)
    os._exit(0)


@contextmanager
def _startup_signal_handlers() -> Iterator[None]:
    """Install SIGTERM and SIGHUP handlers for use until the event loop installs its own.

    Without them, a broker running as PID 1 in a container would ignore SIGTERM, and a broker with
    any other PID would be killed by SIGHUP.
    """
    previous = {}
    if threading.current_thread() is threading.main_thread():
        previous[signal.SIGTERM] = signal.signal(signal.SIGTERM, _exit_on_signal)
        previous[signal.SIGHUP] = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


@contextmanager
def _garbage_collection_paused() -> Iterator[None]:
    """Disable garbage collection during startup, which allocates mostly long-lived objects.

    `startup.run` re-enables it once the broker is ready.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


@click.command(epilog=EXAMPLES)
@click.option("--config", "config_file", metavar="FILE", help="Read settings from this YAML file.")
@click.option(
    "--bind",
    metavar="HOST:PORT",
    multiple=True,
    callback=_check_bind,
    help="Address to listen on. Can be repeated.",
)
@click.option(
    "--bind-tls",
    metavar="HOST:PORT",
    multiple=True,
    callback=_check_bind,
    help="Address to listen on with TLS. Can be repeated. Set the certificate in the "
    "configuration file, or with AMQBROKER_TLS_CERTIFICATE and AMQBROKER_TLS_KEY.",
)
@click.option("--data-dir", metavar="DIR", help="Directory for messages and definitions.")
@click.option(
    "--pause-links",
    is_flag=True,
    help="Pause all shovels and federation upstreams until `ctl resume_link`, to try a disk "
    "snapshot.",
)
@click.option(
    "--log-format",
    type=click.Choice(["text", "json"], case_sensitive=False),
    help="Log each event as a line of text or as a JSON object.",
)
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"], case_sensitive=False),
    help="Minimum severity to log.",
)
@_startup_signal_handlers()
@_garbage_collection_paused()
def serve(
    config_file: str | None,
    bind: tuple[str, ...],
    bind_tls: tuple[str, ...],
    data_dir: str | None,
    pause_links: bool,
    log_format: str | None,
    log_level: str | None,
) -> None:
    """Start the broker. Ctrl-C or SIGTERM stops it."""
    log = {"format": log_format, "level": log_level}
    options: dict[str, object] = {
        "listeners": list(bind) or None,
        "tls_listeners": list(bind_tls) or None,
        "data_dir": data_dir,
        "links": {"pause_at_start": True} if pause_links else None,
        "log": {key: value for key, value in log.items() if value} or None,
    }
    overrides = {key: value for key, value in options.items() if value}
    from amqbroker.cli.failed_start import StartAttempt

    with StartAttempt(config_file, data_dir) as attempt:
        if reader := click.get_current_context().obj:
            _serve_with(reader, overrides, attempt)
        _serve_from(config_file, overrides, attempt)


def _serve_from(
    config_file: str | None, overrides: dict[str, object], attempt: StartAttempt
) -> NoReturn:
    config = load_config(config_file, overrides)
    if not config.data_dir:
        from amqbroker.config import with_data_dir

        overrides["data_dir"] = str(default_data_dir())
        # Do not load the configuration again: the file may be a pipe, which can be read only once.
        config = with_data_dir(config, str(overrides["data_dir"]))
    is_file = config_file is not None and presence.is_file(Path(config_file))
    reread = (lambda: read_config(config_file, overrides)) if is_file else None
    _serve(config, reread, Path(config_file).parent if config_file else None, attempt)


def _serve_with(
    reader: SettingsReader, overrides: dict[str, object], attempt: StartAttempt
) -> NoReturn:
    from amqbroker.config import ConfigError

    try:
        config = reader(overrides)
    except ConfigError as error:
        fail(EXIT_USAGE, *map(str, error.problems))
    _serve(config, lambda: reader(overrides), None, attempt)


@click.command("sample-config")
def sample_config() -> None:
    """Print a sample configuration file.

    It documents every setting and its default.
    """
    from importlib import resources

    click.echo(resources.files("amqbroker.config").joinpath("sample.yaml").read_text(), nl=False)


@click.command("check-config")
@click.argument("file")
def check_config(file: str) -> None:
    """Validate a configuration file.

    Also checks the certificates, keys and definitions that it refers to, and the AMQBROKER_*
    environment variables.
    """
    from amqbroker.config import unknown_variables
    from amqbroker.console.configuration import load_keyring_or_exit

    config = load_config(file, {})
    load_keyring_or_exit(config, Path(config.data_dir or default_data_dir()))
    _check_extras_and_files(config)
    if config.definitions.file:
        from amqbroker.server.definitions_file import check_file

        problems, notes = check_file(config)
        if problems:
            fail(EXIT_USAGE, *problems)
        for note in notes:
            click.echo(f"amqbroker: {printable(note)}", err=True)
    for problem in unknown_variables(os.environ):
        click.echo(f"amqbroker: {problem}", err=True)
    click.echo(f"{file}: ok")


def _check_extras_and_files(config: Config) -> None:
    """Exit if an enabled feature lacks its extra, or cannot use its files."""
    from amqbroker.server.sockets.listeners import StartConfigError, check_proxy_extra
    from amqbroker.server.tls.certificates import TlsError
    from amqbroker.server.tls.loaded import load_control, load_https, load_service

    try:
        check_proxy_extra(config)
        if config.management.tls_listeners:
            load_https(config)
        if config.control.listeners:
            load_control(config)
        if config.cluster.name:
            from amqbroker.server.cluster.credentials import certificate_problem, load_credentials

            if problem := certificate_problem(load_credentials(config.cluster)):
                fail(EXIT_USAGE, problem)
        if config.auth.oauth.is_enabled():
            from amqbroker.server.oauth.service import create_provider

            create_provider(config.auth.oauth)
        if config.auth.http.user_path:
            load_service("auth.http", config.auth.http.ca_certificates)
        if config.tracing.endpoint:
            from amqbroker.server.traces.service import require_tracing_extra

            require_tracing_extra()
    except (StartConfigError, TlsError) as error:
        fail(EXIT_USAGE, str(error))


def _serve(
    config: Config,
    reread: Callable[[], Config] | None,
    config_dir: Path | None,
    attempt: StartAttempt,
) -> NoReturn:
    attempt.begin_in(Path(config.data_dir))
    from amqbroker.config import unknown_variables
    from amqbroker.lifecycle import startup
    from amqbroker.server import logs

    logs.configure(config.log.level, config.log.format)
    for problem in unknown_variables(os.environ):
        logging.getLogger("amqbroker").warning("%s", problem)
    try:
        sys.exit(startup.run(config, reread, config_dir, attempt.succeed))
    except startup.StartConfigError as error:
        fail(EXIT_USAGE, *str(error).splitlines())
    except (startup.StartError, OSError) as error:
        fail(EXIT_FAILED, *str(error).splitlines())
