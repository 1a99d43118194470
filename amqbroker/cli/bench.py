"""`amqbroker bench`: the options and the exit code of the benchmark in bench/."""

import json
from typing import Any, Final

import click

from amqbroker.console.exits import EXIT_FAILED, fail
from amqbroker.console.output import escape_controls

DEFAULT_URL: Final = "amqp://guest:guest@127.0.0.1:5672/"
SIZE_MAX: Final = 128 * 1024 * 1024
CLIENTS_MAX: Final = 1000


def _size(_context: click.Context, _option: click.Parameter, text: str) -> int:
    from amqbroker.bench.traffic import STAMP_BYTES
    from amqbroker.config.sizes import parse_integer, parse_size

    size = parse_integer(text) or parse_size(text)
    if size is None or not STAMP_BYTES <= size <= SIZE_MAX:
        raise click.BadParameter(f"expected {STAMP_BYTES} bytes to 128MiB, such as 100 or 4KiB")
    return size


@click.command(context_settings={"show_default": True})
@click.argument("url", default=DEFAULT_URL)
@click.option("--seconds", type=click.IntRange(1, 86_400), default=5, help="How long to publish.")
@click.option("--size", default="100", callback=_size, help="The size of a body, such as 4KiB.")
@click.option(
    "--rate",
    type=click.IntRange(0, 1_000_000_000),
    default=0,
    help="Messages per second from all publishers together; 0 means no limit.",
)
@click.option("--queue-type", type=click.Choice(["classic", "quorum", "stream"]), default="classic")
@click.option(
    "--publishers", type=click.IntRange(1, CLIENTS_MAX), default=1, help="Publishing connections."
)
@click.option(
    "--consumers",
    type=click.IntRange(0, CLIENTS_MAX),
    default=1,
    help="Consuming connections. With 0, the queue is filled first, and then emptied.",
)
@click.option(
    "--unconfirmed",
    type=click.IntRange(1, 100_000),
    default=1000,
    help="The messages that a publisher sends before it waits for a confirm.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def bench(url: str, as_json: bool, **options: Any) -> None:
    """Measure the throughput and latency of any AMQP 0-9-1 broker.

    URL defaults to guest on this machine. The command declares a queue named amqbroker-bench-*,
    publishes persistent messages with confirms, and deletes the queue. Consumers acknowledge a
    message only after its confirm, so the broker must store every message.

    The exit code is 1 if a message was lost, duplicated or refused, or the run failed.
    """
    import asyncio

    from amqbroker.bench.report import format_report, has_faults, make_report
    from amqbroker.bench.run import Load, Run
    from amqbroker.transfer.relay.uris import InvalidUriError, parse_uri

    try:
        uri = parse_uri(url)
        if uri.is_local:
            raise InvalidUriError("it has no host")
    except InvalidUriError as error:
        raise click.BadParameter(str(error), param_hint="URL") from None
    run = Run(uri, Load(**options), lambda text: click.echo(text, err=True))
    asyncio.run(run.run())
    outcome, report = run.outcome, make_report(run)
    if outcome.publishing_s:
        for line in [json.dumps(report)] if as_json else format_report(report):
            click.echo(escape_controls(line))
    errors = [f"{uri}: {outcome.error}"] if outcome.error else []
    if outcome.cleanup_error:
        errors.append(f"the queue {run.queue} was not deleted: {outcome.cleanup_error}")
    if errors or has_faults(report):
        fail(EXIT_FAILED, *errors)
