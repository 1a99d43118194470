"""`ctl tail`, which prints messages as they enter a queue or pass an exchange."""

import secrets
import signal
import sys
import time
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final, final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, vhost_option
from amqbroker.cli.ctl.message_view import print_next_messages
from amqbroker.cli.ctl.messages import Filter, combine_filters, filter_options, preview_limit
from amqbroker.console.client import (
    EXIT_UNAVAILABLE,
    BrokerError,
    remote,
    request,
    request_rows,
    take_missing_nodes,
)
from amqbroker.console.exits import fail, interrupted_by
from amqbroker.console.output import is_quiet, printable, wants_table
from amqbroker.console.progress import polling
from amqbroker.text.formats import format_count

POLL_INTERVAL_S: Final = 0.1
# Each request to a remote node needs a TLS handshake.
REMOTE_POLL_INTERVAL_S: Final = 0.25
# These requests keep the tail open, and counting, while the output is blocked.
RENEWAL_INTERVAL_S: Final = 3.0

type NodeRow = dict[str, Any]


@ctl_command()
@vhost_option
@click.option("--exchange", help="Watch this exchange; amq.default is the default exchange.")
@click.option(
    "--count", default=0, type=click.IntRange(min=0), help="Stop after this many messages."
)
@filter_options
@click.argument("name", metavar="[QUEUE]", default="", shell_complete=complete_queue)
def tail(
    vhost: str, exchange: str | None, count: int, where: Filter, headers: list[str], name: str
) -> None:
    """Print messages as they enter a queue or pass an exchange.

    Runs until Ctrl-C, and changes nothing for any client. Messages that arrive faster than they can
    be printed are skipped and counted, and the exit code is then 69, as after a gap. --json prints
    one object per line.
    """
    if bool(name) == (exchange is not None):
        raise click.UsageError("give either a QUEUE or --exchange")
    target = {"name": name} if name else {"exchange": exchange or "amq.default"}
    arguments = {"where": combine_filters(where, headers), **target, **preview_limit()}
    watch, shown = _Watch(vhost, arguments), 0
    with interrupted_by(signal.SIGTERM, signal.SIGHUP), suppress(KeyboardInterrupt):
        watch.open()
        try:
            if not is_quiet():
                _note(f"watching {watch.subject}; Ctrl-C ends")
            with polling(watch.renew, RENEWAL_INTERVAL_S):
                for messages in watch.batches():
                    messages = messages[: (count or sys.maxsize) - shown]
                    first, shown = shown + 1, shown + len(messages)
                    print_next_messages(messages, first)
                    if count and shown == count:
                        break
        finally:
            watch.close()
    if not is_quiet():
        _note(f"{format_count(shown, 'message')} shown, {watch.skipped_count:,} skipped")
    if watch.skipped_count or watch.has_had_gap:
        fail(EXIT_UNAVAILABLE)


def _note(text: str) -> None:
    click.echo(printable(text), err=True)


@final
class _Watch:
    """A tail on all nodes. It reports every reason for which messages may be missing."""

    def __init__(self, vhost: str, arguments: dict[str, Any]) -> None:
        self._key: dict[str, Any] = {"vhost": vhost, "tail_id": secrets.token_hex(8)}
        self._arguments = arguments
        self._queue = arguments.get("name", "")
        self.subject = (
            f"queue '{self._queue}'" if self._queue else f"exchange '{arguments['exchange']}'"
        )
        self.skipped_count = 0
        self.has_had_gap = False
        # The queue's leader according to each node, at the last response.
        self._leaders: set[str] = set()
        self._gaps: list[str] = []
        self._warnings: set[str] = set()

    def open(self) -> None:
        request("tail", **self._key, **self._arguments)

    def renew(self) -> None:
        request_rows("read_tail", **self._key, take=False)

    def close(self) -> None:
        with suppress(BrokerError):
            request("close_tail", **self._key)
        take_missing_nodes()

    def batches(self) -> Iterator[list[dict[str, Any]]]:
        """Yield the new messages of all nodes, until the queue or exchange is deleted."""
        while True:
            rows = self._read()
            found = [message for row in rows for message in self._messages(row)]
            if found:
                yield sorted(found, key=lambda each: each["time"]) if rows[1:] else found
            if skipped := sum(row["skipped"] for row in rows):
                self.skipped_count += skipped
                _note(f"skipped {format_count(skipped, 'message')}: a filter would select fewer")
            if any(row["has_more"] for row in rows):
                continue
            if rows and not any(row["exists"] for row in rows):
                fail(EXIT_UNAVAILABLE, f"{self.subject} was deleted")
            time.sleep(REMOTE_POLL_INTERVAL_S if remote() else POLL_INTERVAL_S)

    def _read(self) -> list[NodeRow]:
        """Return the responses of the nodes that have the tail, and open it on the others."""
        take_missing_nodes()
        rows: list[NodeRow] = []
        try:
            columns, values = request_rows("read_tail", **self._key)
            rows = [dict(zip(columns, each, strict=True)) for each in values]
            gaps = self._find_gaps(rows, take_missing_nodes())
            if not all(row["is_open"] for row in rows):
                self.open()
        except BrokerError as error:
            if error.code == "not-found":
                raise
            gaps = [error.plain_explanation]
        for gap in gaps:
            if gap not in self._gaps:
                _note(f"gap: {gap}")
        if self._gaps and not gaps:
            _note(f"the gap has ended: watching {self.subject}")
        self._gaps = gaps
        self.has_had_gap |= bool(gaps)
        return [row for row in rows if row["is_open"]]

    def _find_gaps(self, rows: list[NodeRow], missing: set[str]) -> list[str]:
        causes = dict.fromkeys(missing, "does not answer")
        for row in rows:
            if not row["is_open"]:
                causes[row["node"]] = "has restarted, or has not heard from this command"
        # The last messages of a failed leader are lost with it, however quickly it is replaced.
        earlier, self._leaders = self._leaders, {row["leader"] for row in rows if row["is_open"]}
        unseen = "entered the queue there" if self._queue else "were routed there"
        return [
            f"{f'node {node!r}' if node else 'the broker'} {cause}, so messages that {unseen} "
            "are not shown"
            for node, cause in sorted(causes.items())
            if not (self._queue and self._leaders) or node in earlier | self._leaders
        ]

    def _messages(self, row: NodeRow) -> Iterator[dict[str, Any]]:
        # Imported late, because they load much of the broker.
        from amqbroker.management.actions import MESSAGE_COLUMNS, message_row
        from amqbroker.transfer.packed_messages import unpack
        from amqbroker.wire.properties import body_size_of

        for doubt in row["doubts"]:
            self._warn_once(doubt)
        messages = unpack(b64decode(row["messages"]))
        for message, time_ms in zip(messages, row["times_ms"], strict=True):
            size, kept = body_size_of(message.header), len(message.body)
            if kept < size and not wants_table():
                self._warn_once(f"bodies are cut at {kept:,} bytes; payload_bytes has their size")
            moment = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
            fields = dict(
                zip(MESSAGE_COLUMNS, message_row(message, False, 0, kept, size), strict=True)
            )
            del fields["redelivered"], fields["delivery_count"]
            yield {"time": moment, **fields}

    def _warn_once(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            _note(f"warning: {text}")
