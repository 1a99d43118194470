"""`ctl` commands that move messages between queues."""

from collections.abc import Callable
from typing import Any, NoReturn

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, vhost_option
from amqbroker.cli.ctl.messages import Filter, combine_filters, filter_options
from amqbroker.console.client import (
    EXIT_UNAVAILABLE,
    BrokerError,
    Response,
    request,
    request_long_running,
    request_rows,
)
from amqbroker.console.exits import EXIT_FAILED, fail
from amqbroker.console.output import print_info, print_rows
from amqbroker.console.progress import Progress, show_during
from amqbroker.text.formats import format_count


@ctl_command()
@vhost_option
@click.option("--back", is_flag=True, help="Return dead letters to their source queues.")
@click.option("--count", default=0, help="Maximum number of messages (0: all).")
@click.option("--rate", default=0, help="Maximum messages per second (0: unlimited).")
@click.option("--routing-key", help="Match this routing key; * and # work as in topic bindings.")
@filter_options
@click.option("--died-in", help="Match messages last dead-lettered from this queue.")
@click.option("--reason", help="Match this dead-letter reason, such as rejected or expired.")
@click.option("--no-wait", is_flag=True, help="Return immediately; list_moves shows the progress.")
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
@click.argument("destination", metavar="[DESTINATION]", default="", shell_complete=complete_queue)
def move_messages(
    vhost: str,
    back: bool,
    count: int,
    rate: int,
    routing_key: str | None,
    where: Filter,
    headers: list[str],
    died_in: str | None,
    reason: str | None,
    no_wait: bool,
    name: str,
    destination: str,
) -> None:
    """Move messages to another queue.

    Moves the messages waiting in QUEUE to DESTINATION. With --back, returns dead letters to the
    queues that dead-lettered them instead. Ctrl-C cancels the move. Exits with 69 if a selected
    message may have been left behind.
    """
    if back == bool(destination):
        raise click.UsageError("give either a DESTINATION or --back")
    where = combine_filters(where, headers, routing_key=routing_key, died_in=died_in, reason=reason)
    show_move_progress("move_messages", "Moving", vhost, name, count)
    try:
        result = request_long_running(
            "move_messages",
            vhost=vhost,
            name=name,
            destination=destination,
            count=count,
            rate=rate,
            where=where,
            wait=not no_wait,
        )
    except KeyboardInterrupt:
        cancel_interrupted(vhost, name, _print_move_result)
    if no_wait:
        print_info("move started: list_moves shows its progress")
        return
    _print_move_result(result)
    if result.get("skipped") or result.get("warning"):
        fail(EXIT_UNAVAILABLE, "the move is incomplete")


def show_move_progress(command: str, label: str, vhost: str, name: str, limit: int = 0) -> None:
    """Show a bar while a command takes up to `limit` messages out of a queue."""

    def ask() -> tuple[int, int] | None:
        columns, rows = request_rows("list_moves", vhost=vhost)
        for row in rows:
            move: dict[str, Any] = dict(zip(columns, row, strict=True))
            if move["name"] == name and move["state"] in ("running", "waiting"):
                total = move["moved"] + move["left"]
                return move["moved"], min(total, limit or total)
        return None

    show_during(command, Progress(label), ask)


def cancel_interrupted(vhost: str, name: str, report: Callable[[Any], None]) -> NoReturn:
    """Cancel the move whose command got a Ctrl-C, `report` its result, and exit."""
    try:
        report(request("cancel_move", vhost=vhost, name=name))
    except BrokerError as error:
        advice = "It may have finished, or may continue: see list_moves"
        fail(EXIT_FAILED, f"interrupted, but not cancelled: {error.plain_explanation}", advice)
    fail(EXIT_FAILED, f"cancelled: the other messages stay in queue '{name}'")


def _print_move_result(result: Response) -> None:
    """Print the outcome of a move."""
    moved, skipped = (int(str(result.get(name, 0))) for name in ("messages", "skipped"))
    print_info(f"{format_count(moved, 'message')} moved")
    if skipped:
        reason = "only a dead letter whose original queue exists can be returned"
        print_info(f"skipped {format_count(skipped, 'message')}: {reason}")
    if result.get("warning"):
        click.echo(f"warning: {result['warning']}", err=True)


@ctl_command()
@vhost_option
@click.option("--all-vhosts", is_flag=True, help="Include all virtual hosts.")
def list_moves(vhost: str, all_vhosts: bool) -> None:
    """List running and recently finished moves."""
    print_rows(*request_rows("list_moves", vhost="" if all_vhosts else vhost))


@ctl_command()
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def cancel_move(vhost: str, name: str) -> None:
    """Cancel the move out of a queue.

    Messages that were already moved stay in their new queue.
    """
    _print_move_result(request("cancel_move", vhost=vhost, name=name))
