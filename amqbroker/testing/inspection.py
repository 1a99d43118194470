"""Shows a test the queues and messages of a broker or a cluster."""

from __future__ import annotations

from base64 import b64decode
from dataclasses import dataclass
from typing import Any, Final, final

from amqbroker.admin.commands.diagnostics import BLOCKED_GROUPS
from amqbroker.admin.commands.queues import MESSAGES_MAX
from amqbroker.admin.dispatch import NodeAwayError
from amqbroker.admin.registry import Rows
from amqbroker.config import Config
from amqbroker.config.model import DEFAULT_VHOST
from amqbroker.management.state_columns import AGES, BYTES, COUNTS
from amqbroker.queues.state_names import BLOCKED, READY, STATES
from amqbroker.testing.broker_thread import BrokerThread
from amqbroker.testing.quiescence import wait_for_input

BODY_BYTES_MAX: Final = 1 << 40
# The columns of `list_queues` for each state. Those of ready messages include the blocked ones.
COLUMNS: Final = {
    READY: ("messages_ready", "message_bytes", "oldest_message_s"),
    **{state: (COUNTS[state], BYTES[state], AGES[state]) for state in COUNTS},
}


@final
@dataclass(frozen=True, slots=True)
class Message:
    """A message in a queue. `properties` has the names of the HTTP API, such as `headers` and
    `delivery_mode`."""

    body: bytes
    exchange: str
    routing_key: str
    properties: dict[str, Any]
    redelivered: bool


@final
@dataclass(frozen=True, slots=True)
class Totals:
    """The messages of a queue in one state: their number, the size of their bodies, and the age of
    the oldest."""

    count: int
    body_bytes: int
    oldest_s: float


class Inspection:
    """The questions that a test can ask. Each first waits until the broker has carried out what
    clients have sent. On a broker without `/`, that name stands for the vhost of `first_start`."""

    def queues(self, vhost: str = "/") -> dict[str, int]:
        """The names of all queues, each with the number of its messages, also those that consumers
        have not acknowledged."""
        rows = self._ask("list_queues", vhost, columns=["name", "messages"])
        return {row["name"]: row["messages"] for row in rows}

    def messages(self, queue: str, vhost: str = "/", *, state: str | None = None) -> list[Message]:
        """The first 10,000 messages of a queue in this state; by default the ready and blocked
        ones, the next one first. They stay there."""
        if state is not None and state not in STATES:
            raise ValueError(f"state is one of {', '.join(STATES)}, not {state!r}")
        limits = {"count": MESSAGES_MAX, "body_bytes_max": BODY_BYTES_MAX}
        rows = self._ask("peek", vhost, name=queue, state=state or "", **limits)
        return [_message(row) for row in rows]

    def states(self, queue: str, vhost: str = "/") -> dict[str, Totals]:
        """The totals of a queue for each of the five states. Raises KeyError if there is no such
        queue."""
        columns = ["name", *[column for each in COLUMNS.values() for column in each]]
        row = {each["name"]: each for each in self._ask("list_queues", vhost, columns=columns)}[
            queue
        ]
        found = {state: Totals(*[row[name] or 0 for name in COLUMNS[state]]) for state in STATES}
        both, blocked = found[READY], found[BLOCKED]
        count = both.count - blocked.count
        size = both.body_bytes - blocked.body_bytes
        return {**found, READY: Totals(count, size, both.oldest_s if count else 0)}

    def blocked_groups(self, queue: str, vhost: str = "/") -> dict[str, int]:
        """The keys of the groups with blocked messages, each with their number."""
        rows = self._ask("list_blocked_groups", vhost, name=queue, count=MESSAGES_MAX)
        key, count = BLOCKED_GROUPS
        return {row[key]: row[count] for row in rows}

    def _serving(self) -> list[BrokerThread]:
        """The nodes that can answer; the first is asked."""
        raise NotImplementedError

    def _ask(self, command: str, vhost: str, **arguments: object) -> list[dict[str, Any]]:
        try:
            return self._ask_once(command, vhost, arguments)
        except NodeAwayError:
            # A leader was paused or cut off, and the others have only now noticed.
            return self._ask_once(command, vhost, arguments)

    def _ask_once(
        self, command: str, vhost: str, arguments: dict[str, object]
    ) -> list[dict[str, Any]]:
        lives = self._serving()
        wait_for_input(lives)
        life = lives[0]

        async def ask() -> list[dict[str, Any]]:
            assert life.outside.commands is not None
            is_absent = vhost == DEFAULT_VHOST and vhost not in life.runner.node.broker.vhosts
            name = default_vhost(life.config) if is_absent else vhost
            found = await life.outside.commands.run(command, {**arguments, "vhost": name})
            assert isinstance(found, Rows)
            return [dict(zip(found.columns, row, strict=True)) for row in found.rows]

        return life.run(ask)


def default_vhost(config: Config) -> str:
    """The virtual host of `first_start` if the broker creates it, else `/`."""
    return DEFAULT_VHOST if config.vhosts or config.definitions.file else config.first_start.vhost


def _message(row: dict[str, Any]) -> Message:
    payload, is_text = row["payload"], row["payload_encoding"] == "string"
    body = payload.encode() if is_text else b64decode(payload)
    return Message(
        body, row["exchange"], row["routing_key"], row["properties"], bool(row["redelivered"])
    )
