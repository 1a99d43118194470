"""Commands that start, watch and cancel a rebalance (cluster/leadership/rebalance.py)."""

from collections.abc import Iterator
from typing import final

from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.replication.spread import ReplicaPlan
from amqbroker.commands.registry import FAILED, Commands, On, Result, Rows
from amqbroker.management.errors import ManagementError
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect


@final
class RebalanceCommands:
    """The commands, all of which run on the controller."""

    def __init__(self, runner: Runner, commands: Commands, components: ClusterComponents) -> None:
        self._runner = runner
        self._components = components
        commands.add(On.CONTROLLER, self.rebalance)
        commands.add(On.CONTROLLER, self.plan_rebalance)
        commands.add(On.CONTROLLER, self.rebalance_status)
        commands.add(On.CONTROLLER, self.cancel_rebalance)

    async def rebalance(
        self,
        only_draining: bool = False,
        leaders_only: bool = False,
    ) -> Result:
        """Spread leaders and replicas evenly over the nodes that are not draining. A rebalance
        that is still moving replicas continues instead.

        With `only_draining`, move only the leaders on draining nodes.
        """
        handovers, rebalancer = self._components.handovers, self._components.rebalancer
        if only_draining or leaders_only:
            return {"moved": self._runner.administer(lambda _: handovers.rebalance(only_draining))}
        plan = await self._plan_replicas()
        if rebalancer.planned:
            return {"moved": 0, "skipped": 0} | await self.rebalance_status()
        leaders = handovers.plan_leaders(plan.goals, False)
        self._runner.administer(lambda _: rebalancer.start(plan.goals, leaders))
        counts: Result = {"moved": len(leaders), "skipped": plan.skipped_count}
        if warnings := self._components.placements.zones.warnings():
            counts["warnings"] = warnings
        return counts | await self.rebalance_status()

    async def _plan_replicas(self) -> ReplicaPlan:
        plan = self._components.rebalancer.new_plan()
        await collect(plan.compute())
        if not self._components.is_controller():
            raise ManagementError(FAILED, "the controller has changed: run the command again")
        return plan

    async def plan_rebalance(self, leaders_only: bool = False) -> Rows:
        """List the queues that a rebalance would change."""
        goals = {} if leaders_only else (await self._plan_replicas()).goals
        leaders = self._components.handovers.plan_leaders(goals, False)
        columns = ["vhost", "name", "remove", "add", "leader", "new_leader"]
        return Rows(columns, self._plan_rows(goals, leaders))

    def _plan_rows(
        self, goals: dict[int, list[str]], leaders: dict[int, str]
    ) -> Iterator[list[object]]:
        name_of = self._components.name_of
        for queue_id in sorted({*goals, *leaders}):
            queue = self._runner.node.broker.queues_by_id.get(queue_id)
            if queue is not None and queue.vhost is not None and queue.placement is not None:
                before = set(queue.placement.replicas)
                after = set(goals.get(queue_id, before))
                yield [
                    *(queue.vhost.name, queue.name),
                    *(sorted(map(name_of, before - after)), sorted(map(name_of, after - before))),
                    *(name_of(queue.leader), name_of(leaders.get(queue_id, queue.leader))),
                ]

    async def rebalance_status(self) -> Result:
        """Count the queues whose replicas this controller's last rebalance was to move."""
        rebalancer = self._components.rebalancer
        return {
            "queues": rebalancer.total_count,
            "done": rebalancer.done_count,
            "remaining": len(rebalancer.planned),
            "zone_moves": len(rebalancer.zone_moves()),
        }

    async def cancel_rebalance(self) -> Result:
        """Stop a rebalance and the moves between zones, and return the status from just before."""
        status = await self.rebalance_status()
        self._runner.administer(lambda _: self._components.rebalancer.cancel())
        self._runner.administer(lambda _: self._components.rebalancer.pause_zone_moves())
        return status
