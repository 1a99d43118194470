"""A hash of all network traffic between the nodes of a run, and of all their disk writes.

For a given seed it is the same in the interpreted and compiled builds, and changes only if the
behaviour of a node changes.
"""

from contextlib import contextmanager
from hashlib import blake2b
from unittest.mock import patch

from tests.sim import members
from tests.support.cluster.memory import MemoryCluster
from tests.support.transports import MemoryDisk


@contextmanager
def listening():
    """Yield a hash object that accumulates all packets and disk writes until the block exits."""
    heard = blake2b(digest_size=8)

    def hear_packets(owner):
        packets_of = owner.packets_of

        def packets(self, node):
            found = packets_of(self, node)
            for peer, packet in found:
                heard.update(f"{node.name} to {peer}: {len(packet)} ".encode() + packet)
            return found

        return patch.object(owner, "packets_of", packets)

    def hear_batches(owner):
        write = owner.write

        def hear(self, batch):
            parts = [*batch.chunks, *(chunk for each in batch.segments for chunk in each.chunks)]
            heard.update(b"disk: " + b"".join(parts))
            return write(self, batch)

        return patch.object(owner, "write", hear)

    with (
        hear_packets(MemoryCluster),
        hear_packets(members.World),
        hear_batches(MemoryDisk),
        hear_batches(members.Node),
    ):
        yield heard
