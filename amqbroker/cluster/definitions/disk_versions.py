"""Compares the definitions on this node's disk with those of the rest of the cluster.

Nodes tell each other their versions, which the election needs after a restart
(membership/witnesses.py). A node also compares its version with the register's list of forced
recoveries. If a recovery has discarded changes that this node has, the node sets its data aside
before it accepts the cluster's definitions, which may delete queues.
"""

from typing import Final, final

from amqbroker.cluster.definitions.host import ClusterHost
from amqbroker.cluster.definitions.log import DAMAGED, DIVERGED, NONE, DefinitionLog, read_version
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.witnesses import REPLACE, TAKE_OVER
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Unpacker, pack_integers
from amqbroker.cluster.transport.peer_link import PeerLink
from amqbroker.runtime import log

# A wait for a witness is logged after this time, and then at the longer interval.
WAIT_NOTICE_S: Final = 2.0
WAIT_REMINDER_S: Final = 60.0


@final
class DiskVersions:
    """Exchanges definitions versions with the peers, and protects discarded definitions."""

    def __init__(self, nodes: Nodes, definition_log: DefinitionLog, host: ClusterHost) -> None:
        self._nodes = nodes
        self._witnesses = nodes.election.witnesses
        self._log = definition_log
        self._host = host
        self._update_own_version()
        # The time at which a continuing wait for a witness is logged, or 0 if there is no wait.
        self._notice_at = 0.0
        self._last_notice = ""
        saved = nodes.election.saved_register
        # The last epoch that this node took part in before its start.
        self._saved_epoch = -1 if saved is None else saved.epoch
        # The last forced recovery for which this node has set its data aside.
        self._set_aside_epoch = 0
        self._is_ignoring_changes = False
        self._announced_epoch = 0

    def send_to(self, connection: PeerLink) -> None:
        """Send a peer the version on this node's disk."""
        epoch, number = self._witnesses.own_version
        connection.send_later(protocol.DISK_VERSION, pack_integers(epoch, number))

    def on_disk_version(self, node: str, unpacker: Unpacker) -> None:
        """Record the version on a peer's disk."""
        version = read_version(unpacker)
        self._witnesses.peer_versions[node] = (version.epoch, version.number)

    def tick(self, now: float) -> None:
        """Announce a changed version, and log the progress of a wait for a witness."""
        before = self._witnesses.own_version
        self._update_own_version()
        if self._witnesses.own_version != before:
            for connection in self._nodes.connections.values():
                self.send_to(connection)
        if self._witnesses.awaited_nodes is None:
            self._notice_at, self._last_notice = 0.0, ""
        elif self._notice_at == 0:
            self._notice_at = now + WAIT_NOTICE_S
        elif now >= self._notice_at or self._last_notice not in ("", self.describe_wait()):
            self._notice_at = now + WAIT_REMINDER_S
            self._last_notice = self.describe_wait()
            self._host.log(log.WARNING, self._last_notice)
        if self._nodes.is_controller and self._announced_epoch != self._nodes.epoch:
            self._announced_epoch = self._nodes.epoch
            self._announce_recovery()

    def _update_own_version(self) -> None:
        version = self._log.newest_version
        self._witnesses.has_lost_definitions = version.is_same(DAMAGED) or version.is_same(NONE)
        if version.is_same(DIVERGED):
            version = self._log.committed_before_diverging
        self._witnesses.own_version = (version.epoch, version.number)

    def describe_wait(self) -> str:
        """Explain why this node is waiting for a witness, or return "" if it is not."""
        witnesses = self._witnesses
        if witnesses.awaited_nodes is None:
            return ""
        for node in witnesses.awaited_nodes:
            if node in witnesses.incompatible_nodes:
                return (
                    f"waiting for node '{self._nodes.name_of(node)}', which is running: "
                    f"{witnesses.incompatible_nodes[node]}"
                )
        if not witnesses.awaited_nodes:
            return (
                "waiting for an operator: this node stopped last, but has lost definitions to disk "
                "damage, and no other node was in sync. Start all nodes that have data, and "
                f"{self.takeover_advice()}"
            )
        names = " or ".join([f"'{self._nodes.name_of(node)}'" for node in witnesses.awaited_nodes])
        if not self._nodes.is_member(self._nodes.own_id):
            limit = "This node had left the cluster earlier, so it never continues alone"
        elif witnesses.timeout_s == 0:
            limit = "There is no time limit, because cluster.witness_timeout_s is 0"
        elif witnesses.can_time_out():
            limit = f"This node continues alone after {witnesses.timeout_s:.0f} s"
        else:
            limit = "This node has found damage, so it never continues alone"
        for node in witnesses.awaited_nodes:
            if node in witnesses.unreachable_nodes:
                return (
                    f"waiting for node '{self._nodes.name_of(node)}', which is connected to "
                    f"ZooKeeper but unreachable from here: {witnesses.unreachable_nodes[node]}. "
                    f"Check the network, the firewall and the load of both machines. {limit}"
                )
        return (
            f"waiting for node {names}: after a total outage, two nodes that were in sync must "
            f"compare their data, because one disk may have lost its latest writes. {limit}. If "
            "they are running, `amqbroker ctl cluster_status` shows why they are unreachable. If "
            f"no such node can return, start all others and {self.takeover_advice()}"
        )

    def takeover_advice(self) -> str:
        """Say on which of the running nodes a takeover loses nothing that they have."""
        nodes, newer = self._nodes, self._witnesses.newer_peer()
        if not newer:
            return "run `amqbroker ctl take_over` on this node"
        # Release 0.11 would make its own replicas the leaders, even if this node's are newer.
        is_older = nodes.release_of(newer) < nodes.release_of(nodes.own_id)
        first = ", after upgrading it" if is_older else ""
        return f"run `amqbroker ctl take_over` on node '{nodes.name_of(newer)}'{first}"

    def _announce_recovery(self) -> None:
        verdict = self._nodes.election.last_verdict
        if verdict == REPLACE:
            self._host.log(
                log.WARNING,
                "the node that stopped last lacks definitions that this node has, so the cluster "
                "continues with those of this node, which was the last to be in sync with it",
            )
        elif verdict == TAKE_OVER:
            self._host.log(
                log.WARNING,
                "this node continues without having compared its data with a second node. A node "
                "that returns with newer data keeps that data aside",
            )

    # Definitions that a forced recovery has discarded.

    def may_store_changes(self) -> bool:
        """Return whether changes from the controller may be stored, or must be ignored because this
        node's data has to be set aside first.
        """
        epoch = self._discarding_epoch()
        if epoch > self._set_aside_epoch:
            self._set_aside_epoch = epoch
            self._is_ignoring_changes = True
            self._host.set_data_aside(
                "the cluster has continued from the definitions of another node, and this node may "
                "have later changes"
            )
        return not self._is_ignoring_changes

    def has_resumed(self) -> bool:
        """Return True, once, when the data has been set aside and changes are stored again."""
        if not self._is_ignoring_changes or self._host.is_setting_data_aside():
            return False
        self._is_ignoring_changes = False
        return True

    def _discarding_epoch(self) -> int:
        """Return the last forced recovery that discarded changes which this node has, or 0."""
        register, version = self._nodes.election.register, self._log.newest_version
        found = 0
        for epoch, base in ({} if register is None else register.recoveries).items():
            if version.is_same(DAMAGED):
                is_discarded = 0 <= self._saved_epoch < epoch
            else:
                is_discarded = version.epoch < epoch and base < (version.epoch, version.number)
            if is_discarded:
                found = epoch
        return found
