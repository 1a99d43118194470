"""`ctl` commands that find, count, delete and deliver the messages that match a filter."""

import json
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, vhost_option
from amqbroker.cli.ctl.message_view import print_messages
from amqbroker.cli.ctl.messages import Filter, preview_limit, read_filter
from amqbroker.cli.ctl.moves import cancel_interrupted, show_move_progress
from amqbroker.console.client import EXIT_UNAVAILABLE, request_long_running, request_rows
from amqbroker.console.exits import fail
from amqbroker.console.output import print_info, print_rows, progress_stream
from amqbroker.text.formats import format_count

# How long one request searches, and so how often the progress is updated.
REQUEST_MS: Final = 500
# The number of messages that one request asks for.
PAGE_SIZE: Final = 1000
# The most that a search returns of a body.
BODY_BYTES_MAX: Final = 1024 * 1024
HELD_ADVICE: Final = (
    "to delete a message that a consumer holds, pause the queue, restart that consumer, delete the "
    "message and resume the queue. A Celery task can be revoked instead"
)
FILTER_HELP: Final = """\b
FILTER is a list of conditions, all of which must hold:
  NAME=VALUE, NAME:=JSON  a header, such as task=mail.send
  id:ID                   the whole message id, correlation id or header id
  message_id:ID, correlation_id:ID, routing_key:PATTERN, body:TEXT
  died_in:QUEUE, reason:REASON, older_than:5m, newer_than:2h
  state:STATE,...         ready, blocked, delayed, unacknowledged,
                          dead_lettering or scheduled
  ref:REF,...             results of search_messages
  TEXT, "SOME TEXT"       text anywhere in the message
"""


def _scope_options(function: Callable[..., None]) -> Callable[..., None]:
    queue = click.option("--queue", default="", shell_complete=complete_queue, help="A queue.")
    exchange = click.option("--exchange", default="", help="A delayed-message exchange.")
    return vhost_option(queue(exchange(function)))


@ctl_command(epilog=FILTER_HELP)
@_scope_options
@click.option(
    "--count",
    default=10,
    type=click.IntRange(min=0),
    show_default=True,
    help="Maximum number of messages (0: all).",
)
@click.argument("where", metavar="[FILTER]", default="", callback=read_filter)
def search_messages(vhost: str, queue: str, exchange: str, count: int, where: Filter) -> None:
    """Find messages without affecting them.

    Searches the whole virtual host, unless --queue or --exchange is given. Shows where each message
    is, and why it waits or which consumer holds it. Exits with 69 if the search is incomplete.
    """
    limit = count or sys.maxsize
    arguments: dict[str, Any] = {
        "vhost": vhost,
        "name": queue,
        "exchange": exchange,
        "where": where,
    }
    arguments |= {"count": min(limit, PAGE_SIZE), "body_bytes_max": BODY_BYTES_MAX}
    arguments |= preview_limit()
    messages: list[dict[str, Any]] = []
    problems: list[str] = []
    has_more = False
    for page in _pages("search_messages", arguments, problems):
        messages += page["messages"]
        if len(messages) >= limit:
            has_more = len(messages) > limit or page["cursor"] is not None
            break
    columns = list(messages[0]) if messages else []
    print_messages(columns, [list(message.values()) for message in messages[:limit]])
    if has_more:
        click.echo(f"stopped after {format_count(limit, 'message')}: see --count", err=True)
    _mention_other_vhosts(vhost, queue or exchange)
    _fail_if_incomplete(problems)


@ctl_command(epilog=FILTER_HELP)
@_scope_options
@click.option(
    "--by",
    default="queue",
    show_default=True,
    help="header:NAME, reason, died_in, routing_key, state or queue.",
)
@click.argument("where", metavar="[FILTER]", default="", callback=read_filter)
def count_messages(vhost: str, queue: str, exchange: str, by: str, where: Filter) -> None:
    """Count messages by a header or another value.

    Counts in the whole virtual host, unless --queue or --exchange is given.
    """
    arguments = {"vhost": vhost, "name": queue, "exchange": exchange, "where": where, "by": by}
    counts, sizes = Counter[str](), Counter[str]()
    problems: list[str] = []
    other = 0
    for page in _pages("count_messages", arguments, problems):
        other += page["other"]
        for group in page["groups"]:
            # As keys, true and 1 would be the same.
            key = json.dumps(group["value"])
            counts[key] += group["messages"]
            sizes[key] += group["bytes"]
    rows = [[json.loads(key), count, sizes[key]] for key, count in counts.most_common()]
    print_rows(["value", "messages", "bytes"], rows)
    if other:
        click.echo(f"too many values: {format_count(other, 'message')} not listed", err=True)
    _mention_other_vhosts(vhost, queue or exchange)
    _fail_if_incomplete(problems)


def _pages(command: str, arguments: dict[str, Any], problems: list[str]) -> Iterator[Any]:
    """Yield the responses of a search until it ends, and show its progress on a terminal."""
    cursor, examined = "", 0
    while cursor is not None:
        page: Any = request_long_running(
            command, cursor=cursor, time_limit_ms=REQUEST_MS, **arguments
        )
        if cursor:
            _show_progress("")
        cursor, examined = page["cursor"], examined + page["examined"]
        problems += page["problems"]
        yield page
        if cursor is not None:
            _show_progress(f"searched {examined:,} of {max(examined, page['total']):,} messages")


def _show_progress(text: str) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r\x1b[K{text}", progress_stream(), nl=False)


def _mention_other_vhosts(vhost: str, named_object: str) -> None:
    """Say that there are other virtual hosts, unless the user has chosen where to search."""
    source = click.get_current_context().get_parameter_source("vhost")
    if named_object or source is not click.core.ParameterSource.DEFAULT:
        return
    if others := len(request_rows("list_vhosts", columns=["name"])[1]) - 1:
        skipped = format_count(others, "other virtual host")
        click.echo(f"searched '{vhost}', but not {skipped}: see --vhost", err=True)


def _fail_if_incomplete(problems: list[str]) -> None:
    if problems:
        fail(EXIT_UNAVAILABLE, "; ".join(dict.fromkeys(problems)))


@ctl_command(epilog=FILTER_HELP)
@_scope_options
@click.option(
    "--fail-if-remaining",
    is_flag=True,
    help="Search again afterwards, and exit with 69 if there is a match.",
)
@click.argument("where", metavar="FILTER", callback=read_filter)
def delete_messages(
    vhost: str, queue: str, exchange: str, fail_if_remaining: bool, where: Filter
) -> None:
    """Delete the messages that match a filter.

    Deletes waiting messages from --queue, or cancels scheduled messages in --exchange. Messages
    that a consumer holds are not deleted, and the exit code is then 69. Try the filter with
    search_messages first.
    """
    show_move_progress("delete_messages", "Deleting", vhost, queue)
    try:
        result = _act("delete_messages", "delete_scheduled", vhost, queue, exchange, where)
    except KeyboardInterrupt:
        if queue:
            cancel_interrupted(vhost, queue, lambda done: _print_result(done, "deleted"))
        raise
    _print_result(result, "deleted")
    if queue and result["in_flight"]:
        click.echo(HELD_ADVICE, err=True)
    _fail_if_skipped(result, "deleted")
    if fail_if_remaining:
        # Search again, because a consumer may have received a match during the deletion.
        scope = {"vhost": vhost, "name": queue, "exchange": exchange, "where": where}
        problems: list[str] = []
        pages = _pages("search_messages", {**scope, "count": 1, "body_bytes_max": 0}, problems)
        if any(page["messages"] for page in pages):
            fail(EXIT_UNAVAILABLE, "not all matching messages were deleted")
        _fail_if_incomplete(problems)


@ctl_command(epilog=FILTER_HELP)
@_scope_options
@click.argument("where", metavar="FILTER", callback=read_filter)
def deliver_now(vhost: str, queue: str, exchange: str, where: Filter) -> None:
    """End the delay of the messages that match a filter.

    Acts on the delayed retries and scheduled messages of --queue, or on the scheduled messages of
    --exchange. A Celery worker still holds a task until its ETA. Exits with 69 if a match may have
    kept its delay.
    """
    result = _act("deliver_now", "deliver_scheduled", vhost, queue, exchange, where)
    _print_result(result, "released")
    _fail_if_skipped(result, "released")


def _fail_if_skipped(result: dict[str, Any], verb: str) -> None:
    if result["in_flight"] or (result["warning"] and not result.get("is_note")):
        fail(EXIT_UNAVAILABLE, f"not all matching messages were {verb}")


def _act(
    on_queue: str, on_exchange: str, vhost: str, queue: str, exchange: str, where: Filter
) -> dict[str, Any]:
    if bool(queue) == bool(exchange):
        raise click.UsageError("give either --queue or --exchange")
    if queue:
        return request_long_running(on_queue, vhost=vhost, name=queue, where=where)
    return request_long_running(on_exchange, vhost=vhost, exchange=exchange, where=where)


def _print_result(result: dict[str, Any], verb: str) -> None:
    print_info(f"{format_count(result['messages'], 'message')} {verb}")
    if result.get("in_flight"):
        count = format_count(result["in_flight"], "matching message")
        click.echo(f"warning: {count} in flight could not be {verb}", err=True)
    if result["warning"]:
        click.echo(f"warning: {result['warning']}", err=True)
