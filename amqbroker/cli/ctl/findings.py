"""The `ctl` command that lists the problems which the web UI shows under "Needs attention"."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import click

from amqbroker.cli.client import EXIT_UNAVAILABLE, missing_nodes, request_rows
from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.output import print_info, print_rows, wants_table
from amqbroker.management.findings.summary import Finding, link_findings, summarize

COLUMNS: Final = ("severity", "kind", "vhost", "name", "count", "age_s", "reason", "client")


@ctl_command()
@click.option("-p", "--vhost", default="", help="Check only this virtual host, and the nodes.")
def list_findings(vhost: str) -> None:
    """List the problems that need attention, most severe first.

    This covers all nodes and virtual hosts, with up to ten queues of each kind. The runbook
    explains the kinds. For `poison` and `unacknowledged`, `reason` is a filter for
    search_messages. Exits with 69 if a node could not be checked.
    """
    rows = _fetch("list_findings", vhost=vhost, disk=True)
    findings, counts = summarize(rows + link_findings(_fetch("list_links", vhost=vhost)))
    for each in findings:
        each.update(
            age_s=round(each["oldest_message_s"]), client=each["client"] or each["connection"]
        )
    if findings or not wants_table():
        print_rows(list(COLUMNS), [[each[name] for name in COLUMNS] for each in findings])
    elif not missing_nodes():
        print_info("no problems found")
    for kind, count in (Counter(counts) - Counter(each["kind"] for each in findings)).items():
        click.echo(f"not listed: {count} more of the kind {kind}", err=True)
    if missing_nodes():
        raise SystemExit(EXIT_UNAVAILABLE)


def _fetch(command: str, **arguments: Any) -> list[Finding]:
    columns, rows = request_rows(command, **arguments)
    return [dict(zip(columns, row, strict=True)) for row in rows]
