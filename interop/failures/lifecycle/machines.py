"""The steps that add, lose, replace and remove machines."""

from __future__ import annotations

from typing import Final

from interop.failures.lifecycle.cluster import Cluster

# The zone of each node with which the cluster starts.
FIRST_NODES: Final = {"a": "east", "b": "west", "c": "north"}


def grow(cluster: Cluster) -> None:
    """Add a second node to each zone."""
    for name, zone in zip("def", FIRST_NODES.values(), strict=True):
        cluster.add(name, zone)
