"""Derives an event for the event log from each command that a user runs.

A command is recorded unless it is declared here as changing nothing, so a new command needs no
declaration. It is recorded on the node that received it, which knows the user.
"""

import json
import re
from collections.abc import Mapping
from contextvars import ContextVar
from enum import Enum, auto
from typing import Final

from amqbroker.auth.users import ADMINISTRATOR
from amqbroker.core.events.audit import MANAGEMENT, POLICYMAKER, Actor, Event
from amqbroker.management.errors import BAD_ARGUMENT, NO_SUCH_USER, NOT_FOUND
from amqbroker.text.redaction import HIDDEN, without_secrets

# The user on whose behalf the current task runs commands. Without one, nothing is recorded.
ACTOR: Final[ContextVar[Actor | None]] = ContextVar("actor", default=None)

# The commands that change nothing, besides `list_*`, and those that are ordinary message traffic.
UNRECORDED: Final = frozenset(
    (
        *("authenticate_user", "cluster_status", "enable_feature_flag", "endangered_queues"),
        *("environment", "health", "peek", "ping", "queue_ledger", "queue_samples", "start_app"),
        *("status", "lease_messages", "publish", "settle_messages", "copy_history"),
        *("count_messages", "search_delay_queue", "search_messages", "search_queue"),
        *("resume_move", "take_from_delay_queue", "plan_rebalance", "rebalance_status"),
        *("read_tail", "close_tail", "export_batch", "import_batch", "backup_progress"),
        "await_stored_messages",
    )
)
# The commands that are no events, because the commands that they run are.
COMPOSITE: Final = ("apply_definitions", "plan")
# The commands that applications run often.
ROUTINE: Final = frozenset(
    ("bind", "declare_exchange", "declare_queue", "delete_scheduled", "get", "unbind")
)
# Those of them that destroy messages, and are routine only if an application may have run them.
DESTRUCTIVE: Final = ("delete_scheduled", "get")
# The errors after which nothing has changed.
UNRECORDED_ERRORS: Final = (BAD_ARGUMENT, NO_SUCH_USER, NOT_FOUND)

# Arguments that the event has elsewhere, and documents that may contain any kind of secret.
OMITTED: Final = (
    "vhost",
    "name",
    "author",
    "expires_at_ms",
    "changes",
    "definitions",
    "value",
    "tail_id",
)
SECRET_NAME: Final = re.compile("password|secret|token|credential", re.IGNORECASE)
# The results that are kept although they are not numbers.
KEPT_RESULTS: Final = ("applied", "changed", "dead_ends", "ids", "imported", "needs_restart")
DETAIL_CHARACTERS_MAX: Final = 500
# The result of a replay that lists its target queues, and the number that an event names.
DESTINATIONS: Final = "destinations"
DESTINATIONS_MAX: Final = 10

_to_json: Final = json.JSONEncoder(allow_nan=False).encode


class Subject(Enum):
    """The kind of object that a command changes, which decides who may see its event."""

    BROKER = auto()
    VHOST = auto()
    LINK = auto()
    POLICY = auto()
    EXCHANGE = auto()
    # The messages that wait in a delayed exchange.
    SCHEDULED = auto()
    BINDING = auto()
    QUEUE = auto()

    def required_tag(self) -> str:
        if self in (Subject.BROKER, Subject.VHOST):
            return ADMINISTRATOR
        return POLICYMAKER if self is Subject.LINK else MANAGEMENT


def is_recorded(command: str, arguments: Mapping[str, object]) -> bool:
    """Return whether running a command with these arguments is an event."""
    if command == "get":
        return bool(arguments["ack"] or arguments["reject"])
    return not (command.startswith("list_") or command in UNRECORDED or arguments.get("dry_run"))


def command_event(
    command: str,
    actor: Actor,
    arguments: Mapping[str, object],
    result: Mapping[str, object],
    subject: Subject,
) -> Event:
    """Return the event for a command. `arguments` omits those that have their default values."""
    vhost, name = str(arguments.get("vhost") or ""), str(arguments.get("name") or "")
    queues: list[str] = []
    if subject is Subject.QUEUE:
        queues = [each for each in (name, str(arguments.get("destination") or "")) if each]
    elif subject is Subject.BINDING:
        name = str(arguments["destination"])
        queues = [name] if arguments["destination_kind"] == "queue" else []
    elif subject is Subject.SCHEDULED:
        name = str(arguments["exchange"])
    elif subject is Subject.VHOST:
        vhost = name
    details = {
        key: value
        for key, value in arguments.items()
        # The HTTP API passes the user whose permissions apply.
        if key not in OMITTED and (key, value) != ("user", actor.user)
    }
    details |= {
        key: value
        for key, value in result.items()
        if isinstance(value, int) or key in (*KEPT_RESULTS, "error")
    }
    event = Event(
        command,
        actor,
        subject.required_tag() if vhost else ADMINISTRATOR,
        {key: _shortened(_redacted(key, value)) for key, value in details.items()},
        vhost=vhost[:DETAIL_CHARACTERS_MAX],
        name=name[:DETAIL_CHARACTERS_MAX],
        queues=[each[:DETAIL_CHARACTERS_MAX] for each in queues],
        is_routine=command in ROUTINE and not (command in DESTRUCTIVE and actor.via != "http"),
    )
    add_destinations(event, result)
    return event


def add_destinations(event: Event, result: Mapping[str, object]) -> None:
    """Name the queues to which a replay has returned messages, and add it to their timelines."""
    names = result.get(DESTINATIONS)
    if isinstance(names, list):
        event.queues += names[:DESTINATIONS_MAX]
        event.details[DESTINATIONS] = names[:DESTINATIONS_MAX]
        if len(names) > DESTINATIONS_MAX:
            event.details["other_destinations"] = len(names) - DESTINATIONS_MAX


def _redacted(key: str, value: object, depth: int = 4) -> object:
    if SECRET_NAME.search(key) and not isinstance(value, bool):
        return HIDDEN
    if isinstance(value, str):
        # Cutting a URI could hide the end of its password from the redaction.
        return without_secrets(value) if len(value) <= DETAIL_CHARACTERS_MAX else "..."
    if not isinstance(value, dict | list):
        return value
    if depth == 0 or len(value) > DETAIL_CHARACTERS_MAX:
        return "..."
    if isinstance(value, list):
        return [_redacted("", item, depth - 1) for item in value]
    return {name: _redacted(name, item, depth - 1) for name, item in value.items()}


def _shortened(value: object) -> object:
    if isinstance(value, bool):
        return value
    try:
        text = _to_json(value)
    except ValueError:
        return "..."
    return value if len(text) <= DETAIL_CHARACTERS_MAX else f"{text[:DETAIL_CHARACTERS_MAX]}..."
