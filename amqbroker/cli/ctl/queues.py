"""Commands of `amqbroker ctl` for queues, connections and messages."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from amqbroker.cli.client import (
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    ask,
    ask_rows,
    broker_options,
)
from amqbroker.cli.common import fail, shown_count, standard_input
from amqbroker.cli.ctl.access import decoded_object
from amqbroker.cli.ctl.lists import queue_names, vhost_names, vhost_option
from amqbroker.cli.output import output_options, say, show_rows, wants_json
from amqbroker.queues.state_names import STATES

# A payload in a table is for a first look; JSON has more of it.
TABLE_BODY_BYTES: Final = 100
JSON_BODY_BYTES: Final = 1024 * 1024

NUMBERS: Final = ("delivery_mode", "priority", "timestamp")
# More than 64 bits have.
NUMBER_DIGITS_MAX: Final = 32

Command = TypeVar("Command", bound=Callable[..., Any])


@click.command("purge_queue")
@broker_options
@output_options
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def purge_queue(vhost: str, name: str) -> None:
    """Drop all ready, blocked and delayed messages of a queue."""
    answer = ask("purge_queue", vhost=vhost, name=name)
    say(f"{_messages(answer.get('messages'))} dropped")


@click.command("retry_now")
@broker_options
@output_options
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def retry_now(vhost: str, name: str) -> None:
    """End the retry delay of all delayed messages of a queue."""
    answer = ask("retry_now", vhost=vhost, name=name)
    say(f"{_messages(answer.get('messages'))} released for a retry")


@click.command("list_blocked_groups")
@broker_options
@output_options
@vhost_option
@click.option("--count", default=100, show_default=True, help="How many groups.")
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def list_blocked_groups(vhost: str, count: int, name: str) -> None:
    """List the groups of a queue that have blocked messages, the largest first."""
    show_rows(*ask_rows("list_blocked_groups", vhost=vhost, name=name, count=count))


@click.command("change_queue")
@broker_options
@output_options
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
@click.argument("arguments", callback=decoded_object)
def change_queue(vhost: str, name: str, arguments: dict[str, object]) -> None:
    """Change the arguments of a queue that is in use; ARGUMENTS are JSON: '{"x-max-length": 1000}'.

    null removes an argument. Applications may go on to declare the queue as before.
    """
    ask("change_queue", vhost=vhost, name=name, arguments=arguments)
    say("queue changed")


@click.command("pause_queue")
@broker_options
@output_options
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def pause_queue(vhost: str, name: str) -> None:
    """Let the consumers of a queue get nothing, until resume_queue. They stay connected, and
    publishes come in."""
    ask("pause_queue", vhost=vhost, name=name)
    say("queue paused")


@click.command("resume_queue")
@broker_options
@output_options
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def resume_queue(vhost: str, name: str) -> None:
    """End pause_queue."""
    ask("resume_queue", vhost=vhost, name=name)
    say("queue resumed")


@click.command("delete_queue")
@broker_options
@output_options
@vhost_option
@click.option("-e", "--if-empty", is_flag=True, help="Only if no message waits in it.")
@click.option("-u", "--if-unused", is_flag=True, help="Only if it has no consumer.")
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def delete_queue(vhost: str, if_empty: bool, if_unused: bool, name: str) -> None:
    """Delete a queue, with its messages and bindings."""
    answer = ask("delete_queue", vhost=vhost, name=name, if_empty=if_empty, if_unused=if_unused)
    say(f"queue deleted, with {_messages(answer.get('messages'))}")


def _messages(count: object) -> str:
    return shown_count(count if isinstance(count, int) else 0, "message")


@click.command("trace_on")
@broker_options
@output_options
@vhost_option
def trace_on(vhost: str) -> None:
    """Copy all messages of a virtual host to amq.rabbitmq.trace, until trace_off or a restart."""
    ask("trace_on", vhost=vhost)
    say(f"messages of virtual host '{vhost}' are copied to amq.rabbitmq.trace")


@click.command("trace_off")
@broker_options
@output_options
@vhost_option
def trace_off(vhost: str) -> None:
    """End trace_on."""
    ask("trace_off", vhost=vhost)
    say(f"messages of virtual host '{vhost}' are copied no more")


@click.command("close_connection")
@broker_options
@output_options
@click.argument("connection")
@click.argument("reason")
def close_connection(connection: str, reason: str) -> None:
    """Close a connection: CONNECTION is a pid or a name of list_connections. Its client is told
    the REASON."""
    ask("close_connection", connection=connection, reason=reason)
    say("connection closed")


@click.command("close_all_connections")
@broker_options
@output_options
@click.option(
    "-p", "--vhost", shell_complete=vhost_names, default="", help="Only those of this vhost."
)
@click.option("--user", default="", help="Only those of this user.")
@click.option("--global", "everywhere", is_flag=True, help="All, which is the default.")
@click.option("--limit", type=click.IntRange(min=0), default=0, help="At most so many; 0 is all.")
@click.argument("reason")
def close_all_connections(vhost: str, user: str, everywhere: bool, limit: int, reason: str) -> None:
    """Close all connections; their clients get the REASON."""
    if everywhere and (vhost or user):
        raise click.UsageError("--global does not go with --vhost or --user")
    _close_all(reason, vhost, user, limit)


@click.command("close_all_user_connections")
@broker_options
@output_options
@click.argument("user")
@click.argument("reason")
def close_all_user_connections(user: str, reason: str) -> None:
    """Close all connections of a user; their clients get the REASON."""
    _close_all(reason, "", user, 0)


def _close_all(reason: str, vhost: str, user: str, limit: int) -> None:
    answer = ask("close_all_connections", reason=reason, vhost=vhost, user=user, limit=limit)
    count = answer.get("connections")
    say(f"{shown_count(count if isinstance(count, int) else 0, 'connection')} closed")


# Messages.


def pairs_option(name: str, parameter: str, text: str) -> Callable[[Command], Command]:
    """An option of the form NAME=VALUE that may be given more than once."""
    return click.option(
        name, parameter, metavar="NAME=VALUE", multiple=True, callback=_split, help=text
    )


def _split(_context: click.Context, option: click.Parameter, given: tuple[str, ...]) -> list[str]:
    for pair in given:
        if "=" not in pair:
            raise click.BadParameter(f"{pair!r} is not NAME=VALUE")
    return list(given)


@click.command()
@broker_options
@output_options
@vhost_option
@click.option("--exchange", default="", help="The exchange; without it, the default exchange.")
@click.option(
    "--file", "file", metavar="FILE", help="Take the body from a file; - is standard input."
)
@pairs_option(
    "--property",
    "properties",
    "A property such as content_type=text/plain, priority=5; may be given more than once.",
)
@pairs_option(
    "--header",
    "headers",
    "A header with a text; NAME:=VALUE has JSON. May be given more than once.",
)
@click.option("--persistent", is_flag=True, help="The same as --property delivery_mode=2.")
@click.option("--confirm", is_flag=True, help="Wait until it would outlive a crash.")
@click.argument("routing_key")
@click.argument("body", required=False)
def publish(
    vhost: str,
    exchange: str,
    file: str | None,
    properties: list[str],
    headers: list[str],
    persistent: bool,
    confirm: bool,
    routing_key: str,
    body: str | None,
) -> None:
    """Publish a message. Without --exchange the ROUTING_KEY is the name of a queue.

    The body is an argument, a file, or what comes on standard input. If no queue gets the message
    the exit code is 69.
    """
    made = _properties(properties, headers)
    if persistent:
        made["delivery_mode"] = 2
    answer = ask(
        "publish",
        vhost=vhost,
        exchange=exchange,
        routing_key=routing_key,
        properties=made,
        body_base64=b64encode(_body(body, file)).decode(),
        confirm=confirm,
    )
    if not answer.get("routed"):
        fail(EXIT_UNAVAILABLE, "no queue is bound for this message: it was dropped")
    say("published and confirmed" if answer.get("confirmed") else "published")


def _properties(properties: list[str], headers: list[str]) -> dict[str, object]:
    made: dict[str, object] = {}
    for pair in properties:
        name, _, value = pair.partition("=")
        # The broker says what is right for a number that is too long for any.
        number = (
            name in NUMBERS
            and value.isascii()
            and value.isdigit()
            and len(value) <= NUMBER_DIGITS_MAX
        )
        made[name] = int(value) if number else value
    table = read_headers(headers)
    if table:
        made["headers"] = table
    return made


def read_headers(headers: list[str]) -> dict[str, object]:
    """The headers that were given as NAME=VALUE, or as NAME:=VALUE with JSON."""
    table: dict[str, object] = {}
    for pair in headers:
        name, _, value = pair.partition("=")
        if name.endswith(":"):
            try:
                table[name[:-1]] = json.loads(value)
            except (ValueError, RecursionError):
                raise click.BadParameter(f"{value!r} is no JSON: in {pair!r}") from None
        else:
            table[name] = value
    return table


def _body(body: str | None, file: str | None) -> bytes:
    if body is not None and file is not None:
        raise click.UsageError("either a body or --file is needed, not both")
    if body is not None:
        return body.encode("utf-8", "surrogateescape")
    if file is None or file == "-":
        return standard_input("give a body or --file").buffer.read()
    try:
        return Path(file).read_bytes()
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be read: {error.strerror}")


@click.command()
@broker_options
@output_options
@vhost_option
@click.option("--count", default=1, show_default=True, help="How many messages.")
@click.option("--ack/--requeue", default=False, help="Take them for good, or put them back.")
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def get(vhost: str, count: int, ack: bool, name: str) -> None:
    """Get messages of a queue.

    With --requeue, the default, they go back to their places and are redelivered to whoever gets
    them next. That counts as an attempt, for the delivery limit and for delayed retries. Use peek
    to look at messages without changing them.
    """
    show_rows(
        *ask_rows("get", vhost=vhost, name=name, count=count, ack=ack, body_bytes_max=_limit())
    )


@click.command()
@broker_options
@output_options
@vhost_option
@click.option("--count", default=10, show_default=True, help="How many messages.")
@click.option(
    "--state", type=click.Choice(STATES), help="Only this state; without it, ready and blocked."
)
@click.argument("name", metavar="QUEUE", shell_complete=queue_names)
def peek(vhost: str, count: int, state: str | None, name: str) -> None:
    """Show the first messages of a queue without changing them."""
    # An older broker refuses the argument even if it is empty.
    asked: dict[str, Any] = {"state": state} if state else {}
    show_rows(
        *ask_rows("peek", vhost=vhost, name=name, count=count, body_bytes_max=_limit(), **asked)
    )


def _limit() -> int:
    return JSON_BODY_BYTES if wants_json() else TABLE_BODY_BYTES


QUEUE_COMMANDS: Final = (
    purge_queue,
    retry_now,
    list_blocked_groups,
    change_queue,
    pause_queue,
    resume_queue,
    trace_on,
    trace_off,
    delete_queue,
    close_connection,
    close_all_connections,
    close_all_user_connections,
    publish,
    get,
    peek,
)
