"""The work that a node does for all the queues that it leads, a few queues per turn (pace.py).

When a peer connection breaks, a queue keeps its mirror on that connection until its turn comes, as
if it had not noticed the loss yet. Meanwhile confirms keep waiting for the lost connection
(`Nodes.lost_connections`), which acknowledges nothing more.
"""

from typing import final

from amqbroker.cluster.replication.leader import QueueLeader, QueueLeaders
from amqbroker.core.broker import Broker


@final
class LeaderUpkeep:
    """Adapts the locally led queues to lost connections and slow disks, and restores their
    mirrors.
    """

    def __init__(self, broker: Broker, leaders: QueueLeaders) -> None:
        self._broker = broker
        self._leaders = leaders
        self._nodes = leaders.nodes
        # The backlogs, of queue ids.
        self._to_disconnect: dict[int, None] = {}
        self._to_refresh: dict[int, None] = {}
        self._to_tick: dict[int, None] = {}

    def connection_lost(self) -> None:
        """Remove the disconnected nodes from the mirrors of all queues."""
        self._to_disconnect.update(dict.fromkeys(self._leaders.queues))
        self._remove_disconnected_mirrors()

    def connection_established(self) -> None:
        """Resume the periodic work of the queues that were waiting for a node."""
        for led in self._leaders.under_replicated_queues.values():
            led.awaits_connection = False

    def set_slow_nodes(self, slow: frozenset[str], demoted: frozenset[str]) -> None:
        """Record the nodes with slow disks and the demoted ones, and reconsider all mirrors."""
        leaders = self._leaders
        if slow != leaders.slow_nodes or demoted != leaders.demoted_nodes:
            leaders.slow_nodes, leaders.demoted_nodes = slow, demoted
            self._to_refresh.update(dict.fromkeys(leaders.queues))
            self._refresh_queues()

    def tick(self) -> None:
        """Continue synchronizing the mirrors of under-replicated queues."""
        rate = self._broker.config.cluster.rebalance_bytes_per_second
        self._leaders.catch_ups.refill(self._broker.now, rate)
        for queue_id, led in self._leaders.under_replicated_queues.items():
            if not led.awaits_connection:
                self._to_tick[queue_id] = None
        self._tick_queues()

    def resume(self) -> None:
        """Continue with the backlogs."""
        if self._to_disconnect:
            self._remove_disconnected_mirrors()
        if self._to_refresh:
            self._refresh_queues()
        if self._to_tick:
            self._tick_queues()

    def _take_batch(self, backlog: dict[int, None]) -> list[QueueLeader]:
        found: list[QueueLeader] = []
        for queue_id in self._nodes.pace.next_batch(backlog):
            del backlog[queue_id]
            led = self._leaders.queues.get(queue_id)
            if led is not None:
                found.append(led)
        return found

    def _remove_disconnected_mirrors(self) -> None:
        for led in self._take_batch(self._to_disconnect):
            for node, mirror in list(led.mirrors.items()):
                if mirror.connection is not self._nodes.connections.get(node):
                    led.remove_mirror(node)
        if not self._to_disconnect:
            self._nodes.lost_connections = []

    def _refresh_queues(self) -> None:
        for led in self._take_batch(self._to_refresh):
            led.refresh()
            self._to_tick[led.queue.id] = None

    def _tick_queues(self) -> None:
        if self._to_disconnect:
            # A mirror on a lost connection must not be proposed as in sync.
            return
        for led in self._take_batch(self._to_tick):
            led.awaits_connection = not led.tick(self._broker.now)
