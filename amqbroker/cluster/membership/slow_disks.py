"""Detects that the local disk is slow, and tracks which other nodes have reported a slow disk.

Each node times its own journal writes, so a slow network or a busy process is not blamed on a disk.
These absolute limits also work where no member can be demoted (laggards.py): with two nodes or two
replicas, and without ZooKeeper.

    FAST --one write of 0.5 s--> SUSPECT --two writes of 1 s--> SLOW

While any member's disk is not FAST, every node confirms publishes queue by queue
(clients/queue_acks.py). The same applies while a member is silent, because a node that writes on
its event loop cannot report until the write ends. A SLOW node's mirrors become standbys, like those
of a demoted one (replication/leader.py).

A disk is FAST again after 10 s without a long write. A SLOW disk may have nothing to write, so it
is tested with probes.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import pack_integers
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.runtime import log
from amqbroker.store.journal.journal import Journal
from amqbroker.store.journal.local_records import write_local_record

# The speeds of a disk, as sent in DISK_SPEED.
FAST: Final = 0
SUSPECT: Final = 1
SLOW: Final = 2

SUSPECT_WRITE_S: Final = 0.5
SLOW_WRITE_S: Final = 1.0
# The number of slow writes that make a disk SLOW. A single pause is not worth losing a replica.
SLOW_WRITE_COUNT: Final = 2
# The time without a long write after which a disk is FAST again.
RECOVERY_S: Final = 10.0
PROBE_INTERVAL_S: Final = 2.0
# A probe deletes this record, which never exists. That costs a sync and leaves nothing behind.
PROBE_RECORD: Final = "disk.probe"
# A longer gap between two ticks is a pause of the process, during which the write may have ended.
TICK_GAP_MAX_S: Final = 0.25
# A peer that sends nothing for this long has missed a heartbeat.
SILENCE_S: Final = 0.75
# The time that a peer needs after a silence to time its next write and report it.
REPORT_S: Final = 1.0


@final
class DiskTimer:
    """Classifies the local disk by watching the journal at every tick, at no cost per write."""

    def __init__(self, journal: Journal, now: float) -> None:
        self.speed = FAST
        self._journal = journal
        self._ticked_at = now
        # The synced position during the write that is being timed, or -1 if there is no write.
        self._synced_position: i64 = -1
        # How long the current write has taken so far.
        self.write_s = 0.0
        self._slow_write_count = 0
        self._long_write_at = now
        self._probed_at = now

    def tick(self, now: float) -> None:
        """Update `speed`."""
        before = self.write_s
        self._time_write(now)
        if self.write_s >= SUSPECT_WRITE_S:
            self._long_write_at = now
            if before < SLOW_WRITE_S <= self.write_s:
                self._slow_write_count += 1
            self.speed = SUSPECT if self._slow_write_count < SLOW_WRITE_COUNT else SLOW
        elif now - self._long_write_at >= RECOVERY_S:
            self.speed, self._slow_write_count = FAST, 0
        elif self.speed == SLOW and now - max(self._probed_at, self._long_write_at) >= (
            PROBE_INTERVAL_S
        ):
            self._probed_at = now
            write_local_record(self._journal, PROBE_RECORD, None)

    def _time_write(self, now: float) -> None:
        journal = self._journal
        # A full or failed disk is reported in other ways.
        is_writing = not (journal.is_idle() or journal.is_disk_full() or journal.broken)
        if is_writing and journal.synced_position == self._synced_position:
            self.write_s += min(now - self._ticked_at, TICK_GAP_MAX_S)
        else:
            self.write_s = 0.0
        self._synced_position = journal.synced_position if is_writing else -1
        self._ticked_at = now


@final
class SlowDisks:
    """The disk speeds of this node and of the connected peers."""

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self.timer = DiskTimer(broker.journal, broker.now)
        # The speed of each node whose disk is not FAST.
        self._speeds: dict[str, int] = {}
        self._silence_at = broker.now - REPORT_S
        # The nodes whose disks are SLOW.
        self.slow_nodes: frozenset[str] = frozenset()

    def tick(self, now: float) -> None:
        """Time the local disk, and tell all peers if its speed has changed."""
        nodes = self._nodes
        for node in nodes.members():
            peer = nodes.connections.get(node)
            # Without ZooKeeper, a member can stay disconnected for any length of time.
            is_lost = nodes.is_ready and not nodes.is_up(node)
            if is_lost or (peer is not None and now - peer.last_received_at > SILENCE_S):
                self._silence_at = now
        self.timer.tick(now)
        if self.timer.speed != self._speeds.get(self._nodes.own_id, FAST):
            self.update(self._nodes.own_id, self.timer.speed)
            for connection in self._nodes.connections.values():
                connection.send(protocol.DISK_SPEED, pack_integers(self.timer.speed))

    def send_to(self, connection: PeerLink) -> None:
        """Tell a newly connected peer if the local disk is not fast."""
        if self.timer.speed != FAST:
            connection.send(protocol.DISK_SPEED, pack_integers(self.timer.speed))

    def may_delay_confirms(self) -> bool:
        """Return whether the disk of any member is, or may be, slow."""
        if self._broker.now - self._silence_at < REPORT_S:
            return True
        return any(self._nodes.is_member(node) for node in self._speeds)

    def update(self, node: str, speed: int) -> None:
        """Record the speed of a node's disk, and log when it becomes slow or recovers."""
        was_slow = node in self.slow_nodes
        self._set_speed(node, speed)
        disk = f"the disk of node {self._nodes.name_of(node)}"
        if speed == SLOW and not was_slow:
            self._broker.log(
                log.WARNING,
                f"{disk} is slow: its writes take more than {SLOW_WRITE_S:.0f} s. Its mirrors "
                "leave the in-sync set of each queue that has enough other replicas",
                event="disk_slow",
            )
        elif speed != SLOW and was_slow:
            self._broker.log(log.INFO, f"{disk} is fast again", event="disk_fast")

    def connection_lost(self, node: str) -> None:
        """Forget the speed of a disconnected peer's disk."""
        self._set_speed(node, FAST)

    def _set_speed(self, node: str, speed: int) -> None:
        if speed == FAST:
            self._speeds.pop(node, None)
        else:
            self._speeds[node] = speed
        self.slow_nodes = frozenset([each for each in self._speeds if self._speeds[each] == SLOW])
