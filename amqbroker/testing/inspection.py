"""Lets a test inspect the queues and messages of a broker or cluster."""

from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass, fields
from os import PathLike
from typing import Any, Final, final

from amqbroker.commands.handlers.diagnostics import BLOCKED_GROUP_COLUMNS
from amqbroker.commands.handlers.queues import MESSAGES_MAX
from amqbroker.commands.registry import Rows
from amqbroker.config.model import DEFAULT_VHOST
from amqbroker.core.broker import Broker as Core
from amqbroker.core.client_problems import CHANNEL_LIMIT, TLS_FAILED, UNFINISHED_PUBLISH
from amqbroker.management.definitions.files import read_document
from amqbroker.management.definitions.scope import describes_broker
from amqbroker.management.errors import ManagementError
from amqbroker.management.findings.summary import (
    describe,
    link_findings,
    merge_client_rows,
    summarize,
)
from amqbroker.management.listings.state_columns import (
    AGE_COLUMN_BY_STATE,
    BYTES_COLUMN_BY_STATE,
    COUNT_COLUMN_BY_STATE,
)
from amqbroker.queues.state_names import BLOCKED, READY, STATES
from amqbroker.testing.broker_thread import BrokerThread
from amqbroker.testing.quiescence import wait_for_input
from amqbroker.text.decoding import text_lines
from amqbroker.text.redaction import without_url_passwords
from amqbroker.transfer.message_lines import LineReader

REPORTED_QUEUES_MAX: Final = 20
QUEUE_LINE: Final = (
    "queue '{name}' in vhost '{vhost}': messages {messages}, "
    "unacknowledged {messages_unacknowledged}, consumers {consumers}"
)
# The `list_queues` columns that give the count, size and age of the messages in each state. The
# columns for ready messages also include blocked messages.
COLUMNS: Final = {
    READY: ("messages_ready", "message_bytes", "oldest_message_s"),
    **{
        state: (
            COUNT_COLUMN_BY_STATE[state],
            BYTES_COLUMN_BY_STATE[state],
            AGE_COLUMN_BY_STATE[state],
        )
        for state in COUNT_COLUMN_BY_STATE
    },
}


@final
@dataclass(frozen=True, slots=True)
class Message:
    """A message in a queue.

    `properties` uses the same keys as the HTTP API, such as `headers` and `delivery_mode`.
    """

    body: bytes
    exchange: str
    routing_key: str
    properties: dict[str, Any]
    redelivered: bool


@final
@dataclass(frozen=True, slots=True)
class Totals:
    """Totals for a queue's messages in one state: count, body size and age of the oldest."""

    count: int
    body_bytes: int
    oldest_s: float


@final
@dataclass(frozen=True, slots=True)
class Problem:
    """A recent problem of a client. `name` is its queue or exchange, if it has one."""

    kind: str
    vhost: str
    name: str
    count: int
    reason: str
    advice: str
    client: str
    user: str


class Inspection:
    """The inspection methods shared by `Broker` and `Cluster`.

    Each method first waits until the broker has processed all client input. If `vhost` is `/` and
    the broker has no such virtual host, its first virtual host is used.
    """

    def queues(self, vhost: str = "/") -> dict[str, int]:
        """Return the message count of each queue by name, including unacknowledged messages.

        A queue that has no leader counts as empty.
        """
        rows = self._query("list_queues", vhost, columns=["name", "messages"])
        return {row["name"]: row["messages"] or 0 for row in rows}

    def messages(
        self, queue: str, vhost: str = "/", *, state: str | None = None, offset: int | None = None
    ) -> list[Message]:
        """Return up to 10,000 messages in the given state, without removing them from the queue.

        By default, return the ready and blocked messages, starting at the head of the queue. For a
        stream, start at `offset` if it is given, and stop after 64 MiB of bodies.
        """
        if state is not None and state not in STATES:
            raise ValueError(f"state must be one of {', '.join(STATES)}, not {state!r}")
        rows = self._query(
            "peek", vhost, name=queue, state=state or "", offset=offset, count=MESSAGES_MAX
        )
        return [_message_from_row(row) for row in rows]

    def states(self, queue: str, vhost: str = "/") -> dict[str, Totals]:
        """Return a queue's totals for each message state.

        Raises KeyError if the queue does not exist.
        """
        columns = ["name", *[column for each in COLUMNS.values() for column in each]]
        row = {each["name"]: each for each in self._query("list_queues", vhost, columns=columns)}[
            queue
        ]
        found = {state: Totals(*[row[name] or 0 for name in COLUMNS[state]]) for state in STATES}
        both, blocked = found[READY], found[BLOCKED]
        count = both.count - blocked.count
        size = both.body_bytes - blocked.body_bytes
        return {**found, READY: Totals(count, size, both.oldest_s if count else 0)}

    def blocked_groups(self, queue: str, vhost: str = "/") -> dict[str, int]:
        """Map the key of each message group that has blocked messages to the number of them."""
        rows = self._query("list_blocked_groups", vhost, name=queue, count=MESSAGES_MAX)
        key, count = BLOCKED_GROUP_COLUMNS
        return {row[key]: row[count] for row in rows}

    def stream_offsets(self, stream: str, vhost: str = "/") -> dict[str, int]:
        """Map each consumer name of a stream to its first unacknowledged offset."""
        rows = self._query("list_stream_offsets", vhost, name=stream)
        return {row["name"]: row["offset"] for row in rows}

    def problems(self, vhost: str = "") -> list[Problem]:
        """Return the problems of clients, the latest first, by default in all virtual hosts."""
        names = [each.name for each in fields(Problem)]
        rows = merge_client_rows(self._query("list_client_problems", vhost, extended=True))
        # A test may cause these on purpose, so only the report has them.
        omitted = (CHANNEL_LIMIT, TLS_FAILED, UNFINISHED_PUBLISH)
        rows = [row for row in rows if row["advice"] and row["kind"] not in omitted]
        return [Problem(*(row[name] for name in names)) for row in rows]

    def report(self) -> str:
        """Describe the findings, the notes and the fullest queues, as for a failed test."""
        rows = self._query("list_findings", "", disk=True, extended=True)
        rows += link_findings(self._query("list_links", ""))
        client_rows = self._query("list_client_problems", "", extended=True)
        findings, _ = summarize(rows, client_rows, notes=True)
        lines = [line for row in findings for line in describe(row)]
        columns = ["vhost", "name", "messages", "messages_unacknowledged", "consumers"]
        queues = self._query("list_queues", "", columns=columns)
        queues.sort(key=lambda row: -(row["messages"] or 0))
        lines += [QUEUE_LINE.format_map(row) for row in queues[:REPORTED_QUEUES_MAX]]
        if len(queues) > REPORTED_QUEUES_MAX:
            lines.append(f"and {len(queues) - REPORTED_QUEUES_MAX} more queues")
        escaped = (line if line.isprintable() else repr(line) for line in lines)
        return "\n".join(map(without_url_passwords, escaped)) or "no queues, and no client problems"

    def set_policy(
        self,
        name: str,
        pattern: str,
        definition: Mapping[str, object],
        vhost: str = "/",
        *,
        priority: int = 0,
        apply_to: str = "all",
    ) -> None:
        """Create or replace a policy. Raises ManagementError if it is invalid."""
        policy = {"name": name, "pattern": pattern, "definition": dict(definition)}
        self._query("set_policy", vhost, **policy, priority=priority, apply_to=apply_to)

    def apply_definitions(
        self,
        file: str | PathLike[str],
        vhost: str | None = None,
        *,
        prune: str = "",
        allow_message_loss: bool = False,
    ) -> list[str]:
        """Make the broker match a JSON or YAML file, as `amqbroker ctl apply_definitions` does.

        By default, a file that names no virtual host is for `/`. Return the warnings. Raises
        ValueError if the file cannot be parsed, and ManagementError if it cannot be applied.
        """
        with open(file, "rb") as stream:
            try:
                document = read_document(stream)
            except ValueError as error:
                raise ValueError(f"{file}: {error}") from None
        if vhost is None:
            vhost = "" if describes_broker(document) else DEFAULT_VHOST
        options = {"prune": prune, "allow_message_loss": allow_message_loss}
        rows = self._query("apply_definitions", vhost, definitions=document, **options)
        return [row["item"]["text"] for row in rows if row["section"] == "warnings"]

    def import_messages(self, queue: str, file: str | PathLike[str], vhost: str = "/") -> int:
        """Publish a file from `amqbroker ctl export_messages` to a queue, which must exist.

        Return the number of messages, without the duplicates that the queue has dropped. Raises
        ValueError, after publishing the earlier lines, if a line is invalid or the queue is full.
        """
        count = 0
        with open(file, "rb") as stream, text_lines(stream) as lines:
            reader = LineReader(lines, queue, 1)
            while not reader.is_done:
                batch = reader.next_batch()
                packed = b64encode(batch.packed).decode()
                (result,) = self._query("import_batch", vhost, name=queue, packed=packed)
                count += result["confirmed"] - len(result["duplicates"])
                if result["error"]:
                    number = batch.line_numbers[result["confirmed"]]
                    raise ValueError(f"{file}, line {number}: {result['error']}")
                if batch.error:
                    raise ValueError(f"{file}, line {reader.number}: {batch.error}")
        return count

    def _responsive_threads(self) -> list[BrokerThread]:
        """Return the threads of the nodes that can respond. Queries are sent to the first."""
        raise NotImplementedError

    def _query(self, command: str, vhost: str, **arguments: object) -> list[dict[str, Any]]:
        try:
            return self._query_once(command, vhost, arguments)
        except ManagementError as error:
            if not error.retryable:
                raise
            # The query went to a queue leader that is paused or cut off. Retry once, now that the
            # other nodes have noticed.
            return self._query_once(command, vhost, arguments)

    def _query_once(
        self, command: str, vhost: str, arguments: dict[str, object]
    ) -> list[dict[str, Any]]:
        threads = self._responsive_threads()
        wait_for_input(threads)
        thread = threads[0]

        async def run_command() -> list[dict[str, Any]]:
            assert thread.environment.commands is not None
            name = default_vhost(thread.runner.node.broker) if vhost == DEFAULT_VHOST else vhost
            found = await thread.environment.commands.run(command, {**arguments, "vhost": name})
            if not isinstance(found, Rows):
                return [found]
            return [dict(zip(found.columns, row, strict=True)) for row in found.rows]

        return thread.run(run_command)


def default_vhost(broker: Core) -> str:
    """Return `/` if it exists, or else the first virtual host."""
    if DEFAULT_VHOST in broker.vhosts:
        return DEFAULT_VHOST
    return next(iter(broker.vhosts), DEFAULT_VHOST)


def _message_from_row(row: dict[str, Any]) -> Message:
    payload, is_text = row["payload"], row["payload_encoding"] == "string"
    body = payload.encode() if is_text else b64decode(payload)
    return Message(
        body, row["exchange"], row["routing_key"], row["properties"], bool(row["redelivered"])
    )
