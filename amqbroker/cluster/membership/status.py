"""The status that each node broadcasts: alarms, connection counts, drain state and queue counts.

Nodes exchange statuses directly, without the controller, to enforce alarms and limits cluster-wide.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.store.journal.batch import Batch

# The interval between recounts of the queues that this node leads. Counting takes about a
# microsecond per queue.
RECOUNT_INTERVAL_S: Final = 1.0


@final
class Status:
    """The most recently reported status of one node."""

    def __init__(self) -> None:
        self.memory_is_low = False
        self.disk_is_low = False
        self.is_draining = False
        # Whether the node's disk has not completed a write for several seconds.
        self.disk_hangs = False
        self.leader_count = 0
        # The number of under-replicated queues that the node leads.
        self.under_replicated_count = 0
        # The connection count of each virtual host.
        self.connections_by_vhost: dict[str, int] = {}
        # The (connection count, channel count) of each user.
        self.counts_by_user: dict[str, tuple[int, int]] = {}

    def pack(self) -> bytes:
        """Encode the status as the body of a STATUS message."""
        packer = Packer()
        packer.number(int(self.memory_is_low))
        packer.number(int(self.disk_is_low))
        packer.number(int(self.is_draining))
        packer.number(int(self.disk_hangs))
        packer.number(self.leader_count)
        packer.number(self.under_replicated_count)
        packer.number(len(self.connections_by_vhost))
        for name, count in self.connections_by_vhost.items():
            packer.text(name)
            packer.number(count)
        for name, (connections, channels) in self.counts_by_user.items():
            packer.text(name)
            packer.number(connections)
            packer.number(channels)
        return packer.take()


def read_status(body: bytes) -> Status:
    """Decode the body of a STATUS message. Raises PacketError."""
    unpacker = Unpacker(body)
    status = Status()
    status.memory_is_low = unpacker.number() != 0
    status.disk_is_low = unpacker.number() != 0
    status.is_draining = unpacker.number() != 0
    status.disk_hangs = unpacker.number() != 0
    status.leader_count = unpacker.number()
    status.under_replicated_count = unpacker.number()
    for _ in range(unpacker.number()):
        name = unpacker.text()
        status.connections_by_vhost[name] = unpacker.number()
    while unpacker.has_more():
        name = unpacker.text()
        connections = unpacker.number()
        status.counts_by_user[name] = (connections, unpacker.number())
    return status


def local_status(broker: Broker, is_draining: bool) -> Status:
    """Return the local broker's status, without the queue counts."""
    status = Status()
    status.memory_is_low = broker.alarms.memory_is_low
    status.disk_is_low = broker.alarms.is_disk_low_or_full()
    status.is_draining = is_draining
    for vhost in broker.vhosts.values():
        if vhost.connections:
            status.connections_by_vhost[vhost.name] = vhost.connections
    for user in broker.users.users.values():
        if user.connections:
            status.counts_by_user[user.name] = (user.connections, user.channels)
    return status


def apply_statuses(
    broker: Broker, by_name: dict[str, Status], non_members: dict[str, Status]
) -> None:
    """Apply the alarms and connection counts of other nodes to the local broker.

    Alarms on `non_members` block no publishers. Their disk alarms are recorded separately, because
    clients may be waiting for those nodes to rejoin.
    """
    alarms = broker.alarms
    alarms.nodes_low_on_memory = [name for name, status in by_name.items() if status.memory_is_low]
    alarms.nodes_low_on_disk = [name for name, status in by_name.items() if status.disk_is_low]
    alarms.nodes_unable_to_write = [
        name for name in alarms.nodes_low_on_disk if by_name[name].disk_hangs
    ]
    excluded = [name for name, status in non_members.items() if status.disk_is_low]
    if excluded != alarms.excluded_nodes_low_on_disk:
        alarms.excluded_nodes_low_on_disk = excluded
        alarms.needs_notification = True
    broker.alarms_changed()
    known = list(by_name.values())
    for vhost in broker.vhosts.values():
        vhost.remote_connections = sum(
            status.connections_by_vhost.get(vhost.name, 0) for status in known
        )
    for user in broker.users.users.values():
        counts = [status.counts_by_user.get(user.name, (0, 0)) for status in known]
        user.remote_connections = sum(connections for connections, _ in counts)
        user.remote_channels = sum(channels for _, channels in counts)


@final
class StatusExchange:
    """Broadcasts the local status and tracks the statuses of other nodes."""

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self._statuses_by_node: dict[str, Status] = {}
        self._last_sent_status = b""
        # The journal's synced position at the last check for a hung disk.
        self._last_synced_position: i64 = 0
        # The batch in flight, and its finished steps at the last check.
        self.batch: Batch | None = None
        self._last_finished_steps: i64 = 0
        self._disk_progress_at = broker.now
        self._not_copying_at = broker.now
        # The queue counts are cached, and refreshed every `RECOUNT_INTERVAL_S`.
        self._leader_count = 0
        self._under_replicated_count = 0
        self._counted_at = broker.now

    def status_of(self, node: str) -> Status:
        """Return a node's last reported status, or an empty status if there is none."""
        return self._statuses_by_node.get(node) or Status()

    def broadcast(self, *, is_draining: bool, under_replicated: int) -> None:
        """Broadcast the local status if it has changed.

        `under_replicated` is the number of under-replicated queues that this node leads.
        """
        status = local_status(self._broker, is_draining)
        status.disk_hangs = self._disk_hangs()
        if self._broker.now - self._counted_at >= RECOUNT_INTERVAL_S:
            self._counted_at = self._broker.now
            queues = self._broker.queues_by_id.values()
            self._leader_count = sum(queue.is_served() for queue in queues)
            self._under_replicated_count = under_replicated
        status.leader_count = self._leader_count
        status.under_replicated_count = self._under_replicated_count
        self._statuses_by_node[self._nodes.own_id] = status
        encoded = status.pack()
        if encoded != self._last_sent_status:
            self._last_sent_status = encoded
            for connection in self._nodes.connections.values():
                connection.send(protocol.STATUS, encoded)

    def send_to(self, connection: PeerLink) -> None:
        """Send the local status to a newly connected peer."""
        if self._last_sent_status:
            connection.send(protocol.STATUS, self._last_sent_status)

    def _disk_hangs(self) -> bool:
        """Return whether the local disk has failed, or has been stalled or full for so long that
        this node is considered failed.
        """
        journal, now = self._broker.journal, self._nodes.election.running_time(self._broker.now)
        is_idle = journal.is_idle() and not journal.is_disk_full()
        steps: i64 = 0 if self.batch is None else self.batch.finished_steps
        has_advanced = steps > self._last_finished_steps and not journal.is_disk_full()
        self._last_finished_steps = steps
        if is_idle or has_advanced or journal.synced_position != self._last_synced_position:
            self._last_synced_position = journal.synced_position
            self._disk_progress_at = now
        if not self._broker.context.damage.set_aside_reason:
            self._not_copying_at = now
        # A node stores nothing new while it sets its data aside.
        stalled_s = now - min(self._disk_progress_at, self._not_copying_at)
        hangs = journal.broken or stalled_s > FAILURE_TIMEOUT_S
        self._nodes.election.disk_hangs = hangs
        return hangs

    def update(self, node: str, status: Status | None) -> None:
        """Record a peer's status, or forget it if `status` is None."""
        if status is None:
            self._statuses_by_node.pop(node, None)
        else:
            self._statuses_by_node[node] = status
        self._nodes.election.set_disk_hangs(node, status is not None and status.disk_hangs)
        self.apply()

    def apply(self) -> None:
        """Apply the alarms and connection counts of the other members to the local broker."""
        nodes = self._nodes
        members: dict[str, Status] = {}
        non_members: dict[str, Status] = {}
        for node, status in self._statuses_by_node.items():
            if node != nodes.own_id:
                (members if nodes.is_member(node) else non_members)[nodes.name_of(node)] = status
        apply_statuses(self._broker, members, non_members)
