"""The bounded record of the recent problems of clients.

Each virtual host has a record, in which every kind of problem is a group. Clients that were refused
have no virtual host, so the node has another record, with a group for each user. A new problem
displaces only the least recent one of its own group.

sessions/monitoring/problems.py fills the records, and management/findings/clients.py lists them.
"""

from typing import Final, final

from amqbroker.errors import Cause
from amqbroker.queues.statistics.drops import SERIES_END_S

RETURNED: Final = "returned"
UNROUTABLE: Final = "unroutable"
CHANNEL_ERROR: Final = "channel_error"
CONNECTION_ERROR: Final = "connection_error"
LOGIN_REFUSED: Final = "login_refused"
MISSED_HEARTBEATS: Final = "missed_heartbeats"
CONSUMER_TIMEOUT: Final = "consumer_timeout"
INEFFECTIVE_ARGUMENT: Final = "ineffective_argument"
TLS_FAILED: Final = "tls_failed"
CHANNEL_LIMIT: Final = "channel_limit"
UNFINISHED_PUBLISH: Final = "unfinished_publish"
NOT_READING: Final = "not_reading"
AUTO_ACK_LOST: Final = "auto_ack_lost"
# An error that healthy clients also cause. It is only a note.
ROUTINE_ERROR: Final = "routine_error"

PROBLEMS_PER_GROUP_MAX: Final = 10
GROUPS_MAX: Final = 1000
DELETED_NAMES_MAX: Final = 256


@final
class ClientProblem:
    """One problem and its repetitions. `reason`, `connection` and `client` describe the latest.

    `object_type` is "queue" or "exchange" if the problem concerns the object `name`, and else "".
    """

    def __init__(self, kind: str, object_type: str, name: str, user: str) -> None:
        self.kind = kind
        self.object_type = object_type
        self.name = name
        self.user = user
        self.reason = ""
        self.connection = ""
        self.client = ""
        self.count = 0
        self.latest_at = 0.0
        # The same time on the wall clock, by which all nodes agree on the latest client.
        self.latest_ms = 0
        self.cause: Cause | None = None

    def has_ended(self, now: float) -> bool:
        return now >= self.latest_at + SERIES_END_S


@final
class ClientProblems:
    """The problems of one virtual host's clients, or of a node's refused clients."""

    def __init__(self) -> None:
        self._groups: dict[str, dict[str, ClientProblem]] = {}
        # The names of recently deleted queues, to which late replies are routine.
        self.deleted_names: dict[str, None] = {}

    def queue_deleted(self, name: str) -> None:
        """Remember a queue's name, unless the broker has generated it."""
        if not name.startswith("amq."):
            self.deleted_names[name] = None
            if len(self.deleted_names) > DELETED_NAMES_MAX:
                del self.deleted_names[next(iter(self.deleted_names))]

    def add(
        self, kind: str, object_type: str, name: str, user: str, cause: str, now: float
    ) -> ClientProblem:
        """Count a problem, and return its entry. Problems with equal arguments share an entry."""
        group_name = user if kind == LOGIN_REFUSED else kind
        group = self._groups.get(group_name)
        if group is None:
            if len(self._groups) >= GROUPS_MAX:
                del self._groups[next(iter(self._groups))]
            group = {}
            self._groups[group_name] = group
        key = f"{object_type}\n{name}\n{user}\n{cause}"
        problem = group.pop(key, None)
        if problem is None or problem.has_ended(now):
            problem = ClientProblem(kind, object_type, name, user)
        group[key] = problem
        if len(group) > PROBLEMS_PER_GROUP_MAX:
            del group[next(iter(group))]
        problem.count += 1
        problem.latest_at = now
        return problem

    def current(self, now: float) -> list[list[ClientProblem]]:
        """Return each group's problems that have not ended, the least recent first."""
        found: list[list[ClientProblem]] = []
        for group in self._groups.values():
            problems = [each for each in group.values() if not each.has_ended(now)]
            if problems:
                found.append(problems)
        return found
