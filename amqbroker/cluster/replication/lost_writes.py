"""Tells the operator when a disk has lost writes without a trace.

The cluster survives such a disk without recognising it (succession.py), but the disk should be
replaced, and its unreplicated queues have lost messages. Journal blocks are numbered consecutively,
so each node tells its peers the last block that it has synced. They remember the number, and remind
the node of it when they reconnect. A journal that ended earlier at startup has lost synced blocks.
"""

from typing import Final, final

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.core.broker import Broker
from amqbroker.runtime import log
from amqbroker.store.journal.local_records import local_key, write_local_record

# The name of the node-local record with the peers' numbers, which thus survive a total outage.
RECORD_NAME: Final = "cluster.blocks"
# The record is rewritten at most once per this many local blocks, so that it adds few writes.
BLOCKS_PER_RECORD: Final = 16


@final
class LostWrites:
    """The last synced journal block of this node and of each peer."""

    def __init__(self, broker: Broker, nodes: Nodes, recovered_block: int) -> None:
        self._broker = broker
        self._nodes = nodes
        self._recovered_block = recovered_block
        self.synced_block = recovered_block
        self._announced_block = recovered_block
        self._recorded_at_block = recovered_block
        # Whether the operator already knows that this journal has lost data.
        self._is_reported = nodes.election.witnesses.has_journal_damage
        # The (incarnation, last synced block) of each peer.
        self._peer_blocks: dict[str, tuple[int, int]] = {}
        unpacker = Unpacker(broker.journal.definitions.get(local_key(RECORD_NAME), b""))
        while unpacker.has_more():
            node, incarnation = unpacker.text(), unpacker.number()
            self._peer_blocks[node] = (incarnation, unpacker.number())

    def tick(self) -> None:
        """Announce this node's progress, and record that of the peers."""
        if self.synced_block == self._announced_block:
            return
        self._announced_block = self.synced_block
        for connection in self._nodes.connections.values():
            connection.send_later(protocol.SYNCED_BLOCK, pack_integers(self.synced_block))
        if self.synced_block - self._recorded_at_block >= BLOCKS_PER_RECORD:
            self._recorded_at_block = self.synced_block
            packer = Packer()
            for node, (incarnation, block) in self._peer_blocks.items():
                packer.text(node)
                packer.number(incarnation)
                packer.number(block)
            write_local_record(self._broker.journal, RECORD_NAME, packer.take(), can_wait=True)

    def on_synced_block(self, node: str, unpacker: Unpacker) -> None:
        """Remember the last block that a peer has synced."""
        self._peer_blocks[node] = (self._nodes.incarnation_of(node), unpacker.number())

    def remind(self, connection: PeerLink) -> None:
        """Tell a peer that has restarted how far its journal reached before."""
        incarnation, block = self._peer_blocks.get(connection.id, (0, 0))
        if block > 0 and incarnation != self._nodes.incarnation_of(connection.id):
            connection.send(protocol.EARLIER_BLOCK, pack_integers(block))

    def on_earlier_block(self, node: str, unpacker: Unpacker) -> None:
        """Report a loss if a peer remembers a block that the journal did not have at startup."""
        block = unpacker.number()
        if block <= self._recovered_block or self._is_reported:
            return
        self._is_reported = True
        for line in self._broker.all_lines():
            if line.queue.placement is None:
                # The recovered horizon may be out of date.
                line.mark_all_redelivered()
        self._broker.context.damage.found_count += 1
        self._broker.log(
            log.ERROR,
            f"the journal ended with block {self._recovered_block} at startup, but this node had "
            f"told node '{self._nodes.name_of(node)}' that block {block} was synced: the disk has "
            "lost writes, or the data directory was reverted. Unreplicated queues have lost their "
            "latest changes. Replicated queues are repaired from the other nodes, unless this node "
            "has continued alone: in that case the other nodes set their newer data aside",
            event="damage_found",
        )
