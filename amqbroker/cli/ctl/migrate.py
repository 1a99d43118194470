"""The `ctl migrate` command. It imports migration/ only when it runs."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import SplitResult, unquote

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.console.inputs import password_from, standard_input

PASSWORD_VARIABLE: Final = "RABBITMQ_PASSWORD"


@ctl_command()
@click.option("-p", "--vhost", default="", help="Migrate only this virtual host and its users.")
@click.option("--dry-run", is_flag=True, help="Print the plan and its warnings; change nothing.")
@click.option("--follow", is_flag=True, help="Keep moving new messages until Ctrl-C.")
@click.option("--force", is_flag=True, help="Proceed even where messages could be lost.")
@click.option(
    "--clients-stopped",
    is_flag=True,
    help="State that nobody publishes or consumes, although the source has connections.",
)
@click.option("--rollback", is_flag=True, help="Move everything back from here to RabbitMQ.")
@click.option("--move-links", is_flag=True, help="Also move running shovels and upstreams.")
@click.option("--accept-losses", is_flag=True, help="Forget the losses that earlier runs found.")
@click.option(
    "--amqp",
    metavar="URI",
    help="RabbitMQ's AMQP address (default: the host of URL and the port that RabbitMQ reports).",
)
@click.option(
    "--cacert",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path),
    help="Trust the CA certificates in this file instead of the system's.",
)
@click.option(
    "--parallel",
    metavar="COUNT",
    type=click.IntRange(1, 1000),
    default=8,
    help="Number of queues to move at a time (default: 8).",
)
@click.option(
    "--settle",
    "settle_s",
    metavar="SECONDS",
    type=click.IntRange(min=0),
    default=10,
    help="Finish once the source has reported no messages for this long (default: 10).",
)
@click.option(
    "--give-up",
    "give_up_s",
    metavar="SECONDS",
    type=click.IntRange(min=1),
    default=120,
    help="Fail once no message has moved for this long (default: 120).",
)
@click.argument("url")
def migrate(url: str, amqp: str | None, cacert: Path | None, dry_run: bool, **options: Any) -> None:
    """Move definitions and messages from a running RabbitMQ.

    URL is RabbitMQ's HTTP API with the name of an administrator, such as
    https://admin@rabbit:15671. The password is read from RABBITMQ_PASSWORD, a prompt or standard
    input.

    A run that could lose messages is refused with exit code 65, and prints the steps that are safe.

    A message leaves its broker only once the other has stored it. After an interruption, run the
    command again to resume. It ends with the counts of each queue, what it could not verify, and
    the next step. It exits with 70 if messages are left behind or were lost.
    """
    from amqbroker.migration.brokers.rabbitmq import RabbitMQ, split_url
    from amqbroker.migration.options import Options
    from amqbroker.migration.run import Migration

    api_url = split_url(url, ("http", "https"), "URL")
    amqp_url = None if amqp is None else split_url(amqp, ("amqp", "amqps"), "--amqp")
    if not api_url.username:
        raise click.UsageError("URL must name an administrator, as in https://admin@rabbit:15671")
    if options["follow"] and options["clients_stopped"]:
        raise click.UsageError("--follow is for running clients: omit it, or --clients-stopped")
    rabbitmq = RabbitMQ(api_url, _read_password(api_url), cacert)
    rabbitmq.check_user()
    migration = Migration(rabbitmq, amqp_url, Options(**options))
    if dry_run:
        migration.show_plan()
    else:
        with _stopping_on_signals():
            migration.run()


@contextmanager
def _stopping_on_signals() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that the run ends in an orderly way."""
    numbers = [n for n in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(n) == signal.SIG_DFL]
    for number in numbers:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    finally:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)


def _read_password(url: SplitResult) -> str:
    if url.password is not None:
        return unquote(url.password)
    if PASSWORD_VARIABLE in os.environ:
        return os.environ[PASSWORD_VARIABLE]
    stdin = standard_input(f"set {PASSWORD_VARIABLE}")
    if stdin.isatty():
        return str(click.prompt("RabbitMQ password", hide_input=True, err=True))
    return password_from(stdin) or ""
