"""The `ctl` command that lists the problems which the web UI shows under "Needs attention"."""

from collections import Counter
from textwrap import shorten
from typing import Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.console.client import EXIT_UNAVAILABLE, missing_nodes, request_rows
from amqbroker.console.output import (
    escape_controls,
    is_quiet,
    print_info,
    print_rows,
    printable,
    wants_headers,
    wants_table,
)
from amqbroker.management.findings.summary import (
    Finding,
    counted_as,
    describe,
    link_findings,
    summarize,
)

COLUMNS: Final = ("severity", "kind", "vhost", "name", "count", "age_s", "reason", "client")
# A table has no room for these, nor for a long error. They follow it instead.
MORE_COLUMNS: Final = ("user", "connection", "advice", "summary", "detail", "loss")


@ctl_command()
@click.option("-p", "--vhost", default="", help="Check only this virtual host, and the nodes.")
@click.option("--notes", is_flag=True, help="Also list what seems routine, such as late replies.")
def list_findings(vhost: str, notes: bool) -> None:
    """List the problems that need attention, most severe first.

    This covers all nodes and virtual hosts, with up to ten queues of each kind. The runbook
    explains the kinds. For `poison` and `unacknowledged`, `reason` is a filter for
    search_messages. Exits with 69 if a node could not be checked.
    """
    rows = _fetch("list_findings", vhost=vhost, disk=True, extended=True)
    rows += link_findings(_fetch("list_links", vhost=vhost))
    client_rows = _fetch("list_client_problems", vhost=vhost, extended=True)
    findings, counts = summarize(rows, client_rows, notes=notes)
    for each in findings:
        each.update(
            age_s=round(each["oldest_message_s"]), client=each["client"] or each["connection"]
        )
    if not wants_table():
        columns = [*COLUMNS, *MORE_COLUMNS]
        print_rows(columns, [[each[name] for name in columns] for each in findings])
    elif findings:
        print_rows(list(COLUMNS), [_table_row(each) for each in findings])
        for lines in map(describe, findings if wants_headers() else []):
            print_info("\n".join(escape_controls(printable(line)) for line in ["", *lines]))
    elif not missing_nodes():
        print_info("no problems found")
    if wants_table() and not (notes or is_quiet()) and any(row.get("is_note") for row in rows):
        click.echo("add --notes to see the drops and errors that seem routine", err=True)
    for kind, count in (Counter(counts) - Counter(map(counted_as, findings))).items():
        click.echo(f"not listed: {count} more of the kind {kind}", err=True)
    if missing_nodes():
        raise SystemExit(EXIT_UNAVAILABLE)


def _table_row(finding: Finding) -> list[object]:
    # The text below the table has the whole reason. A filter has no spaces, and must stay usable.
    if len(finding["reason"]) > 60 and " " in finding["reason"]:
        finding = {**finding, "reason": shorten(finding["reason"], 60, placeholder=" ...")}
    return [finding[name] for name in COLUMNS]


def _fetch(command: str, **arguments: Any) -> list[Finding]:
    columns, rows = request_rows(command, **arguments)
    return [dict(zip(columns, row, strict=True)) for row in rows]
