"""Commands of the control socket about the cluster itself: who is in it, and who is to leave."""

from __future__ import annotations

from base64 import b64decode
from typing import Final, final

import anyio

from amqbroker.admin.registry import (
    BAD_ARGUMENT,
    FAILED,
    REFUSED,
    CommandError,
    Commands,
    On,
    Result,
)
from amqbroker.cluster.cluster import Cluster
from amqbroker.cluster.definitions.log import NONE
from amqbroker.cluster.gateway import ClusterGateway
from amqbroker.cluster.replication.critical_queues import (
    endangered_queues,
    has_one_copy,
    refusing_alone,
)
from amqbroker.core.apply_definitions import follow
from amqbroker.core.broker import Broker
from amqbroker.queues.arguments import queue_type
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.server.cluster.coordination import Coordination
from amqbroker.server.runner import Runner

READY: Final = "ready"
JOINING: Final = "joining"
DRAINING: Final = "draining"
CUT_OFF: Final = "cut off"
# So many queues an error names.
NAMES_SHOWN: Final = 5
# The timeout for each wait of `take_over` and `renew_cluster`.
TAKE_OVER_S: Final = 10.0


@final
class ClusterCommands:
    """The commands of administrators that are about a cluster."""

    def __init__(
        self,
        runner: Runner,
        commands: Commands,
        cluster: Cluster,
        others: ClusterGateway,
        coordination: Coordination,
    ) -> None:
        self._runner = runner
        self._cluster = cluster
        self._others = others
        self._coordination = coordination
        commands.add(On.NAMED_NODE, self.cluster_status)
        commands.add(On.CONTROLLER, self.apply_configuration)
        commands.add(On.CONTROLLER, self.forget_cluster_node)
        commands.add(On.NAMED_NODE, self.endangered_queues)
        commands.add(On.CONTROLLER, self.rebalance)
        commands.add(On.CONTROLLER, self.let_lead)
        commands.add(On.NAMED_NODE, self.renew_cluster)
        commands.add(On.NAMED_NODE, self.take_over)

    async def apply_configuration(self, changes: object) -> Result:
        """Apply the users and virtual hosts of one node's configuration file to the whole
        cluster."""
        assert isinstance(changes, list), changes

        def apply(broker: Broker) -> int:
            for key, value in changes:
                follow(broker, b64decode(key), b64decode(value), is_transient=False)
            return int(broker.journal.position)

        if changes:
            await self._runner.wait_durable(self._runner.administer(apply))
        return {"changed": len(changes)}

    def state(self) -> str:
        """Whether load balancers may send clients here."""
        if self._others.is_draining:
            return DRAINING
        if not self._cluster.nodes.is_ready:
            return JOINING
        return CUT_OFF if self._others.is_cut_off() else READY

    async def cluster_status(self) -> Result:
        """Report the cluster's members as this node knows them."""
        register = self._cluster.election.register
        members: list[Result] = []
        for member in [] if register is None else register.known():
            status = self._others.statuses.of(member.id)
            members.append(
                {
                    "name": member.name,
                    "id": member.id,
                    "address": member.address,
                    "running": self._others.is_up(member.id),
                    "controller": register is not None and member.id == register.controller,
                    "draining": status.is_draining,
                    "leads": status.leads,
                    "lacking": status.lacking,
                    "memory_alarm": status.memory_is_low,
                    "disk_alarm": status.disk_is_short,
                    "disk_hangs": status.disk_hangs,
                }
            )
        return {
            "cluster": self._cluster.election.cluster_id,
            "node": self._cluster.election.me.name,
            "state": self.state(),
            "epoch": self._cluster.election.epoch(),
            "coordinator_answers": self._coordinator_answers(),
            "coordinator_error": self._coordination.error(),
            "members": members,
        }

    def _coordinator_answers(self) -> bool:
        return self._coordination.answers() and not self._cluster.election.is_stuck

    async def endangered_queues(self) -> Result:
        """The durable queues that need this node. While ZooKeeper does not answer these are all
        that it has: no other node can become their leader."""
        answers = self._coordinator_answers()
        queues = endangered_queues(self._runner.node.broker, self._others.nodes, can_change=answers)
        return {
            "coordinator_answers": answers,
            "queues": [
                {
                    "name": queue.name,
                    "vhost": "" if queue.vhost is None else queue.vhost.name,
                    "type": queue_type(queue.arguments),
                    "only_copy": has_one_copy(queue),
                }
                for queue in queues
            ],
        }

    async def rebalance(self) -> Result:
        """Let each node lead about as many mirrored queues, and a node that is drained none."""
        return {"moved": self._runner.administer(lambda _: self._others.handovers.rebalance())}

    async def let_lead(self, node: str, force: bool = False) -> Result:
        """Let a node lead the mirrored queues for which no node is there that has all messages."""
        member = self._others.nodes.member_named(node, is_running=True)
        if member == "" or not self._others.is_up(member):
            raise CommandError(BAD_ARGUMENT, f"node '{node}' does not run in this cluster")

        def let_lead(_broker: Broker) -> tuple[int, int]:
            placements = self._others.placements
            waiting = placements.without_leader(member)
            if waiting and not force:
                what = (
                    f"{len(waiting)} queues wait for nodes that are away, and node '{node}' may "
                    f"lack their last messages: {_shown(waiting)}. These are lost if it leads. If "
                    "the others cannot return, say --force"
                )
                raise CommandError(REFUSED, what)
            for queue in waiting:
                placements.force(queue, member)
            return len(waiting), int(_broker.journal.covers())

        queues, position = self._runner.administer(let_lead)
        await self._runner.wait_durable(position)
        return {"queues": queues}

    async def forget_cluster_node(self, node: str, force: bool = False) -> Result:
        """Take a node that is gone for good out of the cluster, with the queues that only it
        had."""
        member = self._others.nodes.member_named(node, is_running=False)
        if member == "":
            raise CommandError(BAD_ARGUMENT, f"there is no node '{node}' in the cluster")
        if self._others.is_up(member):
            raise CommandError(REFUSED, f"node '{node}' is running: stop it first")

        def forget(broker: Broker) -> tuple[int, int]:
            lost = self._others.placements.lost_with(member)
            if lost and not force:
                what = (
                    f"{len(lost)} queues are on node '{node}' alone, and would be deleted with all "
                    f"their messages: {_shown(lost)}. If that is what you want, say --force"
                )
                raise CommandError(REFUSED, what)
            position = 0
            for queue in lost:
                assert queue.vhost is not None
                _, deleted = broker.delete_queue(broker.vhosts[queue.vhost.name], queue)
                position = max(position, deleted)
            self._others.nodes.forget(member)
            return len(lost), position

        queues, position = self._runner.administer(forget)
        await self._runner.wait_durable(position)
        return {"queues": queues}

    async def renew_cluster(self) -> Result:
        """Write the membership to the coordinator again after it has lost its data."""
        await self._must_have_definitions()
        if not self._coordination.renew():
            raise CommandError(
                "refused",
                "there is nothing to renew: this node finds no fault with what the coordinator has",
            )
        self._runner.end_turn()
        return {}

    async def _must_have_definitions(self) -> None:
        """The knowledge of a node that is to decide for all must outlive its next crash."""
        if self._cluster.election.cluster_id and self._cluster.commits.log.newest.is_same(NONE):
            what = "this node never had the definitions of the cluster, and would delete all queues"
            raise CommandError(REFUSED, f"{what}: use another node")
        with anyio.move_on_after(TAKE_OVER_S):
            while not self._cluster.commits.has_stored_all():
                await self._runner.wait_turn()
            return
        raise CommandError(
            FAILED, "the disk of this node has not taken the last definitions: see the log"
        )

    async def take_over(self, force: bool = False) -> Result:
        """Make this node the controller and the leader of its replicas, even if it is behind."""
        others, election = self._others, self._cluster.election
        register = election.register
        if register is None:
            raise CommandError(REFUSED, "ZooKeeper does not answer: this node must write to it")
        if others.is_up(register.controller) and not others.is_controller():
            what = f"the controller, node '{others.name_of(register.controller)}', answers"
            raise CommandError(REFUSED, f"{what}: use let_lead")
        await self._must_have_definitions()
        names = [each.name for each in register.members.values() if each.id != election.me.id]
        warning = refusal_warning(self._runner.node.broker, others.home)
        if not force:
            what = (
                f"this node may lack the last definitions and messages, which are on: "
                f"{', '.join(sorted(names))}. They are lost if this node takes over. If these "
                "nodes cannot return, say --force"
            )
            raise CommandError(REFUSED, f"{what}. {warning}" if warning else what)

        def take_over(broker: Broker) -> int:
            election.take_over(self._runner.now)
            return sum(_is_mirrored_here(queue, others) for queue in broker.queues_by_id.values())

        queues = self._runner.administer(take_over)
        with anyio.move_on_after(TAKE_OVER_S):
            await self._runner.wait_turn()
            while not self._cluster.nodes.is_controller:
                await self._runner.wait_turn()
        if not others.is_controller():
            raise CommandError(FAILED, "ZooKeeper did not let this node write who the members are")

        def lead(_broker: Broker) -> None:
            # Those whose last messages it has by its own knowledge it leads without a word.
            others.placements.lead_alone(others.home)

        self._runner.administer(lead)
        return {"queues": queues, "warning": warning}


def _is_mirrored_here(queue: Queue, others: ClusterGateway) -> bool:
    """Whether this node has a copy of a queue that it does not lead."""
    placement = queue.placement
    return placement is not None and queue.role == ELSEWHERE and others.home in placement.copies


def refusal_warning(broker: Broker, node: str) -> str:
    """Tell an operator which queues refuse publishes if this node goes on alone, and how to change
    that. Empty if none does."""
    refusing = refusing_alone(broker, node)
    queues = [queue for queue in refusing if not queue.delays]
    exchanges = {queue.rules.dead_letter_exchange or "" for queue in refusing if queue.delays}
    which: list[str] = []
    if queues:
        which.append(f"{len(queues)} queues ({_shown(queues)})")
    if exchanges:
        which.append(f"{len(exchanges)} delayed-message exchanges ({_first(list(exchanges))})")
    if not which:
        return ""
    return (
        f"While this node is alone, {' and '.join(which)} refuse publishes, because a confirm "
        "needs more than one copy. To change that, start another node, remove the absent nodes "
        "with `amqbroker ctl forget_cluster_node NODE`, or give the queues a policy with "
        '`"min-in-sync": 1`. A `min-in-sync` that a policy sets still applies after nodes are '
        "removed"
    )


def _shown(queues: list[Queue]) -> str:
    """The first names of these."""
    return _first([queue.name for queue in queues])


def _first(names: list[str]) -> str:
    shown = ", ".join(sorted(names)[:NAMES_SHOWN])
    return f"{shown}, ..." if len(names) > NAMES_SHOWN else shown
