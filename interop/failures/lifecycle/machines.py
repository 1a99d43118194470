"""The steps that add, lose, replace and remove machines."""

import shutil
import signal
from collections import Counter
from typing import Final

from interop.failures.lifecycle.cluster import REPLICAS, Cluster
from interop.failures.machines import wait_for
from tests.support.polling import FailedError, wait_until

# The zone of each node with which the cluster starts.
FIRST_NODES: Final = {"a": "east", "b": "west", "c": "north"}


def grow(cluster: Cluster) -> None:
    """Add a second node to each zone."""
    for name, zone in zip("def", FIRST_NODES.values(), strict=True):
        cluster.add(name, zone)


def rebalance(cluster: Cluster) -> None:
    """Give the added nodes their share of the replicas."""
    cluster.ctl(min(cluster.nodes), "rebalance")
    cluster.wait_whole()
    counts = Counter(node for nodes in cluster.in_sync().values() for node in nodes)
    assert max(counts.values()) - min(counts[name] for name in cluster.nodes) <= 1, counts
    assert _uses_all_zones(cluster), cluster.in_sync()


def lose_zone(cluster: Cluster) -> None:
    """Lose the controller's zone until its replicas have been rebuilt, and then bring it back."""
    members = cluster.ask(min(cluster.nodes), "cluster_status")[0]["members"]
    (zone,) = [each["zone"] for each in members if each["controller"]]
    names = [name for name in cluster.nodes if cluster.machines[name].zone == zone]
    lost = [cluster.nodes.pop(name) for name in names]
    try:
        # A lost machine closes no connections, so the peers must notice its silence.
        survivor = cluster.nodes[min(cluster.nodes)]
        start = len(survivor.lines)
        for node in lost:
            node.send_signal(signal.SIGSTOP)
        survivor.expect_log(f"nodes of the cluster: {', '.join(sorted(cluster.nodes))};", start)
    finally:
        for node in lost:
            node.kill()
    cluster.wait_whole()
    for name in names:
        cluster.start(name)
    for name in names:
        cluster.wait_ready(name)
    wait_for(lambda: _uses_all_zones(cluster), "the replicas have moved back")


def replace_machines(cluster: Cluster) -> None:
    """Replace each machine with an empty one of another name, guided by the readiness probe."""
    first, *others = sorted(cluster.nodes)
    for name in (first, *others):
        _retire(cluster, name)
        # An orchestrator may omit this command. That costs a minute, so it is tried only once.
        if name != first:
            _forget(cluster, name)
        cluster.add(f"{name}2", cluster.machines[name].zone)
        in_sync = cluster.in_sync()
        assert all(len(nodes) >= REPLICAS for nodes in in_sync.values()), in_sync
    _forget(cluster, first)


def shrink(cluster: Cluster) -> None:
    """Remove nodes until each zone has one."""
    for name in sorted(cluster.nodes)[: -len(FIRST_NODES)]:
        _retire(cluster, name)
        _forget(cluster, name)
        cluster.wait_whole()
    assert _uses_all_zones(cluster), cluster.in_sync()


def _retire(cluster: Cluster, name: str) -> None:
    cluster.ctl(name, "drain")
    cluster.stop(name)
    shutil.rmtree(cluster.folder / name)


def _forget(cluster: Cluster, name: str) -> None:
    def is_forgotten() -> bool:
        try:
            cluster.ctl(min(cluster.nodes), "forget_cluster_node", name)
        except FailedError as error:
            # The stopped node may have been the controller.
            if "no controller at the moment" not in str(error):
                raise
            return False
        return True

    wait_until(is_forgotten, "the cluster has a controller")


def _uses_all_zones(cluster: Cluster) -> bool:
    zones = [[cluster.machines[node].zone for node in each] for each in cluster.in_sync().values()]
    return bool(zones) and all(sorted(each) == sorted(FIRST_NODES.values()) for each in zones)
