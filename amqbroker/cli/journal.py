"""The `journal` command group. `verify` and `dump` inspect a data directory without changing it.

Both refuse a directory that is in use, because its files would change while they are read. --force
overrides this, and may report damage that does not exist.
"""

import base64
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from amqbroker import presence
from amqbroker.cli.convert import convert
from amqbroker.console.configuration import load_config, load_keyring_or_exit
from amqbroker.console.conversion import refuse_half_converted
from amqbroker.console.data_dir import data_dir_options, find_data_dir
from amqbroker.console.exits import EXIT_FAILED, EXIT_USAGE, fail
from amqbroker.console.output import json_option, print_json, printable
from amqbroker.text.formats import format_count, format_size

if TYPE_CHECKING:
    from amqbroker.store.encryption.keyring import Keyring
    from amqbroker.store.recovery.inspect import DirectoryReport, QueueReport, StoredMessage
    from amqbroker.store.recovery.replay import Recovered

FORCE_HELP = "Read the directory even if it is in use. Writes in progress may look like damage."


@click.group("journal")
def journal_commands() -> None:
    """Inspect or convert the data directory of a stopped node."""


journal_commands.add_command(convert)


@journal_commands.command()
@data_dir_options
@json_option
@click.option("--force", is_flag=True, help=FORCE_HELP)
def verify(config_file: str | None, data_dir: str | None, as_json: bool, force: bool) -> None:
    """Check a data directory for damage.

    Reads every byte and changes nothing. Exits with 0 if the directory is intact, and 1 if it is
    damaged. Crash leftovers that the next start cleans up are reported, but do not count as damage.
    Without the keys of an encrypted directory, only its checksums are verified.
    """
    from amqbroker.console.inspection import inspect_with_progress

    path = find_data_dir(config_file, data_dir)
    with _require_stopped(path, force):
        keyring = _keyring_for(path, config_file)
        report = inspect_with_progress(path, keyring)
        if as_json:
            _print_report_as_json(path, report, keyring)
        elif report.refusal and _lacks_key(path, keyring):
            # The rest of the report would describe the unreadable files as empty.
            _echo(f"The node would refuse to start: {report.refusal}")
            _echo("If that key was retired, it is in the .retired file beside the key file.")
        else:
            _print_report_as_text(path, report, keyring)
    if report.problems or report.refusal:
        raise SystemExit(EXIT_FAILED)


@journal_commands.command()
@data_dir_options
@json_option
@click.option("--queue", metavar="NAME", help="Print only the messages in this queue.")
@click.option("--vhost", metavar="NAME", help="Print only this virtual host.")
@click.option("--bodies", is_flag=True, help="Include message bodies.")
@click.option("--force", is_flag=True, help=FORCE_HELP)
def dump(
    config_file: str | None,
    data_dir: str | None,
    as_json: bool,
    queue: str | None,
    vhost: str | None,
    bodies: bool,
    force: bool,
) -> None:
    """Print the stored definitions and messages.

    Shows the state that the next start would recover, so settled messages are omitted. Use `journal
    verify` to check for damage.
    """
    from amqbroker.store.directory import read_directory
    from amqbroker.store.io.files import RealDisk
    from amqbroker.store.recovery.inspect import stored_messages

    path = find_data_dir(config_file, data_dir)
    printer = _Printer(as_json, bodies)
    with _require_stopped(path, force):
        disk = RealDisk(path)
        recovered = read_directory(disk, _keyring_for(path, config_file))
        names = queue_names(recovered)
        queue_lines = line_ids(recovered)
        wanted = [
            queue_id
            for queue_id, (queue_vhost, name) in sorted(names.items())
            if queue in (None, name) and vhost in (None, queue_vhost)
        ]
        found = decode_definitions(recovered)
        if vhost is not None and not _has_vhost(found, vhost):
            fail(EXIT_USAGE, f"{path} has no virtual host '{vhost}'")
        if queue is not None and not wanted:
            fail(EXIT_USAGE, f"{path} has no durable queue '{queue}'")
        if queue is None:
            for definition in found:
                if vhost is None or definition.get("vhost") == vhost:
                    printer.definition(definition)
        for queue_id in wanted:
            printer.begin_queue(*names[queue_id])
            for line_id in queue_lines[queue_id]:
                for message in stored_messages(disk, recovered, line_id):
                    printer.message(message)
    if recovered.problems:
        lines = [*map(str, recovered.problems), "damaged data was skipped: run `journal verify`"]
        fail(EXIT_FAILED, *lines)


def _keyring_for(path: Path, config_file: str | None) -> Keyring | None:
    """Return the configured keys if the data directory is encrypted."""
    from amqbroker.store.encryption.key_usage import stored_features
    from amqbroker.store.format.features import ENCRYPTION
    from amqbroker.store.io.files import RealDisk

    is_encrypted = stored_features(RealDisk(path)) & ENCRYPTION
    return load_keyring_or_exit(load_config(config_file, {}), path) if is_encrypted else None


def _lacks_key(path: Path, keyring: Keyring | None) -> bool:
    """Return whether keys are configured, but not all that the data directory needs."""
    from amqbroker.errors import DiskError
    from amqbroker.store.encryption.key_usage import bytes_by_key
    from amqbroker.store.io.files import RealDisk

    try:
        return keyring is not None and not set(bytes_by_key(RealDisk(path))) <= set(keyring.key_ids)
    except DiskError:
        return False  # the report explains why a file cannot be read


def _has_vhost(found: list[dict[str, object]], vhost: str) -> bool:
    """Return whether `found` defines the virtual host or any object in it."""
    return any(
        vhost == definition["name" if definition["what"] == "vhost" else "vhost"]
        for definition in found
        if definition["what"] != "user"
    )


def _echo(text: str) -> None:
    """Print a line, replacing the invalid UTF-8 that file and queue names can contain."""
    click.echo(printable(text))


@contextmanager
def _require_stopped(path: Path, force: bool) -> Iterator[None]:
    """Guard a `with` block that reads the data directory.

    Exit with an error if the block raises DiskError or, unless `force` is set, if a broker is using
    the directory before or after the block.
    """
    from amqbroker.errors import DiskError
    from amqbroker.store.io.files import lock_holder

    try:
        is_directory = presence.is_dir(path)
    except OSError as error:
        fail(EXIT_FAILED, f"cannot access {path}: {error.strerror}")
    if not is_directory:
        fail(EXIT_USAGE, f"no such directory: {path}")
    try:
        pid = "" if force else lock_holder(path)
        if pid:
            hint = "stop it first, or use --force"
            fail(EXIT_USAGE, f"the data directory {path} is in use by process {pid}: {hint}")
        refuse_half_converted(path)
        yield
        pid = "" if force else lock_holder(path)
        if pid:
            fail(
                EXIT_USAGE,
                f"process {pid} opened {path} while it was being read: the result is unreliable",
            )
    except DiskError as error:
        fail(EXIT_FAILED, str(error))


# Decoding definitions.


def queue_names(recovered: Recovered) -> dict[int, tuple[str, str]]:
    """Map each durable queue's id to its virtual host and name."""
    return {
        int(str(definition["id"])): (str(definition["vhost"]), str(definition["name"]))
        for definition in decode_definitions(recovered)
        if definition["what"] == "queue"
    }


def line_ids(recovered: Recovered) -> dict[int, list[int]]:
    """Map each durable queue's id to the ids of its lines, highest priority first.

    A line is the subqueue that holds a queue's messages of one priority.
    """
    from amqbroker.queues.rules.effective import Rules
    from amqbroker.store.line_ids import base_id, rank_of

    found: dict[int, list[int]] = {}
    for definition in decode_definitions(recovered):
        if definition["what"] == "queue":
            queue_id, arguments = int(str(definition["id"])), definition.get("arguments")
            highest = int(Rules(arguments).max_priority) if isinstance(arguments, dict) else 0
            found[queue_id] = list(range(queue_id + max(highest, 0), queue_id - 1, -1))
    for line_id in recovered.next_index:
        if base_id(line_id) != line_id and base_id(line_id) in found:
            found[base_id(line_id)].append(line_id)
    return {key: sorted(ids, key=rank_of, reverse=True) for key, ids in found.items()}


def decode_definitions(recovered: Recovered) -> list[dict[str, object]]:
    """Decode the virtual hosts, users, exchanges, queues and bindings, in that order.

    Password hashes are replaced by the name of their algorithm. Raises DiskError for a malformed
    definition.
    """
    from amqbroker.core.definitions import encoding as core
    from amqbroker.errors import DiskError

    order = {
        core.VHOST_KIND: "vhost",
        core.USER_KIND: "user",
        core.EXCHANGE_KIND: "exchange",
        core.QUEUE_KIND: "queue",
        core.BINDING_KIND: "binding",
    }
    found: list[dict[str, object]] = []
    for key, value in recovered.definitions.items():
        kind = order.get(key[:1], "")
        if kind:
            try:
                found.append({"what": kind, **_decode_definition(kind, key, value)})
            except Exception as error:
                # A valid CRC does not guarantee valid content, and the decoders raise many
                # exception types.
                raise DiskError(f"the definition {key!r} is malformed: {error!r}") from error
    kinds = list(order.values())
    found.sort(key=lambda definition: kinds.index(str(definition["what"])))
    return found


def _decode_definition(kind: str, key: bytes, value: bytes) -> dict[str, object]:
    from amqbroker.auth.passwords import hashing_algorithm
    from amqbroker.core.definitions import encoding as core
    from amqbroker.wire.tables import decode_table

    reader = core.KeyReader(key)
    if kind == "binding":
        vhost = reader.name()
        source, binding = core.read_binding(reader)
        destination = binding.destination
        return {
            "vhost": vhost,
            "source": source,
            "destination_type": "queue" if destination.kind == 0 else "exchange",
            "destination": destination.name,
            "binding_key": binding.key,
            "arguments": binding.arguments,
        }
    fields: dict[str, object] = dict(decode_table(value, 0))
    if kind in ("vhost", "user"):
        stored = fields.get("password_hash")
        if isinstance(stored, str):
            fields["password_hash"] = hashing_algorithm(stored)
        return {"name": reader.name(), **fields}
    vhost, name = reader.name(), reader.name()
    if kind == "queue":
        fields["id"] = int(str(fields["id"]))
    return {"vhost": vhost, "name": name, **fields}


# The `verify` command's report.


def _queue_totals(report: DirectoryReport) -> list[QueueReport]:
    """Return one report per queue, summed over the queue's per-priority subqueues (lines)."""
    from amqbroker.store.recovery.inspect import QueueReport

    lines = line_ids(report.recovered) if report.recovered is not None else {}
    owners = {line_id: queue_id for queue_id, ids in lines.items() for line_id in ids}
    found: dict[int, QueueReport] = {}
    for line in report.queues:
        # A subqueue (line) of a deleted queue is not in `owners`, and is reported under its own id.
        queue_id = owners.get(line.queue_id, line.queue_id)
        queue = found.setdefault(queue_id, QueueReport(queue_id, line.next_index))
        queue.in_journal += line.in_journal
        queue.in_segments += line.in_segments
        queue.segments += line.segments
    return list(found.values())


def _queue_fields(queue: QueueReport, names: dict[int, tuple[str, str]]) -> dict[str, object]:
    vhost, name = names.get(queue.queue_id, (None, None))
    return {
        "id": queue.queue_id,
        "vhost": vhost,
        "name": name,
        "messages": queue.messages(),
        "in_journal": queue.in_journal,
        "in_segments": queue.in_segments,
        "segments": queue.segments,
        "next_index": queue.next_index,
    }


def _shutdown_state(report: DirectoryReport) -> str:
    if report.recovered is None:
        return "unknown"
    return "clean" if report.recovered.clean or not report.files else "unclean"


def _print_report_as_json(path: Path, report: DirectoryReport, keyring: Keyring | None) -> None:
    from amqbroker.history.files import describe_files
    from amqbroker.store.format.features import feature_names
    from amqbroker.store.format.records import format_version

    names = queue_names(report.recovered) if report.recovered is not None else {}
    print_json(
        "folder",
        path=str(path),
        format_version=format_version(report.features),
        features=feature_names(report.features),
        stop=_shutdown_state(report),
    )
    for file in report.files:
        print_json(
            "file",
            file=file.name,
            size=file.size,
            number=file.number,
            blocks=file.blocks,
            first_block=file.first_sequence,
            last_block=file.last_sequence,
            records=file.records,
            messages=file.messages,
        )
    for segment in report.segments:
        print_json(
            "segment",
            file=segment.name,
            size=segment.size,
            named=segment.is_referenced,
            queue=segment.queue_id,
            first=segment.first,
            last=segment.last,
            counted_bytes=segment.valid_bytes,
            messages=segment.live,
            readable=segment.readable_count,
            settled=segment.settled,
        )
    queues = _queue_totals(report)
    for queue in queues:
        print_json("queue", **_queue_fields(queue, names))
    for each, blocks in describe_files(path, keyring):
        print_json("history", file=each.path.name, size=each.size, key=each.key_id, blocks=blocks)
    for name in report.unknown_files:
        print_json("other", file=name)
    for kind, problems in (("note", report.notes), ("problem", report.problems)):
        for problem in problems:
            print_json(kind, file=problem.file, offset=problem.offset, what=problem.description)
    if report.refusal:
        print_json("refusal", what=report.refusal)
    print_json(
        "summary",
        sound=not (report.problems or report.refusal),
        checksums_only=report.is_checksums_only,
        problems=len(report.problems),
        notes=len(report.notes),
        queues=len(names),
        messages=sum(queue.messages() for queue in queues if queue.queue_id in names),
    )


def _print_report_as_text(path: Path, report: DirectoryReport, keyring: Keyring | None) -> None:
    from amqbroker.store.format.features import feature_names
    from amqbroker.store.format.records import SNAPSHOT_NAME, SNAPSHOT_NEW_NAME, format_version

    stop = {
        "clean": "stopped cleanly",
        "unclean": "no shutdown record (normal for a backup or after a crash)",
        "unknown": "shutdown state unknown",
    }[_shutdown_state(report)]
    features = report.features
    used = f" with {' and '.join(feature_names(features))}" if features else ""
    _echo(f"{path}: format version {format_version(features)}{used}, {stop}")
    if report.files:
        _echo("\nFiles")
    for file in report.files:
        blocks = f"blocks {file.first_sequence} to {file.last_sequence}" if file.blocks else "empty"
        if file.name in (SNAPSHOT_NAME, SNAPSHOT_NEW_NAME):
            blocks = f"covers blocks up to {file.number}"
        records = (
            f"{format_count(file.records, 'record')}, {format_count(file.messages, 'message')}"
        )
        contents = blocks if report.is_checksums_only else f"{blocks}, {records}"
        _echo(f"  {file.name:<22} {format_size(file.size):>11}  {contents}")
    _print_segments(report)
    _print_queues(report)
    _print_history(path, keyring)
    if report.unknown_files:
        _echo("\nUnrecognized files (ignored): " + ", ".join(report.unknown_files))
    for title, problems in (
        ("Cleaned up at the next start", report.notes),
        ("Damage", report.problems),
    ):
        if problems:
            _echo(f"\n{title}")
        for problem in problems:
            _echo(f"  {problem}")
    if report.is_checksums_only:
        _echo("\nNo key is configured, so only checksums were verified. Tampering goes unnoticed.")
    if report.refusal:
        _echo(f"\nThe node would refuse to start: {report.refusal}")
    if report.problems or report.refusal:
        _echo(f"\nFound {format_count(len(report.problems), 'error')}.")
    else:
        _echo("\nNo damage found.")


def _print_history(path: Path, keyring: Keyring | None) -> None:
    """Summarize the charts and events. Their damage does not make a directory unsound."""
    from amqbroker.history.files import describe_files

    files = list(describe_files(path, keyring))
    if files:
        size = format_size(sum(file.size for file, _ in files))
        readable = format_count(sum(blocks for _, blocks in files), "readable block")
        _echo(f"\nHistory: {format_count(len(files), 'file')}, {size}, {readable}")
    if unreadable := [file.path.name for file, blocks in files if not blocks]:
        _echo(f"  unreadable, and ignored: {', '.join(unreadable)}")


def _print_segments(report: DirectoryReport) -> None:
    if report.segments:
        _echo("\nSegments")
    for segment in report.segments:
        text = f"  {segment.name:<22} {format_size(segment.size):>11}  "
        if segment.is_referenced:
            settled = format_count(len(segment.settled), "settled range")
            messages = format_count(segment.live, "message")
            text += f"index {segment.first} to {segment.last}, {messages}, {settled}"
        elif not report.is_checksums_only:
            text += "unreferenced"
        _echo(text.rstrip())


def _print_queues(report: DirectoryReport) -> None:
    if report.recovered is None:
        return
    names = queue_names(report.recovered)
    other_kinds = ("exchange", "binding")
    counts = dict.fromkeys(other_kinds, 0)
    for definition in decode_definitions(report.recovered):
        if definition["what"] in counts:
            counts[str(definition["what"])] += 1
    _echo(
        f"\nDefinitions: {format_count(len(names), 'durable queue')}, "
        + ", ".join(format_count(counts[kind], kind) for kind in other_kinds)
    )
    by_id = {queue.queue_id: queue for queue in _queue_totals(report)}
    for queue_id, (vhost, name) in sorted(names.items(), key=lambda item: item[1]):
        queue = by_id.get(queue_id)
        text = "0 messages"
        if queue is not None and queue.messages():
            text = format_count(queue.messages(), "message")
            if queue.segments:
                text += f": {queue.in_segments:,} in {format_count(queue.segments, 'segment')}"
                text += f", {queue.in_journal:,} in the journal"
        _echo(f"  queue '{name}' in vhost '{vhost}': {text}")
    dropped = sum(queue.messages() for queue in by_id.values() if queue.queue_id not in names)
    if dropped:
        _echo(f"  deleted queues: {format_count(dropped, 'message')}, removed at the next start")


# The `dump` command's output.


class _Printer:
    """Prints definitions and messages, as text or as JSON."""

    def __init__(self, as_json: bool, bodies: bool) -> None:
        self._as_json = as_json
        self._include_bodies = bodies
        self._vhost = ""
        self._queue = ""

    def definition(self, definition: dict[str, object]) -> None:
        """Print one definition."""
        fields = dict(definition)
        kind = str(fields.pop("what"))
        if self._as_json:
            print_json(kind, **fields)
            return
        shown = ", ".join(f"{key} {value!r}" for key, value in fields.items())
        _echo(f"{kind}: {shown}")

    def begin_queue(self, vhost: str, queue: str) -> None:
        """Set the queue for the messages that follow, and print its heading."""
        self._vhost = vhost
        self._queue = queue
        if not self._as_json:
            _echo(f"\nMessages of queue '{queue}' in vhost '{vhost}'")

    def message(self, stored: StoredMessage) -> None:
        """Print one message."""
        message = stored.message
        exchange, key = decode_address(message.address)
        if self._as_json:
            fields: dict[str, object] = {
                "vhost": self._vhost,
                "queue": self._queue,
                "index": stored.index,
                "file": stored.file,
                "exchange": exchange,
                "routing_key": key,
                "properties": message_properties(message.header),
                "redelivered": stored.redelivered,
                "deliveries": stored.deliveries,
                "expires_at": format_expiry(stored),
                "body_bytes": len(message.body),
            }
            if self._include_bodies:
                fields |= body_fields(message.body)
            print_json("message", **fields)
            return
        text = f"  {stored.index}  {stored.file}  exchange '{exchange}', routing key '{key}'"
        text += f", {format_count(len(message.body), 'byte')}"
        if stored.redelivered:
            text += ", redelivered"
        if stored.expires_at:
            text += f", expires at {format_expiry(stored)}"
        _echo(text)
        properties = message_properties(message.header)
        if properties:
            _echo("    " + ", ".join(f"{name} {value!r}" for name, value in properties.items()))
        if self._include_bodies:
            _echo("    " + format_body(message.body))


def decode_address(address: bytes) -> tuple[str, str]:
    """Decode the exchange and routing key from two consecutive AMQP short strings."""
    length = address[0]
    exchange, key = address[1 : 1 + length], address[2 + length :]
    return exchange.decode(errors="replace"), key.decode(errors="replace")


def message_properties(header: bytes) -> dict[str, object]:
    """Decode a content header's properties. Return {} if it is malformed."""
    from amqbroker.errors import AmqpError
    from amqbroker.wire.properties import decode_properties

    try:
        return dict(decode_properties(header))
    except AmqpError, IndexError, ValueError:
        return {}


def format_expiry(stored: StoredMessage) -> str | None:
    """Return the expiry time in ISO 8601 format, or None if the message does not expire."""
    if not stored.expires_at:
        return None
    return datetime.fromtimestamp(stored.expires_at / 1000, UTC).isoformat()


def body_fields(body: bytes) -> dict[str, object]:
    """Return the JSON field for a body: a string if it is valid UTF-8, and base64 otherwise."""
    try:
        return {"body": body.decode()}
    except UnicodeDecodeError:
        return {"body_base64": base64.b64encode(body).decode()}


def format_body(body: bytes) -> str:
    """Format a body on one line, escaping unprintable characters."""
    text = body.decode(errors="backslashreplace")
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )
