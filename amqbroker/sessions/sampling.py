"""Takes samples of all counts, from which rates and charts are made.

Once in SAMPLE_S the edge makes a `Sampling` and lets it go on until it is done, some things at a
time: clients do not notice.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import ALL, sample_ages, unacknowledged_of
from amqbroker.queues.unacked import Holder
from amqbroker.sessions.client import Client
from amqbroker.traffic import SAMPLE_S, SAMPLES_MAX, SAMPLES_MIN, SAMPLES_USUAL, Traffic

# How much one step looks at, and how many samples of all things together are kept.
THINGS_A_STEP: Final = 500
SAMPLES_IN_ALL: Final = 200_000
# More than the usual ones are only kept if all together are fewer than these.
SAMPLES_OF_FEW: Final = 50_000
# Of a virtual host, and of the node: an hour.
LONG: Final = 721
# Of the node also one in a minute, for a day.
MINUTE: Final = 60 // SAMPLE_S
MINUTES: Final = 1441


def kept_samples(things: int) -> int:
    """How many samples are kept of each of so many things."""
    if things * SAMPLES_USUAL < SAMPLES_OF_FEW:
        return min(SAMPLES_MAX, SAMPLES_OF_FEW // max(1, things))
    return max(SAMPLES_MIN, min(SAMPLES_USUAL, SAMPLES_IN_ALL // things))


@final
class Sampling:
    """One round of samples through all objects of a node."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        turn = broker.turn
        turn.moment = max(turn.moment + 1, broker.wall_ms() // (SAMPLE_S * 1000))
        turn.sampled_at = broker.now
        self._moment = turn.moment
        self._queues = [queue for queue in broker.all_queues() if queue.role != ELSEWHERE]
        self._clients = list(broker.clients.values())
        self._holders = broker.holders()
        # The lowest index of the unacknowledged messages, by the id of their line.
        self._oldest_unacked: dict[int, int] = {}
        self._sums: dict[str, _Sum] = {name: _Sum() for name in broker.vhosts}
        things = len(self._queues) + 2 * len(self._clients)
        self._rows_max: i64 = kept_samples(things)

    def go_on(self) -> bool:
        """Take some more samples; False if all are done."""
        for _ in range(THINGS_A_STEP):
            if self._holders:
                if self._look_at_holder(self._holders.pop()) > THINGS_A_STEP:
                    break
            elif self._queues:
                self._look_at_queue(self._queues.pop())
            elif self._clients:
                self._look_at_client(self._clients.pop())
            else:
                self._finish()
                return False
        return True

    def _look_at_holder(self, holder: Holder) -> int:
        """Find the oldest messages of a holder, and return how many it has."""
        entries = unacknowledged_of(holder)
        oldest = self._oldest_unacked
        line_id: i64 = -1
        lowest: i64 = ALL
        for entry in entries:
            if entry.queue_id != line_id:
                line_id = entry.queue_id
                lowest = oldest.get(line_id, ALL)
            if entry.index < lowest:
                lowest = entry.index
                oldest[line_id] = lowest
        return len(entries)

    def _look_at_queue(self, queue: Queue) -> None:
        if queue.deleted or queue.vhost is None:
            return
        ready = queue.ready_count()
        unacked = queue.unacked_count
        figures = queue.traffic.figures()
        figures.append(int(ready))
        figures.append(int(unacked))
        queue.traffic.history.add(self._moment, figures, self._rows_max)
        queue.consumers.sample(self._broker.now)
        for line in queue.lines():
            sample_ages(line, self._oldest_unacked.get(line.id, ALL))
        found = self._sums.get(queue.vhost.name)
        if found is not None and not queue.delays:
            found.ready += ready
            found.unacked += unacked

    def _look_at_client(self, client: Client) -> None:
        for channel in client.channels.values():
            channel.look_at_deliveries(self._broker.now)
        if client.proxy_for:
            # Its own node counts its messages.
            return
        octets = client.octets
        octets.history.add(self._moment, [int(octets.received), int(octets.sent)], self._rows_max)
        found = self._sums.get(client.vhost_name)
        for channel in client.channels.values():
            traffic = channel.counted_traffic()
            traffic.history.add(self._moment, traffic.figures(), self._rows_max)
            if found is not None:
                found.traffic.add(traffic)

    def _finish(self) -> None:
        """Add up the counts of virtual hosts and of the node."""
        whole = _Sum()
        for name, found in self._sums.items():
            vhost = self._broker.vhosts.get(name)
            if vhost is None:
                continue
            found.traffic.add(vhost.traffic)
            found.traffic.routed += self._look_at_exchanges(vhost)
            vhost.traffic.history.add(self._moment, found.figures(), LONG)
            whole.traffic.add(found.traffic)
            whole.ready += found.ready
            whole.unacked += found.unacked
        figures = whole.figures()
        figures.extend(self._broker.churn.figures())
        figures.extend(self._broker.turn.deaths)
        self._broker.history.add(self._moment, figures, LONG)
        turn = self._broker.turn
        minute = self._moment // MINUTE
        if minute != turn.minute:
            turn.minute = minute
            turn.minutes.add(minute, figures, MINUTES)

    def _look_at_exchanges(self, vhost: VirtualHost) -> i64:
        """Sample the exchanges; the number of messages that they routed to queues."""
        routed: i64 = 0
        for exchange in vhost.exchanges.values():
            traffic = exchange.traffic
            if traffic.published > 0:
                traffic.history.add(self._moment, traffic.figures(), self._rows_max)
                routed += traffic.routed
        return routed


@final
class _Sum:
    """The sum of the counts of several channels or queues."""

    def __init__(self) -> None:
        self.traffic = Traffic()
        self.ready: i64 = 0
        self.unacked: i64 = 0

    def figures(self) -> list[int]:
        figures = self.traffic.figures()
        figures.append(int(self.ready))
        figures.append(int(self.unacked))
        return figures
