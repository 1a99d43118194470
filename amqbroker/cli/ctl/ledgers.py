"""`ctl` commands that say where messages went."""

import json
from datetime import UTC, datetime
from typing import Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, vhost_option
from amqbroker.console.client import request, request_rows
from amqbroker.console.output import print_info, print_rows, wants_json, wants_table
from amqbroker.queues.statistics import reasons

MEANINGS: Final = {each.name: each.meaning for each in reasons.ALL}


@ctl_command()
@vhost_option
@click.argument("queue", required=False, default="", shell_complete=complete_queue)
def ledger(vhost: str, queue: str) -> None:
    """Show where a queue's messages went.

    The counts of a durable queue continue through restarts and changes of leader. Without
    QUEUE, shows what each node has removed or refused in all virtual hosts since it started,
    including deleted queues and excluding acknowledgements.
    """
    if not queue:
        columns, rows = request_rows("list_ledger_totals")
        print_rows([*columns, "meaning"], [[*row, MEANINGS.get(str(row[1]), "")] for row in rows])
        return
    counts: dict[str, Any] = request("queue_ledger", vhost=vhost, name=queue)
    if wants_json():
        click.echo(json.dumps(counts))
        return
    if wants_table():
        since = datetime.fromtimestamp(counts["since"] / 1000, UTC)
        print_info(f"Messages of queue '{queue}' since {since:%Y-%m-%d %H:%M:%S} UTC")
    entries: list[list[object]] = [
        ["in", "at_start", counts["at_start"], "in the queue when counting started"],
        ["in", "entered", counts["entered"], "accepted since then"],
        ["held", "held", counts["held"], "in the queue now, in any state"],
    ]
    for side, field in (("out", "removed"), ("not accepted", "refused")):
        entries += [[side, name, n, MEANINGS.get(name, "")] for name, n in counts[field].items()]
    print_rows(["side", "entry", "messages", "meaning"], entries)
    if counts.get("interruptions") and wants_table():
        print_info(
            f"Crashes and failovers: {counts['interruptions']}. Each may have lost a few seconds "
            f"of counts. Messages found afterwards and counted as entered: {counts['found']}"
        )


@ctl_command()
@vhost_option
def list_unroutable(vhost: str) -> None:
    """List the exchanges that have received unroutable messages.

    Each node counts the messages that it has dropped (unroutable) or returned to their publisher
    (returned) since it started.
    """
    print_rows(*request_rows("list_unroutable", vhost=vhost))
