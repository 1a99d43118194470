"""The failures that runs with streams add to those in features/faults.py."""

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from tests.sim.features.faults import LONG_TICKS, TICKS, Faults


class StreamFaults(Faults):
    """The failures of one run with streams."""

    def full_disk(self):
        """A disk refuses all writes for a while."""
        self.count += 1
        node = self.victim()
        node.disk_is_full = True
        yield from self.wait(self.random.choice((0.5, 2.0, FAILURE_TIMEOUT_S + 1.0)))
        node.disk_is_full = False
        # The failure lasts until the node has retried its write.
        yield from self.wait_for(
            lambda: not node.node.broker.journal.is_disk_full(), 10.0, LONG_TICKS
        )

    def key_rotation(self):
        """A node gets a new encryption key, and rewrites its files."""
        node = self.victim()
        if node in self.cluster.up():
            node._disk.keys.rotate(node.node.broker.journal)
        yield from self.wait(0.3, TICKS)

    def take_over(self):
        """One node falls behind, all others die, and an operator makes that node continue alone."""
        survivor = self.victim() if self.random.random() < 0.5 else self.other_than(self.victim())
        others = [node for node in self.cluster.nodes.values() if node is not survivor]
        yield from self._fall_behind(survivor)
        for node in others:
            self.kill(node)
        self.cluster.begin(survivor)
        yield from self.wait(1.0)
        member = survivor.node.cluster
        while not member.nodes.is_controller:
            is_idle = member.election.register is not None and member.election.proposal is None
            if is_idle and member.commits.has_stored_all_definitions():
                self.run.forced()
                member.election.take_over(self.cluster.now)
            yield from self.wait(0.5)
        yield from self._let_lead_and_restart(survivor, others)

    def let_lead(self):
        """One replica of a stream falls behind, the others die, and an operator lets it lead."""
        stream = self.random.choice(self.run.work_queues)
        placement = self.run.leader_of(stream).node.broker.vhosts["/"].queues[stream.name].placement
        if placement is None:
            return
        replicas = [self.cluster.nodes[name] for name in placement.replicas]
        survivor = self.random.choice(replicas)
        others = [node for node in replicas if node is not survivor]
        yield from self._fall_behind(survivor)
        for node in others:
            self.kill(node)
        self.cluster.begin(survivor)
        yield from self.wait(FAILURE_TIMEOUT_S + 1.0)
        yield from self._let_lead_and_restart(survivor, others)

    def _fall_behind(self, node):
        """Kill or isolate a node, usually until the others have continued without it."""
        if self.random.random() < 0.5:
            self.kill(node)
            yield from self.wait(self.random.choice((0.0, 2.5, 2.5)))
        else:
            seconds = self.random.choice((0.2, FAILURE_TIMEOUT_S + 2.0, FAILURE_TIMEOUT_S + 2.0))
            yield from self.cut(node, self.cluster.nodes.values(), seconds)

    def _let_lead_and_restart(self, survivor, others):
        """Force the survivor to lead. It may die again before the others have caught up."""
        for node in self.cluster.up():
            placements = node.node.broker.cluster.placements
            is_controller = node.node.cluster.nodes.is_controller
            if is_controller and placements.force_lead_leaderless_queues(survivor.name):
                self.run.forced()
        yield from self.wait(self.random.choice((0.02, 0.3, 2.0)), TICKS)
        for node in self.random.sample(others, len(others)):
            self.cluster.begin(node)
            yield from self.wait(self.random.choice((0.0, 0.3, 1.0)), TICKS)
        if self.random.random() < 0.3:
            self.kill(survivor)
            yield from self.wait(self.random.choice((0.0, 2.0)))
            self.cluster.begin(survivor)
