"""Commands of `amqbroker ctl` that move messages between queues."""

from __future__ import annotations

from typing import Final

import click

from amqbroker.cli.client import Answer, ask, ask_long, ask_rows, broker_options
from amqbroker.cli.common import shown_count
from amqbroker.cli.ctl.lists import queue_names, vhost_option
from amqbroker.cli.ctl.queues import pairs_option, read_headers
from amqbroker.cli.output import output_options, say, show_rows


@click.command("move_messages")
@broker_options
@output_options
@vhost_option
@click.option("--back", is_flag=True, help="Dead letters go back to the queues where they died.")
@click.option("--count", default=0, help="At most so many messages; 0 means all.")
@click.option("--rate", default=0, help="At most so many messages a second; 0 means no limit.")
@click.option("--routing-key", help="Only messages with this routing key; * and # as in bindings.")
@pairs_option(
    "--header",
    "headers",
    "Only messages with this header; NAME:=VALUE has JSON. May be given more than once.",
)
@click.option("--died-in", help="Only dead letters that died last in this queue.")
@click.option("--reason", help="Only those that died for this reason: rejected, expired, ...")
@click.option("--no-wait", is_flag=True, help="Do not wait for the end: list_moves shows it.")
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
@click.argument("destination", metavar="[DESTINATION]", default="", shell_complete=queue_names)
def move_messages(
    vhost: str,
    back: bool,
    count: int,
    rate: int,
    routing_key: str | None,
    headers: list[str],
    died_in: str | None,
    reason: str | None,
    no_wait: bool,
    name: str,
    destination: str,
) -> None:
    """Move the waiting messages of a queue to another one, or with --back to the queues
    where they died. Ctrl-C ends the move."""
    if back == bool(destination):
        raise click.UsageError("either a DESTINATION or --back is needed")
    fields = {
        "headers": read_headers(headers) or None,
        "routing_key": routing_key,
        "died_in": died_in,
        "reason": reason,
    }
    where = {field: value for field, value in fields.items() if value is not None}
    try:
        answer = ask_long(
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
        _report(ask("cancel_move", vhost=vhost, name=name))
        raise
    if no_wait:
        say("the move has begun: list_moves shows how far it is")
    else:
        _report(answer)


def _report(answer: Answer) -> None:
    """Say what came of a move."""
    moved, skipped = (int(str(answer.get(name, 0))) for name in ("messages", "skipped"))
    say(f"{shown_count(moved, 'message')} moved")
    if skipped:
        say(f"{shown_count(skipped, 'message')} stayed: no queue is known where they died")
    if answer.get("warning"):
        click.echo(f"warning: {answer['warning']}", err=True)


@click.command("list_moves")
@broker_options
@output_options
@vhost_option
@click.option("--all-vhosts", is_flag=True, help="List those of all virtual hosts.")
def list_moves(vhost: str, all_vhosts: bool) -> None:
    """List the moves of messages that are under way, and those that ended last."""
    show_rows(*ask_rows("list_moves", vhost="" if all_vhosts else vhost))


@click.command("cancel_move")
@broker_options
@output_options
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def cancel_move(vhost: str, name: str) -> None:
    """End the move of messages out of a queue. Those that were moved stay where they are."""
    _report(ask("cancel_move", vhost=vhost, name=name))


MOVE_COMMANDS: Final = (move_messages, list_moves, cancel_move)
