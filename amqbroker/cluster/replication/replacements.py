"""Lets a node that has inherited another node's data take that node's place.

A node inherits data when it is restored from a backup, or starts without its file `node.id` for
another reason. The node joins as a new member, because the cluster relies on the full contents of
the old disk, but it remembers its former ids. If the original disk is lost, the new member replaces
the former node, since it has the only remaining messages. When the whole cluster is restored, all
original disks are assumed to be lost, and a queue waits briefly for the backups of all its in-sync
replicas, so that the newest one leads. For a single node, an operator must declare the loss.
"""

from typing import Final, final

from amqbroker.cluster.definitions.log import Definitions
from amqbroker.cluster.membership.node_id import IDS_RECORD, encode_ids
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Member, Register
from amqbroker.cluster.transport.packing import Unpacker
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement, offset_of_time, offsets_from
from amqbroker.runtime import log

# The time for which a new controller waits for more restored nodes to join.
BACKUP_WAIT_S: Final = 15.0


def former_ids(
    definitions: Definitions, records: dict[str, bytes], me: Member, saved_register: Register | None
) -> list[str]:
    """Return the node ids that this data directory previously had, newest first. Also add the
    current id to the list on disk.
    """
    ids: list[str] = []
    if IDS_RECORD in records:
        unpacker = Unpacker(records[IDS_RECORD])
        while unpacker.has_more():
            ids.append(unpacker.text())
    elif saved_register is not None and not saved_register.lists_node(me.id):
        # Older releases did not record ids, so match by node name.
        ids = [member.id for member in saved_register.known_nodes() if member.name == me.name]
    former = [each for each in ids if each != me.id]
    if ids != [me.id, *former]:
        definitions.write_local_record(IDS_RECORD, encode_ids([me.id, *former]))
    return former


@final
class Replacements:
    """The controller's current mapping from lost nodes to their replacements."""

    def __init__(self, nodes: Nodes, *, may_wait: bool = False) -> None:
        self._nodes = nodes
        self.by_lost_node: dict[str, str] = {}
        election = nodes.election
        for node in nodes.members():
            if nodes.incarnation_of(node) != 0:
                for former in election.former_ids_of(node):
                    if election.is_lost(former):
                        self.by_lost_node.setdefault(former, node)
        superseded = [] if election.register is None else election.register.superseded
        joined = [nodes.name_of(node) for node in nodes.members() if nodes.incarnation_of(node)]
        # The lost nodes whose backups may still join.
        self.awaited_nodes = [
            node
            for node in nodes.absent_nodes()
            if may_wait
            and election.is_lost(node)
            and node not in self.by_lost_node
            and not (node in superseded and nodes.name_of(node) in joined)
        ]

    def retire_lost_nodes(self, broker: Broker) -> None:
        """Remove the lost nodes permanently, and log which node replaces each of them."""
        if self.awaited_nodes:
            # Placements still list these nodes. Without them, a waiting queue would count as lost.
            return
        name_of = self._nodes.name_of
        for lost, new in self.by_lost_node.items():
            if self._nodes.may_rejoin(lost):
                text = f"node '{name_of(new)}' has a backup of the lost node '{name_of(lost)}'"
                broker.log(log.INFO, f"{text} and replaces it")
                self._nodes.forget(lost)

    def updated_placement(self, queue: Queue, placement: Placement | None) -> Placement | None:
        """Return a queue's placement with lost nodes replaced, or None if it stays as it is."""
        by_lost_node = self.by_lost_node
        if not by_lost_node:
            return None
        if placement is None:
            new = by_lost_node.get(queue.leader, "")
            return single_replica_placement(new, self._nodes.incarnation_of(new)) if new else None
        if not any(node in by_lost_node for node in (*placement.replicas, *placement.in_sync)):
            return None
        in_sync = [node for node in placement.in_sync if not self._nodes.election.is_lost(node)]
        if not in_sync and any(node in self.awaited_nodes for node in placement.in_sync):
            return None
        # A backup lacks the newest messages, so a stream must not continue where the backup ends.
        offsets = placement.offsets
        if not in_sync:
            offsets = offsets_from(max(offsets.limit, offset_of_time(queue.context.system_ms())))
        # If an in-sync replica survives, the replacement catches up like any other mirror.
        in_sync = in_sync or _unique([by_lost_node.get(node, node) for node in placement.in_sync])
        replicas = _unique([by_lost_node.get(node, node) for node in placement.replicas])
        leader = by_lost_node.get(placement.leader, placement.leader)
        updated = Placement(
            placement.version + 1,
            placement.term,
            leader,
            # Use incarnation 0 for a replacement leader, because it has not started leading yet.
            placement.incarnation if leader == placement.leader else 0,
            in_sync,
            replicas,
            placement.peak_in_sync,
            offsets,
        )
        updated.recoveries = placement.recoveries
        return updated


def has_replica(nodes: Nodes, placement: Placement, node: str = "") -> bool:
    """Return whether a node, by default this one, is assigned a replica, or has inherited the data
    of an absent node that is assigned a replica.
    """
    node = node or nodes.own_id
    return node in placement.replicas or any(
        former in placement.replicas and not nodes.is_member(former)
        for former in nodes.election.former_ids_of(node)
    )


def single_replica_placement(node: str, incarnation: int) -> Placement:
    """Return the first placement for a queue whose only replica is on `node`."""
    return Placement(1, 1, node, incarnation, [node], [node])


def _unique(nodes: list[str]) -> list[str]:
    return list(dict.fromkeys(nodes))
