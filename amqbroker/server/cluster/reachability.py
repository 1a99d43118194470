"""Finds out why this node has no connection to another, and whether that node is running.

The failure detector treats an unreachable node like a dead one, which is safe for a failover. It is
not safe for the commands that give up a node's data. They have two more sources: a probe of the
node's address (probe.py), and the node's session in ZooKeeper.
"""

import asyncio
import logging
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final, final

import anyio

from amqbroker.cluster.membership.coordinator import CoordinatorError
from amqbroker.cluster.membership.register import Member, Register, encode_bypasses
from amqbroker.core.resources.alarms import Condition
from amqbroker.management.findings import kinds
from amqbroker.server.cluster import namespaces
from amqbroker.server.cluster.connector import CONNECT_TIMEOUT_S
from amqbroker.server.cluster.coordination import Coordination
from amqbroker.server.cluster.credentials import certificate_problem
from amqbroker.server.cluster.peers import Peers
from amqbroker.server.cluster.probe import NodeReport, Probe, probe
from amqbroker.server.cluster.resolver import split_host

logger = logging.getLogger("amqbroker.cluster")

PROBE_INTERVAL_S: Final = 1.0
# The extra pause after repeated timeouts, which may come from overload.
PROBE_BACKOFF_S: Final = 5.0
# ZooKeeper ends the session of a killed node within this time.
SESSION_END_S: Final = 9.0
SESSION_POLL_S: Final = 0.25
CERTIFICATE_CHECK_INTERVAL_S: Final = 60.0
# The time that other nodes get to read a renewed register.
RENEWAL_SPREAD_S: Final = 5.0
NOT_JOINED: Final = (
    "it answers, but has not connected to this node; its log has the reason, unless the network "
    "between the two loses large packets (check the MTU)"
)


@final
class Reachability:
    """Probes the known nodes that are not connected, and answers the probes of other nodes."""

    def __init__(self, peers: Peers, coordination: Coordination) -> None:
        self._peers = peers
        self._coordination = coordination
        self._nodes = peers.cluster.nodes
        self._election = peers.cluster.election
        # The latest cause for each unconnected node, and the causes that have been logged.
        self._causes: dict[str, str] = {}
        self._logged: set[tuple[str, str]] = set()
        # The connected nodes that have not accepted a probe since the last reload. Each has a
        # warning, or "" if no probe was conclusive.
        self._unverified: dict[str, str] = {}
        self._verifying = anyio.Lock()
        self._certificate_problem = ""
        self._checked_tls = peers.access.client_tls
        self._next_certificate_check_at = 0.0
        peers.answer_probe = lambda: self.own_report().encode()

    def own_report(self) -> NodeReport:
        """Return this node's answer to a probe."""
        register = self._election.register or self._election.saved_register
        return NodeReport(
            self._election.cluster_id,
            self._nodes.is_ready and not self._election.is_cut_off(self._peers.runner.now),
            self._coordination.has_register,
            self._election.witnesses.own_version,
            {node: each.process for node, each in self._peers.connections.items()},
            0 if register is None else register.write_count,
            () if register is None else encode_bypasses(register.bypasses),
            self._nodes.has_been_ready,
        )

    def cause(self, node: str) -> str:
        """Return why `node` is not connected, or "" if it is or has not been probed yet."""
        return "" if self._nodes.is_up(node) else self._causes.get(node, "")

    async def run(self) -> None:
        """Keep the causes up to date, and log each once per absence, until cancelled."""
        while True:
            await anyio.sleep(PROBE_INTERVAL_S)
            for member in self._other_nodes():
                # A node that connected to this one has not been looked up, but may have to be.
                with suppress(ValueError):
                    self._peers.resolver.prefetch(split_host(member.address)[0])
            found = await self._probe_nodes(self._unconnected_nodes())
            is_futile = all(
                each.has_timed_out and m.id in self._causes for m, each in found.items()
            )
            self._record(found)
            await self._look_for_witnesses(found)
            if self._peers.access.client_tls is not self._checked_tls:
                await self.check_credentials()
            elif self._unverified:
                await self._verify([m for m in self._other_nodes() if m.id in self._unverified])
            if self._peers.runner.now >= self._next_certificate_check_at:
                self._check_certificate()
            if found and is_futile:
                await anyio.sleep(PROBE_BACKOFF_S)

    async def _look_for_witnesses(self, found: dict[Member, Probe]) -> None:
        """Find out which unreachable nodes have a ZooKeeper session, if this node waits for one."""
        witnesses = self._election.witnesses
        # A killed node's port closes before its session ends.
        causes = {
            m.id: each.error for m, each in found.items() if each.error and not each.is_port_closed
        }
        present: set[str] = set()
        if causes and witnesses.awaited_nodes and self._coordination.has_register:
            with suppress(CoordinatorError):
                present = await self._coordination.present_nodes()
        witnesses.unreachable_nodes = {node: causes[node] for node in causes if node in present}

    def _record(self, found: dict[Member, Probe]) -> None:
        found = {member: each for member, each in found.items() if not self._nodes.is_up(member.id)}
        before = self._causes
        self._causes = {member.id: each.error or NOT_JOINED for member, each in found.items()}
        self._logged = {each for each in self._logged if each[0] in self._causes}
        self._election.witnesses.incompatible_nodes = {
            member.id: each.error for member, each in found.items() if each.is_incompatible
        }
        for member, each in found.items():
            if each.is_port_closed:
                # It may have hung first, and been killed after its removal.
                self._nodes.declare_dead(member.id)
            # A single failure may come from a node that is just starting or stopping.
            if each.error and member.id in before and (member.id, each.error) not in self._logged:
                self._logged.add((member.id, each.error))
                logger.warning("cannot connect to %s: %s", _label(member), each.error)

    async def find_running(self, nodes: Collection[str], *, trusts_closed_port: bool) -> str:
        """Describe one of `nodes` that is running although it is not connected, or return "".

        A firewall can imitate a closed port. Ruling that out takes up to `SESSION_END_S` for a node
        that has just been killed. Raises CoordinatorError.
        """
        found = await self._probe_nodes([m for m in self._unconnected_nodes() if m.id in nodes])
        running = [member for member, each in found.items() if each.is_running()]
        if not running:
            running = await self._with_sessions(
                [m for m, each in found.items() if not (trusts_closed_port and each.is_port_closed)]
            )
        if not running:
            return ""
        cause = found[running[0]].error or NOT_JOINED
        return f"{_label(running[0])} is running, although it is not connected: {cause}"

    async def _with_sessions(self, members: list[Member]) -> list[Member]:
        """Return the members whose ZooKeeper sessions outlast that of a killed node."""
        deadline = anyio.current_time() + SESSION_END_S
        while members:
            present = await self._coordination.present_nodes()
            members = [member for member in members if member.id in present]
            if not members or anyio.current_time() >= deadline:
                break
            await anyio.sleep(SESSION_POLL_S)
        return members

    async def check_credentials(self) -> None:
        """Update `credential_warnings`, by trying a new connection to each connected node."""
        self._checked_tls = self._peers.access.client_tls
        self._check_certificate()
        await self._verify(self._other_nodes())

    def credential_warnings(self) -> list[str]:
        """Return the problems that the open connections hide until the next restart."""
        rejections = [text for node, text in self._unverified.items() if self._nodes.is_up(node)]
        return [text for text in (self._certificate_problem, *rejections) if text]

    def conditions(self) -> Iterator[Condition]:
        """Report the `credential_warnings`, because nobody watches an automatic renewal."""
        if warnings := self.credential_warnings():
            yield kinds.CREDENTIALS_REJECTED, "cluster", "; ".join(warnings)

    def _check_certificate(self) -> None:
        self._next_certificate_check_at = self._peers.runner.now + CERTIFICATE_CHECK_INTERVAL_S
        problem = certificate_problem(self._peers.access)
        if problem not in ("", self._certificate_problem):
            logger.warning("%s", problem)
        self._certificate_problem = problem

    async def _verify(self, members: list[Member]) -> None:
        async with self._verifying:
            found = await self._probe_nodes([m for m in members if self._nodes.is_up(m.id)])
            for member, each in found.items():
                before = self._unverified.setdefault(member.id, "")
                warning = f"a new connection to {_label(member)} would fail: {each.error}"
                if not each.error:
                    del self._unverified[member.id]
                elif each.is_incompatible and warning != before:
                    self._unverified[member.id] = warning
                    logger.warning("%s", warning)

    async def check_renewal(self) -> list[str]:
        """Return a warning for each running node that does not find the renewed register."""
        members, deadline = self._other_nodes(), anyio.current_time() + RENEWAL_SPREAD_S
        while members and anyio.current_time() < deadline:
            await anyio.sleep(SESSION_POLL_S)
            found = await self._probe_nodes(members)
            members = [
                m for m, each in found.items() if each.report and not each.report.has_register
            ]
        return [
            f"{_label(member)} has not read the new member list: check its cluster.zookeeper, "
            "and run `amqbroker ctl cluster_status` there"
            for member in members
        ]

    async def probe_addresses(self, members: list[Member]) -> dict[Member, Probe]:
        """Probe the members' addresses, whichever nodes are there now."""
        found = await asyncio.gather(*(probe(self._peers, each.address) for each in members))
        return dict(zip(members, found, strict=True))

    async def _probe_nodes(self, members: list[Member]) -> dict[Member, Probe]:
        found = await self.probe_addresses(members)
        for member, each in found.items():
            process = each.report.peers.get(self._nodes.own_id) if each.report else None
            if each.node_id not in ("", member.id):
                found[member] = Probe("another node has its address", is_port_closed=True)
            elif process not in (None, self._peers.process):
                text = "it is connected to another process with this node's node.id"
                found[member] = Probe(text, is_incompatible=True)
        return found

    def _other_nodes(self) -> list[Member]:
        election = self._election
        known = [] if election.register is None else election.register.known_nodes()
        skipped = [self._nodes.own_id, *election.replaced_nodes()]
        return [each for each in known if each.id not in skipped and not election.is_lost(each.id)]

    def _unconnected_nodes(self) -> list[Member]:
        return [member for member in self._other_nodes() if not self._nodes.is_up(member.id)]


async def find_duplicate(peers: Peers, register: Register) -> str:
    """Return why this node must not start if it is a copy of another, or else ""."""
    if problem := namespaces.register_problem(register):
        return problem
    own_id = peers.cluster.own_id
    listed = register.members.get(own_id) or register.absent_members.get(own_id)
    if listed is None:
        return ""
    with anyio.move_on_after(CONNECT_TIMEOUT_S):
        found = await probe(peers, listed.address)
        if found.node_id == own_id and found.process != peers.process:
            return (
                f"{_label(listed)} is running with the same node.id, so one data directory is a "
                "copy of the other. To add a node, give it a new data directory. To move a node, "
                "stop it before you copy its directory"
            )
    return ""


def _label(member: Member) -> str:
    return f"node '{member.name}' at {member.address}"
