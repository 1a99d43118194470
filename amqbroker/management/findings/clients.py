"""Lists the recent problems of a node's clients (core/client_problems.py)."""

from collections import Counter
from collections.abc import Iterator
from typing import Final, final

from amqbroker.core import client_problems
from amqbroker.core.broker import Broker
from amqbroker.core.client_problems import ClientProblem
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.findings import kinds
from amqbroker.management.findings.advice import advice_for
from amqbroker.text.redaction import text_without_secrets

COLUMNS: Final = (*kinds.COLUMNS, "user", "object", "advice", "latest_ms")
LISTED_MAX: Final = 100


@final
class ClientFindings:
    """A selection of problems: the latest of every group, then the second latest, and so on.

    A tenant with many problems therefore does not hide those of the others. `name` selects the
    problems of one queue or exchange, and `user` the refusals of one user. `notes` selects the
    routine errors instead of the others.
    """

    def __init__(
        self, broker: Broker, name: str | None = None, user: str = "", notes: bool = False
    ) -> None:
        self._broker, self._name, self._user, self._notes = broker, name, user, notes
        self._listed: list[tuple[int, float, VirtualHost | None, ClientProblem]] = []
        self._unlisted: Counter[str] = Counter()

    def inspect(self, vhost: VirtualHost | None) -> None:
        """Add the problems of a virtual host, or for None those of refused clients."""
        record = self._broker.handshake_problems if vhost is None else vhost.client_problems
        for group in record.current(self._broker.now):
            wanted = enumerate(filter(self._is_wanted, reversed(group)))
            self._listed += [(place, -each.latest_at, vhost, each) for place, each in wanted]
        if len(self._listed) > LISTED_MAX:
            self._listed.sort(key=lambda item: item[:2])
            self._unlisted.update(item[3].kind for item in self._listed[LISTED_MAX:])
            del self._listed[LISTED_MAX:]

    def _is_wanted(self, problem: ClientProblem) -> bool:
        if (problem.kind == client_problems.ROUTINE_ERROR) != self._notes:
            return False
        if self._name is not None:
            return bool(problem.object_type) and problem.name == self._name
        is_refusal = problem.kind in (client_problems.LOGIN_REFUSED, client_problems.TLS_FAILED)
        return not is_refusal or self._user in ("", problem.user)

    def rows(self) -> Iterator[list[object]]:
        """Yield COLUMNS. A row without `advice` counts the unlisted problems of its kind."""
        for _, _, vhost, each in self._listed:
            reason = each.reason
            if each.kind in (client_problems.RETURNED, client_problems.UNROUTABLE):
                reason = kinds.NO_ROUTE_REASON.format(reason)
            age_s = round(max(0.0, self._broker.now - each.latest_at), 1)
            yield [
                *(each.kind, "" if vhost is None else vhost.name, each.name, each.count, 0.0),
                *(age_s, text_without_secrets(reason), each.connection, each.client, each.user),
                *(each.object_type, advice_for(vhost, each), each.latest_ms),
            ]
        for kind, count in self._unlisted.items():
            yield [kind, "", "", count, *kinds.NO_DETAILS, "", "", "", 0]
