"""Samples the node's counters, from which rates and charts are computed.

Every SAMPLE_S seconds the I/O layer creates a `SamplingPass` and runs it in small steps, so that it
does not delay clients. A pass skips the queues that have not changed (queues/statistics/totals.py).
It visits the unacknowledged messages of a holder in slices, because a channel may have millions.
"""

from collections.abc import Iterator
from typing import Final, final

from mypy_extensions import i64

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.message import ON_REMOTE_NODE
from amqbroker.queues.diagnosis.public import Failures, Holds
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import ALL
from amqbroker.queues.statistics.stored import sample_ages, save_ledger
from amqbroker.queues.unacked import Holder
from amqbroker.queues.waiting_messages import WaitingMessages
from amqbroker.runtime.traffic import (
    SAMPLE_INTERVAL_S,
    SAMPLES_DEFAULT,
    SAMPLES_MAX,
    SAMPLES_MIN,
    Traffic,
)
from amqbroker.sessions.client import Client
from amqbroker.sessions.monitoring.old_deliveries import DELIVERIES_PER_SLICE, OldDeliveries
from amqbroker.sessions.registry import registry_of

# The limit on the number of samples kept across all objects.
TOTAL_SAMPLES_MAX: Final = 200_000
# Objects keep more than SAMPLES_DEFAULT samples each only if the total stays below this limit.
EXTENDED_SAMPLES_MAX: Final = 50_000
# The number of samples kept for each virtual host and for the node: one hour's worth.
SAMPLES_PER_HOUR: Final = 721
# The number of sampling intervals in a minute.
SAMPLES_PER_MINUTE: Final = 60 // SAMPLE_INTERVAL_S
# The number of per-minute samples kept for the node: one day's worth.
MINUTE_SAMPLES_MAX: Final = 1441


def samples_per_object(object_count: int) -> int:
    """Return how many samples to keep per object when there are `object_count` objects."""
    if object_count * SAMPLES_DEFAULT < EXTENDED_SAMPLES_MAX:
        return min(SAMPLES_MAX, EXTENDED_SAMPLES_MAX // max(1, object_count))
    return max(SAMPLES_MIN, min(SAMPLES_DEFAULT, TOTAL_SAMPLES_MAX // object_count))


@final
class SamplingPass:
    """One sampling pass over the changed queues, the clients and the exchanges of a node."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        context = broker.context
        context.sample_number = max(
            context.sample_number + 1, broker.wall_ms() // (SAMPLE_INTERVAL_S * 1000)
        )
        context.sampled_at = broker.now
        for drops in context.ledger.all_drops():
            drops.review(context)
        self._sample_number = context.sample_number
        self._queues = context.census.queues_to_sample()
        self._clients = list(registry_of(broker).clients.values())
        self._holders = broker.holders()
        self._old_deliveries = OldDeliveries()
        # The remaining entries of the holder that is being scanned.
        self._slices: Iterator[list[QueueEntry]] | None = None
        # The index of the oldest unacknowledged message in each line, keyed by line id.
        self._oldest_unacked_indexes: dict[int, int] = {}
        self._totals: dict[str, _Totals] = {name: _Totals() for name in broker.vhosts}
        # Idle queues count too, because they keep their samples.
        queue_count = sum([len(vhost.queues) for vhost in broker.vhosts.values()])
        object_count = queue_count + 2 * len(self._clients)
        self._samples_max: i64 = samples_per_object(object_count)

    def step(self, count: int = 1) -> bool:
        """Visit `count` more objects. Return False once the pass is complete.

        Each unacknowledged message counts as an object, but a slice of them is not divided.
        """
        while count > 0:
            count -= 1
            if self._holders or self._slices is not None:
                count -= self._scan_next_slice()
            elif self._queues:
                self._sample_queue(self._queues.pop())
            elif self._clients:
                self._sample_client(self._clients.pop())
            elif self._old_deliveries.channels:
                self._old_deliveries.step(self._broker.now)
                count -= DELIVERIES_PER_SLICE
            else:
                self._finish()
                return False
        return True

    def _scan_next_slice(self) -> int:
        """Update the oldest unacknowledged index of each line from some entries of a holder.

        Return the number of entries scanned.
        """
        if self._slices is None:
            self._slices = unacknowledged_slices(self._holders.pop())
        entries = next(self._slices, None)
        if entries is None:
            self._slices = None
            return 0
        oldest = self._oldest_unacked_indexes
        line_id: i64 = -1
        lowest: i64 = ALL
        for entry in entries:
            if entry.queue_id != line_id:
                line_id = entry.queue_id
                lowest = oldest.get(line_id, ALL)
            if entry.index < lowest and entry.file != ON_REMOTE_NODE:
                lowest = entry.index
                oldest[line_id] = lowest
        return len(entries)

    def _sample_queue(self, queue: Queue) -> None:
        if queue.deleted:
            return
        census = queue.context.census
        if not queue.is_served():
            census.sampled(queue, False, False)
            return
        values = queue.traffic.counters()
        values.append(int(queue.ready_count()))
        values.append(int(queue.unacked_messages()))
        is_active = queue.traffic.history.add(self._sample_number, values, self._samples_max)
        needs_another = queue.consumers.sample(self._broker.now)
        for line in queue.lines():
            sample_ages(line, self._oldest_unacked_indexes.get(line.id, ALL))
        save_ledger(queue)
        if (holds := queue.find(Holds)) is not None:
            holds.review(self._broker.now, queue.traffic.acknowledged)
        if (failures := queue.find(Failures)) is not None:
            failures.review()
        census.sampled(queue, is_active, needs_another or queue.find(Failures) is not None)

    def _sample_client(self, client: Client) -> None:
        for channel in client.channels.values():
            channel.sample_delivery_ages(self._broker.now)
            self._old_deliveries.add(channel, self._broker.now)
        if client.proxy_for:
            # A remote client's traffic is counted on the node that the client is connected to.
            return
        byte_counters = client.byte_counters
        byte_counters.history.add(
            self._sample_number,
            [int(byte_counters.bytes_received), int(byte_counters.bytes_sent)],
            self._samples_max,
        )
        totals = self._totals.get(client.vhost_name)
        for channel in client.channels.values():
            traffic = channel.current_traffic()
            traffic.history.add(self._sample_number, traffic.counters(), self._samples_max)
            if totals is not None:
                totals.traffic.add(traffic)

    def _finish(self) -> None:
        """Record the totals for each virtual host and for the node."""
        node_totals = _Totals()
        census = self._broker.context.census
        census.forget_vhosts_except(list(self._broker.vhosts.values()))
        for name, totals in self._totals.items():
            vhost = self._broker.vhosts.get(name)
            if vhost is None:
                continue
            queues = census.totals([vhost])
            totals.ready = queues["messages_ready"]
            totals.unacked = queues["messages_unacknowledged"]
            totals.traffic.add(vhost.traffic)
            totals.traffic.routed += self._sample_exchanges(vhost)
            vhost.traffic.history.add(self._sample_number, totals.values(), SAMPLES_PER_HOUR)
            node_totals.traffic.add(totals.traffic)
            node_totals.ready += totals.ready
            node_totals.unacked += totals.unacked
        values = node_totals.values()
        values.extend(self._broker.churn.counters())
        values.extend(self._broker.context.dead_letters.totals)
        self._broker.history.add(self._sample_number, values, SAMPLES_PER_HOUR)
        context = self._broker.context
        minute = self._sample_number // SAMPLES_PER_MINUTE
        if minute != context.minute:
            context.minute = minute
            context.minute_history.add(minute, values, MINUTE_SAMPLES_MAX)

    def _sample_exchanges(self, vhost: VirtualHost) -> i64:
        """Sample the exchanges, and return the number of messages they have routed to queues."""
        routed: i64 = 0
        for exchange in vhost.exchanges.values():
            traffic = exchange.traffic
            if traffic.published > 0:
                traffic.history.add(self._sample_number, traffic.counters(), self._samples_max)
                routed += traffic.routed
        return routed


@final
class _Totals:
    """The combined counters of several channels or queues."""

    def __init__(self) -> None:
        self.traffic = Traffic()
        self.ready: i64 = 0
        self.unacked: i64 = 0

    def values(self) -> list[int]:
        values = self.traffic.counters()
        values.append(int(self.ready))
        values.append(int(self.unacked))
        return values


def unacknowledged_slices(holder: Holder) -> Iterator[list[QueueEntry]]:
    """Return a holder's unacknowledged entries, which may include those of other nodes' queues.

    The caller may let turns pass between two slices. Deliveries after the first slice are omitted.
    """
    return iter(()) if isinstance(holder, WaitingMessages) else holder.held_slices()
