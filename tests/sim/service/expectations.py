"""Decides which queues the cluster could serve, once the faults have stopped changing.

The rules follow promise 4 of docs/GUARANTEES.md and the witnesses of docs/RECOVERY.md. They ask the
nodes only where the data is, and never whether a queue works or why it waits.
"""

from itertools import combinations

from tests.support.cluster.replicas import complete_replicas


class Expectations:
    def __init__(self, cluster):
        self._cluster = cluster
        # The processes that are known to have the definitions (None), or the messages of a queue.
        # A process is (node name, life). Any other has restarted, and needs a witness.
        self._verified = {}
        # The (node name, queue) pairs for which the node's disk may be too small.
        self.cramped = set()

    def on_served(self, queue):
        """Record that a queue has just confirmed a message, which verifies its replicas."""
        register = self._cluster.register
        self._verified[None] = self._processes(register.members)
        self._verified[queue] = self._processes(self._holders(queue))

    def _processes(self, names):
        return {(name, self._cluster.nodes[name].life) for name in names}

    def _is_connected(self, *names):
        return not any(frozenset(pair) in self._cluster.cuts for pair in combinations(names, 2))

    def healthy(self):
        """Return the names of the running nodes with a fast disk that reach the other members."""
        cluster = self._cluster
        names = {node.name for node in cluster.up()} - cluster.lagging - cluster.without_register
        if cluster.register_is_away:
            return names
        members = cluster.register.members
        return {name for name in names if all(self._is_connected(name, each) for each in members)}

    def _newest(self, queue):
        found = [each.queues().get(queue) for each in self._cluster.nodes.values()]
        found = [each for each in found if each is not None]
        return max(found, key=lambda e: e.placement.version if e.placement else 0, default=None)

    def _holders(self, queue):
        """Return the nodes that have every confirmed message of a queue."""
        found = self._newest(queue)
        if found is None or found.placement is None:
            return set() if found is None else {found.leader}
        return complete_replicas(self._cluster, found.placement)

    def _has_source(self, subject, holders):
        holders = set(holders) & self.healthy()
        return len(holders) >= 2 or bool(
            self._processes(holders) & self._verified.get(subject, set())
        )

    def has_definitions(self):
        """Return whether the healthy nodes can have a controller."""
        cluster, register = self._cluster, self._cluster.register
        if not cluster.register_is_away:
            return self._has_source(None, register.members.keys() - set(register.demoted))
        # Without ZooKeeper, nobody can replace or remove a member.
        members = register.members.keys()
        return (
            members <= self.healthy()
            and self._processes(members) <= self._verified.get(None, set())
            and all(self._is_connected(register.controller, each) for each in members)
        )

    def can_deliver(self, node, queue):
        """Return whether a client of `node` could publish without confirms, and consume."""
        if node.name not in self.healthy() or not self.has_definitions():
            return False
        holders = self._holders(queue)
        if not self._cluster.register_is_away:
            return self._has_source(queue, holders)
        found = self._newest(queue)
        if found is None or node.name not in self._cluster.register.members:
            return False
        needed = {node.name, *(found.placement.in_sync if found.placement else ())}
        return self._processes(holders) <= self._verified.get(queue, set()) and all(
            self._is_connected(found.leader, each) for each in needed
        )

    def can_confirm(self, node, queue):
        """Return whether there is also a second disk, which need not have a replica yet."""
        if not self.can_deliver(node, queue):
            return False
        holders, placement = self._holders(queue), self._newest(queue).placement
        disks = holders if self._cluster.register_is_away else self.healthy()
        # A queue that has never had three replicas must not depend on a node that lacks room.
        if placement is not None and placement.peak_in_sync >= 3:
            disks = {each for each in disks if each in holders or (each, queue) not in self.cramped}
        return len(disks) >= 2

    def describe(self, queue):
        found = self._newest(queue)
        placement = found and found.placement
        where = f"led by {found.leader}" if found else "which no node has"
        if placement:
            replicas, in_sync = (
                "".join(sorted(e)) for e in (placement.replicas, placement.in_sync)
            )
            where += f", on {replicas}, in sync on {in_sync}"
        return f"'{queue}' ({where}; healthy: {''.join(sorted(self.healthy()))})"
