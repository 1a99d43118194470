"""Queues that need somebody's attention, and why.

`Findings` looks at one queue after the other, so that the caller decides how many keep clients
waiting at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import nlargest
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.management.idle import idle_reason
from amqbroker.management.listing import oldest_ready_s, own_name
from amqbroker.management.statistics import DELIVERIES, PLACES, READY
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.traffic import SAMPLE_S

# Messages wait, and nobody consumes them; or consumers do, and get none; or more come than go.
UNCONSUMED: Final = "unconsumed"
IDLE: Final = "idle"
GROWING: Final = "growing"
# Messages became dead letters in the last hour.
DYING: Final = "dying"
# A durable queue of a cluster is on one node only.
UNREPLICATED: Final = "unreplicated"
# Of a node: queues whose messages it lacks as a mirror.
BEHIND: Final = "behind"

# `count` is the number of messages, or of queues. `growth` is in messages a second. Only the queues
# with most messages are listed; a row without a name counts all of its kind.
COLUMNS: Final = (
    *("kind", "vhost", "name", "count", "growth", "oldest_message_s", "reason", "connection"),
    "client",
)
LISTED_MAX: Final = 10
# The time by which growth and idleness are judged.
WATCHED: Final = 60 // SAMPLE_S
# Messages a second that a queue may grow by without a word.
GROWTH_MIN: Final = 1.0
HOUR: Final = 3600 // SAMPLE_S
DIED: Final = PLACES["dead_letter"]
TAKEN: Final = tuple(PLACES[name] for name in (*DELIVERIES, "ack"))

Row = list[object]
# Growth, age, reason, connection, and the name that the client gave itself.
NOTHING_MORE: Final = (0.0, 0.0, "", "", "")


@final
class Findings:
    """Findings in the queues of one node."""

    def __init__(
        self, broker: Broker, lacks_replicas: Callable[[Queue], bool] | None = None
    ) -> None:
        """`lacks_replicas` chooses the queues that are reported as UNREPLICATED."""
        self._broker = broker
        self._lacks_replicas = lacks_replicas
        self._moment = int(broker.turn.moment)
        # The rows of each kind, with the number of messages.
        self._rows: dict[str, list[tuple[int, Row]]] = {
            kind: [] for kind in (IDLE, GROWING, UNCONSUMED, DYING, UNREPLICATED)
        }
        self._behind: dict[str, int] = {}

    def look(self, queue: Queue) -> None:
        """Judge one queue."""
        if queue.deleted or queue.role == ELSEWHERE:
            return
        placement = queue.placement
        if placement is not None and len(placement.in_sync) < len(placement.copies):
            for node in placement.copies:
                if node not in placement.in_sync:
                    self._behind[node] = self._behind.get(node, 0) + 1
        ready = int(queue.ready_count())
        if self._lacks_replicas is not None and self._lacks_replicas(queue):
            self._rows[UNREPLICATED].append((ready, _row(UNREPLICATED, queue, ready)))
        if ready > 0:
            self._judge(queue, ready)
        if queue.traffic.died > 0:
            died = int(queue.traffic.died) - int(
                queue.traffic.history.at(self._moment - HOUR, DIED)
            )
            if died > 0:
                self._rows[DYING].append((died, _row(DYING, queue, died)))

    def _judge(self, queue: Queue, ready: int) -> None:
        history, now = queue.traffic.history, self._moment
        before = int(history.at(now - WATCHED, READY))
        growth = (int(history.at(now, READY)) - before) / (WATCHED * SAMPLE_S)
        reason = connection = client = ""
        if not queue.consumers.all:
            kind = UNCONSUMED
        elif before > 0 and not any(
            history.at(now, place) > history.at(now - WATCHED, place) for place in TAKEN
        ):
            kind = IDLE
            reason, connection, client = _first_reason(queue.consumers.all)
        elif growth >= GROWTH_MIN:
            kind = GROWING
        else:
            return
        row = _row(kind, queue, ready, growth, oldest_ready_s(queue), reason, connection, client)
        self._rows[kind].append((ready, row))

    def rows(self) -> list[Row]:
        """The findings in the columns COLUMNS."""
        found: list[Row] = []
        for kind, rows in self._rows.items():
            found += [row for _, row in nlargest(LISTED_MAX, rows, key=lambda each: each[0])]
            found.append([kind, "", "", len(rows), *NOTHING_MORE])
        others = self._broker.others
        if others is not None:
            for node, count in self._behind.items():
                found.append([BEHIND, "", others.name_of(node), count, *NOTHING_MORE])
        return found


def _row(kind: str, queue: Queue, count: int, *more: object) -> Row:
    """A row about a queue; the columns that are left out mean nothing for this kind."""
    vhost = "" if queue.vhost is None else queue.vhost.name
    return [kind, vhost, queue.name, count, *(more or NOTHING_MORE)]


def _first_reason(consumers: list[Consumer]) -> tuple[str, str, str]:
    """The reason of the first consumer that has one, and the names of its connection."""
    for consumer in consumers:
        reason = idle_reason(consumer)
        if reason:
            if isinstance(consumer, ChannelConsumer):
                client = consumer.channel.client
                return reason, client.name, own_name(client)
            return reason, "", ""
    return "", "", ""
