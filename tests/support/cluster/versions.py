"""Makes a node of a `MemoryCluster` announce another release."""

from __future__ import annotations


def run_version(cluster, node, version, away_s=1.0):
    """Restart a node with another version of the broker."""
    cluster.nodes[node].stop()
    cluster.advance(away_s)
    cluster.nodes[node].start()
    cluster.nodes[node].node.cluster.version = version
    cluster.advance(5.0)
