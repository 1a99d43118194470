"""Control commands for cluster status, membership, leadership and disaster recovery."""

from base64 import b64decode
from collections.abc import Collection
from typing import Final, final

import anyio

from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.definitions.log import NONE
from amqbroker.cluster.member import Cluster
from amqbroker.cluster.membership.coordinator import CoordinatorError
from amqbroker.cluster.membership.election import POLL_INTERVAL_S
from amqbroker.cluster.membership.register import Member
from amqbroker.cluster.replication.critical_queues import (
    awaits_replica,
    count_leaderless,
    is_unreplicated,
    queues_depending_on_node,
    queues_needing_peers,
)
from amqbroker.cluster.replication.policies import policies_naming
from amqbroker.commands.encryption_watch import EncryptionWatch
from amqbroker.commands.handlers.rebalance import RebalanceCommands
from amqbroker.commands.name_lists import format_names, format_queue_names
from amqbroker.commands.registry import FAILED, Commands, On, Result
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply import apply_definition
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, ManagementError
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.arguments import queue_type
from amqbroker.server.cluster.coordination import Coordination
from amqbroker.server.cluster.ensemble import EnsembleWatch
from amqbroker.server.cluster.probe import Probe
from amqbroker.server.cluster.reachability import Reachability
from amqbroker.server.cluster.renewal import newest_bypasses, renewal_refusal
from amqbroker.server.loop.runner import Runner

READY: Final = "ready"
JOINING: Final = "joining"
DRAINING: Final = "draining"
CUT_OFF: Final = "cut off"
# The timeout for each step that `take_over` and `renew_cluster` wait for.
TAKEOVER_TIMEOUT_S: Final = 10.0


@final
class ClusterCommands:
    """The commands that exist only on cluster nodes."""

    def __init__(
        self,
        runner: Runner,
        commands: Commands,
        cluster: Cluster,
        components: ClusterComponents,
        coordination: Coordination,
        encryption: EncryptionWatch,
        reachability: Reachability,
        ensemble: EnsembleWatch,
    ) -> None:
        self._runner = runner
        self._cluster = cluster
        self._components = components
        self._coordination = coordination
        self._encryption = encryption
        self._reachability = reachability
        self._ensemble = ensemble
        commands.add(On.NAMED_NODE, self.cluster_status)
        commands.add(On.CONTROLLER, self.apply_configuration)
        commands.add(On.CONTROLLER, self.forget_cluster_node)
        commands.add(On.CONTROLLER, self.declare_node_dead)
        commands.add(On.NAMED_NODE, self.endangered_queues)
        commands.add(On.NAMED_NODE, self.list_zookeeper_warnings)
        RebalanceCommands(runner, commands, components)
        commands.add(On.CONTROLLER, self.let_lead)
        commands.add(On.NAMED_NODE, self.renew_cluster)
        commands.add(On.NAMED_NODE, self.take_over)

    async def apply_configuration(self, changes: object) -> Result:
        """Replace users and virtual hosts. No node sends this command, but it was released."""
        assert isinstance(changes, list), changes

        def apply(broker: Broker) -> int:
            for key, value in changes:
                apply_definition(broker, b64decode(key), b64decode(value), is_transient=False)
            return int(broker.journal.position)

        if changes:
            await self._runner.wait_durable(self._runner.administer(apply))
        return {"changed": len(changes)}

    def state(self) -> str:
        """Return this node's state: ready, joining, draining or cut off."""
        if self._components.is_draining:
            return DRAINING
        if not self._cluster.nodes.is_ready:
            return JOINING
        return CUT_OFF if self._components.is_cut_off() else READY

    async def cluster_status(self) -> Result:
        """Report the cluster's members as this node knows them."""
        register = self._cluster.election.register
        replaced = self._cluster.election.replaced_nodes()
        plaintext = self._encryption.plaintext_nodes()
        leaderless = count_leaderless(self._runner.node.broker, self._components.nodes)
        loads = self._components.node_loads.snapshot()
        survey = self._ensemble.latest
        members: list[Result] = []
        for member in [] if register is None else register.known_nodes():
            status = self._components.statuses.status_of(member.id)
            members.append(
                {
                    "name": member.name,
                    "id": member.id,
                    "address": member.address,
                    "running": self._components.is_up(member.id),
                    "controller": register is not None and member.id == register.controller,
                    "draining": status.is_draining,
                    "leads": status.leader_count,
                    "lacking": status.under_replicated_count + leaderless.get(member.id, 0),
                    "leaderless": leaderless.get(member.id, 0),
                    "replicas": loads.replicas.total(member.id),
                    "zone": self._components.placements.zones.zone_of(member.id),
                    "memory_alarm": status.memory_is_low,
                    "disk_alarm": status.disk_is_low,
                    "disk_hangs": status.disk_hangs,
                    "lagging": member.id in self._components.nodes.lagging(),
                    "demoted": self._components.is_demoted(member.id),
                    "disk_slow": self._components.has_slow_disk(member.id),
                    "replaced": member.id in replaced,
                    "plaintext": member.id in plaintext,
                    "connection_error": self._reachability.cause(member.id),
                }
            )
        return {
            "cluster": self._cluster.election.cluster_id,
            "node": self._cluster.election.own_member.name,
            "state": self.state(),
            "epoch": self._cluster.election.epoch(),
            "coordinator_answers": self._is_coordinator_available(),
            "coordinator_error": self._coordination.error(),
            "zookeeper": [each._asdict() for each in survey.servers],
            "members": members,
            "waiting": self._cluster.disk_versions.describe_wait(),
            "warnings": self._reachability.credential_warnings()
            + self._absence_warnings()
            + self._leaderless_warnings()
            + self._components.placements.zones.warnings()
            + ([survey.split] if survey.split else []),
        }

    def _absence_warnings(self) -> list[str]:
        components, pairs = self._components, self._cluster.election.partitioned_pairs()
        waits = [
            components.absences.describe_wait(e, self._runner.now) for e in components.nodes.awaited
        ]
        return waits + [
            f"nodes '{one}' and '{other}' cannot reach each other, so only one of them can be a "
            "member: check the firewall and the MTU between them"
            for one, other in sorted(sorted(map(components.name_of, each)) for each in pairs)
        ]

    def _leaderless_warnings(self) -> list[str]:
        """Name the durable queues that have no leader, and the nodes that they wait for."""
        nodes, succession = self._components.nodes, self._components.placements.succession
        groups: dict[tuple[tuple[str, ...], str], list[Queue]] = {}
        for queue in self._runner.node.broker.queues_by_id.values() if nodes.is_ready else []:
            if queue.durable and not nodes.has_running_leader(queue):
                placement = queue.placement and nodes.without_bypassed(queue.placement)
                sources = placement.sources() if placement else [queue.leader]
                absent = sorted([nodes.name_of(e) for e in sources if not nodes.is_up(e)])
                running = succession.running_replicas(placement) if placement else []
                heir = min(map(nodes.name_of, running), default="")
                groups.setdefault((tuple(absent), heir), []).append(queue)
        return [_describe_leaderless(queues, *key) for key, queues in groups.items()]

    def _is_coordinator_available(self) -> bool:
        return self._coordination.is_available() and not self._cluster.election.is_stuck

    async def endangered_queues(self) -> Result:
        """List the durable queues that would become unavailable if this node stopped.

        While ZooKeeper is unreachable, no other node can become leader, so the list includes all of
        this node's durable queues.
        """
        is_available = self._is_coordinator_available()
        broker, nodes = self._runner.node.broker, self._components.nodes
        queues = queues_depending_on_node(broker, nodes, can_change=is_available)
        return {
            "coordinator_answers": is_available,
            "queues": [
                {
                    "name": queue.name,
                    "vhost": "" if queue.vhost is None else queue.vhost.name,
                    "type": queue_type(queue.arguments),
                    "only_copy": is_unreplicated(queue),
                    "catching_up": awaits_replica(broker, nodes, queue, may_assign=False),
                }
                for queue in queues
            ],
        }

    async def list_zookeeper_warnings(self) -> Result:
        """Ask each ZooKeeper server now, and warn if the ensemble cannot spare one."""
        return {"warnings": await self._ensemble.maintenance_warnings()}

    async def let_lead(self, node: str, force: bool = False) -> Result:
        """Force a leader for a node's queues that have no running in-sync replica. It is that node,
        unless another running node has a newer replica.
        """
        member = self._components.nodes.member_named(node, is_running=True)
        if member == "" or not self._components.is_up(member):
            raise ManagementError(BAD_ARGUMENT, f"node '{node}' is not running in this cluster")
        placements = self._components.placements
        await self._require_stopped(_replica_nodes(placements.leaderless_queues(member)))
        self._require_controller()

        def let_lead(_broker: Broker) -> tuple[Result, int]:
            waiting = placements.leaderless_queues(member)
            if waiting and not force:
                subject = "1 queue is" if len(waiting) == 1 else f"{len(waiting)} queues are"
                text = (
                    f"{subject} waiting for nodes that are down, and node "
                    f"'{node}' may lack the latest messages: {format_queue_names(waiting)}. "
                    "Those messages are lost, unless another running node has them. If the other "
                    "nodes cannot return, use --force"
                )
                raise ManagementError(REFUSED, text)
            leaders = self._force_leaders(waiting, member)
            result: Result = {"queues": len(leaders.pop(member, []))}
            if leaders:
                result["warnings"] = self._describe_leaders(leaders)
            return result, int(_broker.journal.barrier_position())

        result, position = self._runner.administer(let_lead)
        await self._runner.wait_durable(position)
        return result

    def _force_leaders(self, queues: list[Queue], preferred: str) -> dict[str, list[Queue]]:
        """Let the best running replica lead each queue, and return the queues by leader. Raises
        ManagementError, and changes nothing, while a running replica cannot be compared.
        """
        placements = self._components.placements
        leaders: dict[str, list[Queue]] = {}
        for queue in queues:
            leaders.setdefault(placements.best_leader(queue, preferred), []).append(queue)
        if "" in leaders:
            text = (
                f"a running node may have newer messages of {format_queue_names(leaders[''])}, but "
                "has not joined the cluster yet. Its log has the reason. Run let_lead when it has "
                "joined, or stop that node to give up its data"
            )
            raise ManagementError(REFUSED, text, retryable=True)
        for node, led in leaders.items():
            for queue in led:
                placements.force_leader(queue, node)
        return leaders

    def _describe_leaders(self, leaders: dict[str, list[Queue]]) -> list[str]:
        return [
            f"node '{self._components.name_of(node)}' has the newest remaining replica of "
            f"{format_queue_names(queues)}, and now leads"
            for node, queues in leaders.items()
        ]

    async def forget_cluster_node(self, node: str, force: bool = False) -> Result:
        """Remove a permanently lost node, and delete the queues that had no other replica."""
        member = self._components.nodes.member_named(node, is_running=False)
        if member == "":
            raise ManagementError(BAD_ARGUMENT, f"there is no node '{node}' in the cluster")
        # Each disk replacement leaves one former member with this name.
        nodes, replaced = self._components.nodes, self._cluster.election.replaced_nodes()
        stopped = [each for each in nodes.members() + nodes.absent_nodes() if not nodes.is_up(each)]
        members = [each for each in stopped if nodes.name_of(each) == node] or [member]
        placements = self._components.placements
        outdated = _replica_nodes(placements.queues_only_in_sync_on(*members))
        await self._require_stopped({*members, *outdated})
        self._require_controller()
        if any(map(self._components.is_up, members)):
            raise ManagementError(REFUSED, f"node '{node}' is running: stop it first")

        def forget(broker: Broker) -> tuple[int, int]:
            lost = placements.queues_only_in_sync_on(*members)
            self._require_no_running_replica(lost)
            # Temporary queues were only kept in case the node had paused, and end by themselves.
            lost = [each for each in lost if each.placement is not None or is_unreplicated(each)]
            if lost and not force:
                text = (
                    f"{len(lost)} queues exist only on node '{node}' and would be deleted with all "
                    f"their messages: {format_queue_names(lost)}. If that is what you want, use "
                    "--force"
                )
                raise ManagementError(REFUSED, text)
            position = 0
            for queue in lost:
                assert queue.vhost is not None
                _, deleted = broker.delete_queue(broker.vhosts[queue.vhost.name], queue)
                position = max(position, deleted)
            for each in members:
                self._components.nodes.forget(each)
            return len(lost), position

        warnings = [
            f"{policy} names this node, so its queues lose a replica: update the policy, or give "
            "another node that name"
            for policy in policies_naming(self._runner.node.broker, self._components.nodes, member)
            if member not in replaced
        ]
        queues, position = self._runner.administer(forget)
        await self._runner.wait_durable(position)
        return {"queues": queues, "warnings": warnings} if warnings else {"queues": queues}

    def _require_no_running_replica(self, queues: list[Queue]) -> None:
        """Raise ManagementError if deleting these queues would delete a running node's messages."""
        succession = self._components.placements.succession
        for queue in queues:
            placement = queue.placement if queue.durable else None
            if placement is not None and (running := succession.running_replicas(placement)):
                name = self._components.name_of(running[0])
                text = (
                    f"that would delete {format_queue_names([queue])}, of which node '{name}' has "
                    f"an outdated replica. Run `amqbroker ctl let_lead {name}` first"
                )
                raise ManagementError(REFUSED, text)

    async def declare_node_dead(self, node: str) -> Result:
        """End the wait for a silent node, which can still rejoin later."""
        nodes = self._components.nodes
        member = nodes.member_named(node, is_running=False)
        if member == "":
            raise ManagementError(BAD_ARGUMENT, f"there is no node '{node}' in the cluster")
        if nodes.is_up(member):
            raise ManagementError(REFUSED, f"node '{node}' is running")
        if nodes.is_member(member):
            text = f"node '{node}' has not been removed yet: that takes 3 seconds, and ZooKeeper"
            raise ManagementError(REFUSED, text, retryable=True)
        self._runner.administer(lambda _: self._components.declare_dead(member))
        return {}

    async def _require_stopped(
        self, nodes: Collection[str], *, trusts_closed_port: bool = True
    ) -> None:
        """Raise ManagementError if one of these nodes is running, but is not connected."""
        try:
            found = await self._reachability.find_running(
                nodes, trusts_closed_port=trusts_closed_port
            )
        except CoordinatorError as error:
            text = f"cannot check whether the unreachable nodes have stopped: {error}"
            raise ManagementError(REFUSED, text) from None
        if found:
            advice = "Restore the connection. To give up that node's data instead, stop it first"
            raise ManagementError(REFUSED, f"{found}. {advice}")

    def _require_controller(self) -> None:
        if not self._components.is_controller():
            raise ManagementError(REFUSED, "the controller has changed", retryable=True)

    async def renew_cluster(self, force: bool = False) -> Result:
        """Rewrite the cluster's membership after the coordinator has lost its data."""
        coordination = self._coordination
        await self._require_durable_definitions()
        found: dict[Member, Probe] = {}
        if await self._renewal_refusal(found, force=force):
            # The other nodes may not have noticed the loss yet.
            await anyio.sleep(POLL_INTERVAL_S)
            if refusal := await self._renewal_refusal(found, force=force):
                raise ManagementError(REFUSED, refusal)
        await self._require_durable_definitions()
        if not coordination.renew(newest_bypasses(self._reachability.own_report(), found)):
            raise ManagementError(REFUSED, "ZooKeeper's state has just changed", retryable=True)
        self._runner.end_turn()
        if not await coordination.refresh():
            text = "ZooKeeper has not confirmed the new member list yet: see cluster_status"
            raise ManagementError(FAILED, text)
        warnings = await self._reachability.check_renewal()
        return {"warnings": warnings} if warnings else {}

    async def _renewal_refusal(self, found: dict[Member, Probe], *, force: bool) -> str:
        """Return why this node must not renew, and put the other nodes' answers into `found`."""
        coordination, election = self._coordination, self._cluster.election
        if await coordination.refresh():
            text = "there is nothing to renew: ZooKeeper has the cluster's member list"
            raise ManagementError(REFUSED, text)
        register, own_id = election.register or election.saved_register, self._cluster.own_id
        if register is None or not coordination.is_register_lost():
            return coordination.error() or "ZooKeeper is not responding"
        if coordination.has_foreign_register and not force:
            return (
                "this ZooKeeper has another cluster with the same name: check "
                "cluster.zookeeper.hosts. To overwrite its member list, stop its nodes and use "
                "--force"
            )
        others = [member for member in register.known_nodes() if member.id != own_id]
        found.update(await self._reachability.probe_addresses(others))
        return renewal_refusal(
            own_id, self._reachability.own_report(), register, found, force=force
        )

    async def _require_durable_definitions(self) -> None:
        """Wait until this node has the cluster's definitions on disk. Raises ManagementError.

        The node's definitions are about to become authoritative, so they must survive a crash.
        """
        if self._cluster.election.cluster_id and self._cluster.commits.log.newest_version.is_same(
            NONE
        ):
            text = "this node never received the cluster's definitions and would delete all queues"
            raise ManagementError(REFUSED, f"{text}: use another node")
        with anyio.move_on_after(TAKEOVER_TIMEOUT_S):
            while not self._cluster.commits.has_stored_all_definitions():
                await self._runner.wait_turn()
            return
        raise ManagementError(
            FAILED, "this node could not write the latest definitions to disk: see the log"
        )

    def _nodes_to_give_up(self) -> list[str]:
        """Return the other nodes that were last in sync. Raises ManagementError if a takeover is
        impossible, or if a connected node makes it unnecessary.
        """
        components, election = self._components, self._cluster.election
        register, witnesses = election.register, election.witnesses
        if register is None or not self._coordination.is_available():
            cause = self._coordination.error() or "ZooKeeper is unreachable"
            raise ManagementError(REFUSED, f"a takeover must write to ZooKeeper, but {cause}")
        is_running = components.nodes.incarnation_of(register.controller) == register.incarnation
        peers = [node for node in register.members if node != components.node_id]
        if is_running and any(components.is_up(node) for node in peers):
            text = f"the controller, node '{components.name_of(register.controller)}', is running"
            raise ManagementError(REFUSED, f"{text}: use let_lead")
        if not is_running and (newer := witnesses.newer_peer()):
            text = f"node '{components.name_of(newer)}' is running and has newer definitions"
            advice = self._cluster.disk_versions.takeover_advice()
            raise ManagementError(REFUSED, f"{text}: {advice}")
        if any(node not in witnesses.peer_versions for node in self._cluster.connections):
            raise ManagementError(REFUSED, "another node is just connecting", retryable=True)
        return [node for node in [*peers, *register.last_left] if not components.is_up(node)]

    async def take_over(self, force: bool = False) -> Result:
        """Make this node the controller, and let the newest running replica lead each queue.

        This works even if all running nodes are out of date, and therefore requires `force`.
        """
        components, election = self._components, self._cluster.election
        nodes, placements = components.nodes, components.placements
        await self._require_durable_definitions()
        self._nodes_to_give_up()
        known = [*nodes.members(), *nodes.absent_nodes()]
        await self._require_stopped(known, trusts_closed_port=False)
        # A node may have connected in the meantime.
        names = [components.name_of(node) for node in self._nodes_to_give_up()]
        warning = ""
        if not nodes.connections:
            warning = refused_publishes_warning(self._runner.node.broker, components.node_id)
        if not force:
            text = (
                "the running nodes may lack the latest definitions and messages, which are on: "
                f"{', '.join(sorted(names)) or 'a damaged disk'}. They are lost if this node takes "
                "over, except as a copy that those nodes set aside if they return. If they cannot "
                "return, start all other nodes, and use --force"
            )
            raise ManagementError(REFUSED, f"{text}. {warning}" if warning else text)

        def take_over(broker: Broker) -> int:
            election.take_over(self._runner.now)
            return sum(
                _is_mirrored_here(queue, components) for queue in broker.queues_by_id.values()
            )

        queues = self._runner.administer(take_over)
        with anyio.move_on_after(TAKEOVER_TIMEOUT_S):
            await self._runner.wait_turn()
            while not (components.is_controller() and self._have_all_reported()):
                await self._runner.wait_turn()
        if not components.is_controller():
            raise ManagementError(FAILED, "this node could not write the member list to ZooKeeper")

        def lead(_broker: Broker) -> None:
            # Spare the operator a `let_lead` for each running node.
            for node in [nodes.own_id, *filter(nodes.is_up, nodes.members())]:
                placements.force_lead_leaderless_queues(node)
            # The queues that are left wait for a node that has not joined.
            self._force_leaders(placements.leaderless_queues(nodes.own_id), nodes.own_id)

        self._runner.administer(lead)
        return {"queues": queues, "warning": warning}

    def _have_all_reported(self) -> bool:
        """Return whether all running nodes are members, and have reported on their replicas."""
        nodes, states = self._components.nodes, self._components.replica_states
        running = [nodes.own_id, *nodes.connections]
        return all(nodes.is_member(node) and states.has_reported(node) for node in running)


def _describe_leaderless(queues: list[Queue], absent: tuple[str, ...], heir: str) -> str:
    """`heir` is a running node with a replica of these queues, or ""."""
    subject = "1 queue has" if len(queues) == 1 else f"{len(queues)} queues have"
    text = f"{subject} no leader, and cannot be used: {format_queue_names(queues)}"
    if not absent:
        return f"{text}. If that lasts, the controller's log has the reason"
    text += ". Start or reconnect node " + " or ".join([f"'{name}'" for name in absent])
    advice = f". If none can return, start all others and run `amqbroker ctl let_lead {heir}`"
    return text + advice if heir else text


def _replica_nodes(queues: list[Queue]) -> set[str]:
    return {node for queue in queues if queue.placement for node in queue.placement.replicas}


def _is_mirrored_here(queue: Queue, components: ClusterComponents) -> bool:
    """Return whether this node has a replica of the queue but is not its leader."""
    placement = queue.placement
    return (
        placement is not None and not queue.is_served() and components.node_id in placement.replicas
    )


def refused_publishes_warning(broker: Broker, node: str) -> str:
    """Return a warning about queues that refuse publishes until another node is running.

    Return "" if there are no such queues.
    """
    refusing = queues_needing_peers(broker, node)
    queues = [queue for queue in refusing if not queue.is_delay_queue]
    exchanges = {
        queue.rules.dead_letter_exchange or "" for queue in refusing if queue.is_delay_queue
    }
    affected: list[str] = []
    if queues:
        affected.append(f"{len(queues)} queues ({format_queue_names(queues)})")
    if exchanges:
        affected.append(
            f"{len(exchanges)} delayed-message exchanges ({format_names(list(exchanges))})"
        )
    if not affected:
        return ""
    return (
        f"While this node is alone, {' and '.join(affected)} refuse publishes, because a confirm "
        "needs a second replica. To change that, start another node, remove the absent nodes "
        "with `amqbroker ctl forget_cluster_node NODE`, or give the queues a policy with "
        '`"min-in-sync": 1`. A `min-in-sync` that a policy sets still applies after nodes are '
        "removed"
    )
