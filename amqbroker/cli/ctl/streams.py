"""`ctl` commands for the offsets that streams store for consumer names."""

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, vhost_option
from amqbroker.console.client import request, request_rows
from amqbroker.console.output import print_info, print_rows


@ctl_command()
@vhost_option
@click.argument("stream", required=False, default="", shell_complete=complete_queue)
def list_stream_offsets(vhost: str, stream: str) -> None:
    """List the consumer names of streams, with their offsets and lag.

    The offset is the name's first unacknowledged offset, and the lag is the number of messages from
    there to the end of the stream. Without STREAM, lists all streams of the virtual host.
    """
    print_rows(*request_rows("list_stream_offsets", vhost=vhost, name=stream))


def _parse_offset(_context: click.Context, _parameter: click.Parameter, text: str) -> int | str:
    """Convert a number. The broker validates any other value."""
    try:
        return int(text)
    except ValueError:
        return text


@ctl_command()
@vhost_option
@click.argument("stream", shell_complete=complete_queue)
@click.argument("name")
@click.argument("offset", callback=_parse_offset)
def set_stream_offset(vhost: str, stream: str, name: str, offset: int | str) -> None:
    """Set the offset at which a named consumer resumes.

    OFFSET is a number, first (the oldest message) or next (skip all stored messages). Stop the
    consumers that use the name before you run this command.
    """
    result = request(
        "set_stream_offset", vhost=vhost, name=stream, consumer_name=name, offset=offset
    )
    print_info(f"consumer '{name}' will resume at offset {result['offset']}")


@ctl_command()
@vhost_option
@click.argument("stream", shell_complete=complete_queue)
@click.argument("name")
def delete_stream_offset(vhost: str, stream: str, name: str) -> None:
    """Delete the stored offset of a consumer name.

    The next consumer with this name starts at its x-stream-offset argument. Stop the consumers that
    use the name before you run this command.
    """
    request("delete_stream_offset", vhost=vhost, name=stream, consumer_name=name)
    print_info("offset deleted")
