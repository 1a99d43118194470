"""`ctl` commands for queues, tracing and connections."""

import click

from amqbroker.cli.ctl.access import parse_json_object
from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, optional_vhost, vhost_option
from amqbroker.console.client import (
    request,
    request_rows,
)
from amqbroker.console.output import print_info, print_rows
from amqbroker.text.formats import format_count


@ctl_command()
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def purge_queue(vhost: str, name: str) -> None:
    """Delete a queue's waiting messages.

    Deletes ready, blocked and delayed messages, and dead letters that wait for their target.
    Unacknowledged messages and at-least-once dead letters are kept.
    """
    result = request("purge_queue", vhost=vhost, name=name)
    print_info(f"{_format_message_count(result.get('messages'))} dropped")


@ctl_command()
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def retry_now(vhost: str, name: str) -> None:
    """Retry a queue's delayed messages immediately."""
    count = request("retry_now", vhost=vhost, name=name).get("messages")
    if count == 0:
        print_info("no messages are waiting for a retry")
    else:
        print_info(f"{_format_message_count(count)} released for a retry")


@ctl_command()
@vhost_option
@click.option("--count", default=100, show_default=True, help="Maximum number of groups.")
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def list_blocked_groups(vhost: str, count: int, name: str) -> None:
    """List message groups with blocked messages.

    The groups with the most blocked messages come first.
    """
    print_rows(*request_rows("list_blocked_groups", vhost=vhost, name=name, count=count))


@ctl_command()
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
@click.argument("arguments", callback=parse_json_object)
def change_queue(vhost: str, name: str, arguments: dict[str, object]) -> None:
    """Change the arguments of an existing queue.

    ARGUMENTS is a JSON object, such as '{"x-max-length": 1000}'. A null value removes an argument.
    Applications can keep declaring the queue with its old arguments.
    """
    request("change_queue", vhost=vhost, name=name, arguments=arguments)
    print_info("queue changed")


@ctl_command()
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def pause_queue(vhost: str, name: str) -> None:
    """Pause deliveries from a queue.

    Consumers stay connected, and the queue still accepts messages. Use resume_queue to resume.
    """
    request("pause_queue", vhost=vhost, name=name)
    print_info("queue paused")


@ctl_command()
@vhost_option
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def resume_queue(vhost: str, name: str) -> None:
    """Resume deliveries from a paused queue."""
    request("resume_queue", vhost=vhost, name=name)
    print_info("queue resumed")


@ctl_command()
@vhost_option
@click.option("-e", "--if-empty", is_flag=True, help="Fail if the queue has any messages.")
@click.option("-u", "--if-unused", is_flag=True, help="Fail if the queue has consumers.")
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def delete_queue(vhost: str, if_empty: bool, if_unused: bool, name: str) -> None:
    """Delete a queue with its messages and bindings."""
    result = request("delete_queue", vhost=vhost, name=name, if_empty=if_empty, if_unused=if_unused)
    print_info(f"queue '{name}' deleted; it held {_format_message_count(result.get('messages'))}")


def _format_message_count(count: object) -> str:
    return format_count(count if isinstance(count, int) else 0, "message")


@ctl_command()
@vhost_option
def trace_on(vhost: str) -> None:
    """Start tracing a virtual host's messages.

    Copies every message to the exchange amq.rabbitmq.trace, until trace_off or a restart.
    """
    request("trace_on", vhost=vhost)
    print_info(f"tracing virtual host '{vhost}' to amq.rabbitmq.trace")


@ctl_command()
@vhost_option
def trace_off(vhost: str) -> None:
    """Stop tracing a virtual host's messages."""
    request("trace_off", vhost=vhost)
    print_info(f"stopped tracing virtual host '{vhost}'")


@ctl_command()
@click.argument("connection")
@click.argument("reason")
def close_connection(connection: str, reason: str) -> None:
    """Close a connection.

    CONNECTION is a pid or name from list_connections. REASON is sent to the client.
    """
    request("close_connection", connection=connection, reason=reason)
    print_info("connection closed")


@ctl_command()
@optional_vhost("Close only this virtual host's connections.")
@click.option("--user", default="", help="Close only this user's connections.")
@click.option("--global", "everywhere", is_flag=True, help="Close all (the default).")
@click.option(
    "--limit", type=click.IntRange(min=0), default=0, help="Maximum number to close (0: all)."
)
@click.argument("reason")
def close_all_connections(vhost: str, user: str, everywhere: bool, limit: int, reason: str) -> None:
    """Close all connections.

    REASON is sent to the clients.
    """
    if everywhere and (vhost or user):
        raise click.UsageError("--global cannot be combined with --vhost or --user")
    _close_all(reason, vhost, user, limit)


@ctl_command()
@optional_vhost("Close only the connections to this virtual host.")
@click.argument("user")
@click.argument("reason")
def close_all_user_connections(vhost: str, user: str, reason: str) -> None:
    """Close all of a user's connections.

    REASON is sent to the clients.
    """
    if not user:
        raise click.UsageError("USER is empty")
    _close_all(reason, vhost, user, 0)


def _close_all(reason: str, vhost: str, user: str, limit: int) -> None:
    result = request("close_all_connections", reason=reason, vhost=vhost, user=user, limit=limit)
    count = result.get("connections")
    print_info(f"{format_count(count if isinstance(count, int) else 0, 'connection')} closed")
