"""`ctl export_messages` and `ctl import_messages` (see transfer/message_lines.py).

Both convert one batch while the broker works on another.
"""

import itertools
import os
import secrets
import signal
import stat
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NoReturn, final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, vhost_option
from amqbroker.cli.ctl.messages import Filter, combine_filters, filter_options
from amqbroker.console.client import (
    EXIT_DATA,
    EXIT_SOFTWARE,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    BrokerError,
    request,
    request_document,
    request_long_running,
)
from amqbroker.console.exits import EXIT_FAILED, fail, interrupted_by
from amqbroker.console.inputs import standard_input
from amqbroker.console.output import is_quiet, print_info, wants_json, wants_table
from amqbroker.console.progress import Progress, in_background
from amqbroker.text.decoding import text_lines
from amqbroker.text.formats import format_count, format_size

if TYPE_CHECKING:
    from amqbroker.transfer.message_lines import Batch

PARTIAL_SUFFIX: Final = ".partial"
# How long an export waits for a queue whose leader is changing.
RETRY_TIMEOUT_S: Final = 30.0
RETRY_INTERVAL_S: Final = 0.5
# The most that one request carries.
PART_BYTES: Final = 2 * 1024 * 1024
DUPLICATES_NAMED_MAX: Final = 10
# The errors with which the broker refuses a batch before it publishes any of it.
REFUSALS: Final = ("refused", "not-found", "bad-argument")


@ctl_command()
@vhost_option
@filter_options
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
@click.argument("file", metavar="[FILE]", default="-", type=click.Path(allow_dash=True))
def export_messages(vhost: str, where: Filter, headers: list[str], name: str, file: str) -> None:
    """Save a queue's messages as JSON Lines, and leave them in the queue.

    Writes to a new FILE, or to standard output. Messages in every state are included, but not those
    that arrive meanwhile. An incomplete export exits with an error, and is named FILE.partial.
    """
    if not (wants_table() or wants_json()):
        raise click.UsageError("an export is always JSON Lines")
    export = _Export(vhost, name, combine_filters(where, headers))
    is_file = file != "-" and _is_regular(file)
    written = _unused_partial_name(file) if is_file else file
    try:
        with interrupted_by(signal.SIGTERM, signal.SIGHUP), _output(written, is_file) as output:
            export.run(output)
        code, problems = EXIT_UNAVAILABLE, export.problems()
        if is_file and not problems and os.path.exists(file) and os.path.getsize(file):
            code, problems = EXIT_USAGE, [f"{file} was created during the export"]
        if is_file and not problems:
            _rename_durably(Path(written), Path(file))
    except BrokerError as error:
        code, problems = error.exit_code, [error.plain_explanation]
    except KeyboardInterrupt:
        code, problems = EXIT_FAILED, ["interrupted"]
    except BrokenPipeError:
        raise
    except OSError as error:
        code, problems = EXIT_SOFTWARE, [f"cannot write the messages: {error.strerror}"]
    done = f"{format_count(export.count, 'message')} exported"
    if problems:
        place = f" to {written}" if is_file else ""
        fail(code, *problems, f"the export is incomplete: {done}{place}. The queue is unchanged")
    if is_file:
        print_info(f"{done} to {file}")
    elif not is_quiet():
        click.echo(done, err=True)


def _is_regular(file: str) -> bool:
    """Return False for a device or a pipe. Exit if the file may be the only copy of messages."""
    try:
        found = os.lstat(file)
        if not stat.S_ISREG(os.stat(file).st_mode):
            return False
    except OSError:
        return True
    if os.stat(file).st_size > 0:
        fail(EXIT_USAGE, f"{file} already exists, and an export never overwrites")
    # A link such as /dev/stdout must be written through, not replaced.
    return stat.S_ISREG(found.st_mode)


def _unused_partial_name(file: str) -> str:
    """An earlier partial export may have the only copy of messages."""
    name, numbers = file + PARTIAL_SUFFIX, itertools.count(2)
    while os.path.lexists(name):
        name = f"{file}.{next(numbers)}{PARTIAL_SUFFIX}"
    return name


@contextmanager
def _output(file: str, is_regular: bool) -> Iterator[BinaryIO]:
    if file == "-":
        yield sys.stdout.buffer
        return
    try:
        descriptor = os.open(
            file, os.O_WRONLY | (os.O_CREAT | os.O_EXCL if is_regular else 0), 0o600
        )
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be written: {error.strerror}")
    with open(descriptor, "wb") as output:
        yield output
        if is_regular:
            os.fsync(descriptor)


def _rename_durably(source: Path, target: Path) -> None:
    source.rename(target)
    # Some file systems cannot sync a directory.
    with suppress(OSError):
        descriptor = os.open(target.parent, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


@final
class _Export:
    def __init__(self, vhost: str, name: str, where: Filter) -> None:
        self._arguments: dict[str, Any] = {"vhost": vhost, "name": name, "where": where}
        self._start: dict[str, Any] = request("export_messages", **self._arguments)
        self.count = 0
        self._problems: dict[str, None] = {}
        self._has_delivered = False

    def run(self, output: BinaryIO) -> None:
        pending: Future[Any] | None = in_background(partial(self._fetch, self._start["cursor"]))
        from amqbroker.transfer.message_lines import lines_of

        is_terminal = output.isatty()
        with Progress("Exporting", self._start["total"], hidden=is_terminal) as bar:
            while pending is not None:
                batch = pending.result()
                cursor = batch["cursor"]
                pending = in_background(partial(self._fetch, cursor)) if cursor else None
                lines = lines_of(b"".join(map(b64decode, batch.pop("messages"))))
                if is_terminal and output is sys.stdout.buffer:
                    click.echo(lines.decode(), nl=False)
                else:
                    output.write(lines)
                    output.flush()
                self.count += batch["count"]
                self._problems |= dict.fromkeys(batch["problems"])
                self._has_delivered |= batch["has_delivered"]
                step = batch["examined"] if self._arguments["where"] else batch["count"]
                remaining = bar.total - bar.done
                bar.advance(min(step, remaining) if cursor else remaining)

    def _fetch(self, cursor: str) -> dict[str, Any]:
        deadline = time.monotonic() + RETRY_TIMEOUT_S
        while True:
            try:
                return request_document("export_batch", cursor=cursor, **self._arguments)
            except BrokerError as error:
                if error.code not in ("refused", "failed") or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_INTERVAL_S)

    def problems(self) -> list[str]:
        """Describe the messages that may be missing from a finished export."""
        problems, advice = list(self._problems), "pause_queue stops deliveries meanwhile"
        missing = self._start["total"] - self.count
        if self._arguments["where"]:
            # The search misses a message that is both delivered and requeued while it runs.
            if self._has_delivered:
                problems.append(f"consumers took messages during the export: {advice}")
        elif missing > 0 and not problems:
            count = format_count(missing, "message")
            problems.append(f"{count} got consumed, expired or dropped during the export: {advice}")
        return problems


@ctl_command()
@vhost_option
@click.option(
    "--from-line",
    default=1,
    type=click.IntRange(min=1),
    help="Skip the earlier lines, to continue an import.",
)
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
@click.argument("file", metavar="[FILE]", default="-", type=click.Path(allow_dash=True))
def import_messages(vhost: str, from_line: int, name: str, file: str) -> None:
    """Publish the messages that export_messages has saved.

    Reads FILE or standard input, and publishes to QUEUE only, with confirms. It also reads the JSON
    of get, peek and tail. It stops at an invalid line (exit code 65) or a full queue (69), and says
    how to continue. It also exits with 69 if it has skipped a duplicate.
    """
    if file == "-" and standard_input("give a FILE").isatty():
        raise click.UsageError("give a FILE, or pipe the messages in")
    try:
        source = click.open_file(file, "rb")
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be read: {error.strerror}")
    with source as stream:
        limits: dict[str, Any] = request("import_messages", vhost=vhost, name=name)
        _Import(vhost, name, from_line, limits.get("body_bytes_max", 0)).run(stream)


@final
class _Import:
    def __init__(self, vhost: str, name: str, first_line: int, body_bytes_max: int) -> None:
        self._body_bytes_max = body_bytes_max
        # "line", or "message" in an array.
        self._unit = "line"
        self._vhost = vhost
        self._name = name
        self._first_line = first_line
        # All messages before this line are confirmed.
        self._next_line = first_line
        # The last line that has been sent. Any message up to it may be in the queue.
        self._sent_line = 0
        self._count = 0
        self._duplicate_count = 0
        self._duplicate_lines: list[int] = []
        # The exit code and the reason, once the import cannot continue.
        self._failure: tuple[int, str] | None = None
        self._pending: Future[None] | None = None

    def run(self, stream: Any) -> None:
        with interrupted_by(signal.SIGTERM, signal.SIGHUP):
            try:
                self._send_all(stream)
            except KeyboardInterrupt:
                # The confirms show exactly where to continue. A second Ctrl-C does without them.
                with suppress(KeyboardInterrupt):
                    self._wait()
                self._failure = self._failure or (EXIT_FAILED, "interrupted")
            except (OSError, UnicodeError) as error:
                self._wait()
                self._failure = self._failure or (EXIT_DATA, f"the input cannot be read: {error}")
        print_info(f"{format_count(self._count, 'message')} imported")
        skipped = []
        if self._duplicate_count:
            lines = ", ".join(map(str, self._duplicate_lines))
            more = ", ..." if self._duplicate_count > DUPLICATES_NAMED_MAX else ""
            skipped.append(
                f"skipped {format_count(self._duplicate_count, 'duplicate')}, at {self._unit} "
                f"{lines}{more}: the queue has or remembers the same id. Keep the file"
            )
        if self._failure is not None:
            self._fail(self._failure[0], *skipped, self._failure[1])
        if skipped:
            fail(EXIT_UNAVAILABLE, *skipped)

    def _send_all(self, stream: Any) -> None:
        from amqbroker.transfer.message_lines import LineReader

        size = 0
        with suppress(OSError):
            size = os.fstat(stream.fileno()).st_size if stream.seekable() else 0
        bar = Progress("Importing", size, unit=format_size) if size else Progress("Importing")
        with text_lines(stream) as lines, bar:
            reader = LineReader(lines, self._name, self._first_line, self._body_bytes_max)
            while not reader.is_done:
                batch = reader.next_batch()
                self._wait()
                if self._failure is not None:
                    return
                self._unit = reader.unit()
                self._pending = in_background(partial(self._send, batch, reader.number))
                bar.advance(stream.tell() - bar.done if size else len(batch.line_numbers))
            self._wait()
        if reader.number + 1 < self._first_line:
            raise click.UsageError(f"the input has only {format_count(reader.number, self._unit)}")

    def _wait(self) -> None:
        if self._pending is not None:
            self._pending.result()

    def _send(self, batch: Batch, last_line: int) -> None:
        numbers = batch.line_numbers
        if numbers:
            self._next_line, self._sent_line = numbers[0], numbers[-1]
            try:
                result = self._upload(batch.packed)
            except BrokerError as error:
                self._sent_line = 0 if error.code in REFUSALS else self._sent_line
                self._failure = error.exit_code, error.plain_explanation
                return
            confirmed, duplicates = result["confirmed"], result["duplicates"]
            self._count += confirmed - len(duplicates)
            self._duplicate_count += len(duplicates)
            self._duplicate_lines += [numbers[each] for each in duplicates]
            del self._duplicate_lines[DUPLICATES_NAMED_MAX:]
            if result["error"]:
                self._next_line = numbers[confirmed]
                doubtful = numbers[confirmed : confirmed + result["unconfirmed"]]
                self._sent_line = max(doubtful, default=0)
                code = EXIT_DATA if result["is_invalid"] else EXIT_UNAVAILABLE
                self._failure = code, f"{self._unit} {self._next_line}: {result['error']}"
                return
        self._next_line = max(self._next_line, last_line if batch.error else last_line + 1)
        self._sent_line = 0
        if batch.error:
            self._failure = EXIT_DATA, f"{self._unit} {last_line}: {batch.error}"

    def _upload(self, packed: bytes) -> dict[str, Any]:
        upload, result = secrets.token_hex(8), {}
        for part, start in enumerate(range(0, len(packed), PART_BYTES)):
            result = request_long_running(
                "import_batch",
                vhost=self._vhost,
                name=self._name,
                packed=b64encode(packed[start : start + PART_BYTES]).decode(),
                upload=upload,
                part=part,
                more=start + PART_BYTES < len(packed),
            )
        return result

    def _fail(self, code: int, *reasons: str) -> NoReturn:
        lines = list(reasons)
        if self._sent_line:
            lines.append(
                f"{self._unit}s {self._next_line} to {self._sent_line} were sent but not "
                "confirmed, so continuing may duplicate them"
            )
        fail(code, *lines, f"to continue, repeat the command with --from-line {self._next_line}")
