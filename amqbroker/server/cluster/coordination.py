"""Keeps a node's copy of the register (the cluster's membership record) in sync with ZooKeeper.

The core signals when it needs a read or has a register to write, and never waits for the result. A
register is not passed to the core if it belongs to another cluster, or does not follow from one
that the node has already seen (as after ZooKeeper has lost data). The node then behaves as if
ZooKeeper were unreachable until an operator runs `renew_cluster`.

Each failure is logged once, and so is the recovery from it.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, final
from uuid import uuid4

import anyio

from amqbroker.cluster.member import Cluster
from amqbroker.cluster.membership.coordinator import (
    Coordinator,
    CoordinatorError,
    Survey,
    VersionedValue,
)
from amqbroker.cluster.membership.register import Bypasses, Register, RegisterError, decode
from amqbroker.server.cluster.restore_notice import RestoreNotice, read_notice
from amqbroker.server.loop.runner import Runner

logger = logging.getLogger("amqbroker.cluster")

RETRY_S: Final = 0.25
# Each check before the creation of a cluster opens a session on every server.
CREATION_RETRY_S: Final = 1.0
# Failures shorter than this are not logged, as ZooKeeper may only be electing a leader.
ERROR_GRACE_S: Final = 3.0
CLOSE_TIMEOUT_S: Final = 2.0


@final
class Coordination:
    """Reads and writes the cluster's membership record (the register), and tracks failures."""

    def __init__(
        self,
        runner: Runner,
        cluster: Cluster,
        coordinator: Coordinator,
        name: str,
        on_read: Callable[[Register, float], None],
        find_duplicate: Callable[[Register], Awaitable[str]] | None = None,
        check_first_join: Callable[[Register | None], Awaitable[None]] | None = None,
    ) -> None:
        """`name` is the cluster name, for log messages.

        `on_read` is called with each register that is read, and a time at which that register was
        known to be current. Before the first call, `find_duplicate` may return a `join_error`.
        `check_first_join` may delay a node without a cluster, by raising CoordinatorError.
        """
        self._runner = runner
        self._cluster = cluster
        self._coordinator = coordinator
        self._cluster_name = name
        self._on_read = on_read
        self._find_duplicate = find_duplicate
        self._check_first_join = check_first_join
        # Whether the cluster was restored from a backup, which replaces this node's data.
        self.is_superseded = False
        self._next_coordinator: Coordinator | None = None
        # Why the coordinator from the last reload has never answered, or "".
        self._switch_error = ""
        # A coordinator handles one request at a time.
        self._lock = anyio.Lock(fast_acquire=True)
        # Whether the last attempt has read a valid register.
        self.has_register = False
        # Whether ZooKeeper has the register of another cluster with the same name.
        self.has_foreign_register = False
        self._logged_errors: set[str] = set()
        self._wakeup = anyio.Event()
        self._last_response_at = runner.now
        self._error = ""
        # The reason why this data directory cannot join the cluster, or "".
        self.join_error = ""
        # While the register in ZooKeeper is missing or untrusted, its version there; otherwise
        # None.
        self._lost_register_version: int | None = None
        # True after an operator has told this node to rewrite the register.
        self._is_renewing = False

    async def run(self) -> None:
        """Read and write the register as needed, until cancelled."""
        await self._open()
        try:
            while True:
                if not self._has_work():
                    self._wakeup = anyio.Event()
                    await self._wakeup.wait()
                if not await self.refresh():
                    await anyio.sleep(RETRY_S)
        finally:
            with anyio.move_on_after(CLOSE_TIMEOUT_S, shield=True):
                await self._coordinator.close()

    async def _open(self) -> None:
        self._coordinator.announce(
            self._cluster.own_id, has_cluster=bool(self._cluster.election.cluster_id)
        )
        await self._coordinator.open()

    def switch_to(self, coordinator: Coordinator) -> None:
        """Replace the coordinator before the next read, and so never between a read and a write."""
        self._next_coordinator = coordinator
        self._cluster.election.request_register_read()

    async def check_switch(self) -> list[str]:
        """Return a warning if reloaded settings have not led to a usable ZooKeeper yet.

        An empty one is usable, because a move to another ensemble begins that way.
        """
        deadline = anyio.current_time() + ERROR_GRACE_S
        while self._next_coordinator is not None or self._switch_error:
            await self.refresh()
            if self._switch_error and anyio.current_time() >= deadline:
                return [f"the reloaded cluster.zookeeper does not work: {self._switch_error}"]
            await anyio.sleep(RETRY_S)
        return [self._error] if self.has_foreign_register else []

    async def refresh(self) -> bool:
        """Synchronize with the coordinator now, and return whether it has a valid register."""
        async with self._lock:
            if self._next_coordinator is not None:
                await self._coordinator.close()
                self._coordinator, self._next_coordinator = self._next_coordinator, None
                self.has_register, self._switch_error = False, "it has not answered"
                await self._open()
            self.has_register = await self._try_sync()
        return self.has_register

    async def present_nodes(self) -> set[str]:
        """Return the nodes that are connected to the coordinator. Raises CoordinatorError."""
        async with self._lock:
            return await self._coordinator.present_nodes()

    async def survey(self) -> Survey:
        """Ask each of the coordinator's servers for its state."""
        return await self._coordinator.survey()

    def is_register_lost(self) -> bool:
        """Return whether the coordinator answers, but with a missing or untrusted register."""
        return self._lost_register_version is not None

    def wake_if_needed(self) -> None:
        """Wake `run` if the register must be read or written. Called at the end of each turn."""
        if self._has_work():
            self._wakeup.set()

    def is_available(self) -> bool:
        """Return whether the coordinator is reachable and has a trustworthy register."""
        return self._error == ""

    def error(self) -> str:
        """Return why the coordinator cannot be used, or "" if it can."""
        return self._error

    def renew(self, bypasses: Bypasses | None = None) -> bool:
        """Propose a new register, with this node as the controller, after ZooKeeper lost data.
        `bypasses` are the entries of a newer copy than this node's.

        Return False, and do nothing, if the existing register is usable.
        """
        if self._lost_register_version is None:
            return False
        election = self._cluster.election
        election.restore_register(self._runner.now, bypasses)
        assert election.proposal is not None
        election.proposal.version = self._lost_register_version + 1
        self._is_renewing = True
        return True

    def _has_work(self) -> bool:
        election = self._cluster.election
        return election.proposal is not None or election.is_register_read_due(self._runner.now)

    async def _try_sync(self) -> bool:
        """Read the register, write any pending update, and return whether both succeeded."""
        try:
            is_usable = await self._sync()
        except CoordinatorError as error:
            self._lost_register_version = None
            if self._switch_error:
                self._switch_error = str(error)
            if self._runner.now - self._last_response_at > ERROR_GRACE_S:
                self._report_error(str(error))
            return False
        self._last_response_at, self._switch_error = self._runner.now, ""
        if is_usable and self._error:
            logger.info("ZooKeeper is available again")
            self._error = ""
            self._logged_errors.clear()
        return is_usable

    async def _sync(self) -> bool:
        # The register is at least as recent as this timestamp, unless the server follows a deposed
        # leader: ZooKeeper's `sync` asks no quorum (ZOOKEEPER-1675).
        requested_at = self._runner.now
        election = self._cluster.election
        # Remember the known register now, because peers may report a newer one during the read.
        seen = election.register or election.saved_register
        urgent = election.proposal
        if urgent is not None and urgent.changes_only_bypasses() and self.has_register:
            # Confirms wait for this write. A peer usually relays the register that has foiled it.
            is_usable = await self._write(urgent, seen)
            if is_usable is not None or election.proposal is not urgent:
                return is_usable is not False
        found = await self._coordinator.read()
        if not election.cluster_id and self._check_first_join is not None:
            try:
                with suppress(RegisterError):
                    await self._check_first_join(
                        decode(found.data, found.version) if found else None
                    )
            except CoordinatorError:
                await anyio.sleep(CREATION_RETRY_S)
                raise
        if found is None and not election.cluster_id:
            await self._check_creation()
        if found is not None and election.register is None and self._find_duplicate is not None:
            find_duplicate, self._find_duplicate = self._find_duplicate, None
            with suppress(RegisterError):
                self.join_error = await find_duplicate(decode(found.data, found.version))
            # The register may have changed during the search.
            return await self._sync()
        if not self._process_read(found, requested_at, seen):
            return False
        proposal = election.proposal
        return proposal is None or await self._write(proposal, seen) is not False

    async def _write(self, proposal: Register, seen: Register | None) -> bool | None:
        """Write a proposal, and return whether the result is usable, or None after a conflict."""
        coordinator, requested_at, data = self._coordinator, self._runner.now, proposal.encode()
        write = coordinator.amend if proposal.changes_only_bypasses() else coordinator.write
        if not await write(data, proposal.version):
            self._cluster.election.request_register_read()
            return None
        self._is_renewing = False
        return self._process_read(VersionedValue(data, proposal.version), requested_at, seen)

    async def _check_creation(self) -> None:
        """Raise CoordinatorError unless this node may create the cluster."""
        settings = self._runner.node.broker.config.cluster
        if await self._coordinator.present_nodes():
            raise CoordinatorError(
                f"ZooKeeper has no member list for the cluster '{self._cluster_name}', but nodes "
                "with its data are running. This node waits instead of creating another cluster: "
                "see the log of those nodes"
            )
        if settings.founder not in ("", settings.node):
            raise CoordinatorError(
                f"waiting for node '{settings.founder}' to create the cluster (cluster.founder)"
            )
        try:
            await self._coordinator.check_creation()
        except CoordinatorError:
            await anyio.sleep(CREATION_RETRY_S)
            raise

    def _process_read(
        self, found: VersionedValue | None, requested_at: float, seen: Register | None
    ) -> bool:
        """Process the result of a read, and return whether it is usable.

        `seen` is the register that this node knew when it sent the request.
        """
        election = self._cluster.election
        self.has_foreign_register = False
        if found is None:
            election.on_register_missing(requested_at)
            if election.cluster_id:
                return self._mark_register_lost(
                    0, f"the cluster '{self._cluster_name}' does not exist in ZooKeeper"
                )
            if election.proposal is None:
                # Create the cluster. If two nodes race, the loser will read the winner's register.
                election.propose_new_cluster(uuid4().hex)
            return True
        try:
            register = decode(found.data, found.version)
        except RegisterError as error:
            if notice := read_notice(found.data):
                return self._process_notice(notice, found.version)
            self._report_error(
                f"the register of the cluster '{self._cluster_name}' "
                f"in ZooKeeper is unusable: {error}"
            )
            return False
        # A member has rejoined with an older release, and may have newer messages by now.
        own = register.members.get(self._cluster.own_id) or register.absent_members.get(
            self._cluster.own_id
        )
        if self._cluster.own_id in register.superseded and not (own and own.number):
            self.is_superseded = True
            self.join_error = "the cluster was restored from a backup: restart this node"
            if election.register is not None:
                self._report_error(self.join_error)
            return False
        problem = self._check_register(register, seen)
        if problem:
            return self._mark_register_lost(found.version, problem)
        if self.join_error:
            return False
        self._lost_register_version, self._is_renewing = None, False
        self._runner.administer(lambda _: self._on_read(register, requested_at))
        return True

    def _process_notice(self, notice: RestoreNotice, version: int) -> bool:
        """Renew the cluster if this is the restored node. Return whether a renewal is pending."""
        self._lost_register_version = version
        if notice.node_id == self._cluster.own_id:
            if self._cluster.commits.has_stored_all_definitions() and self.renew():
                assert self._cluster.election.proposal is not None
                self._cluster.election.proposal.superseded = notice.superseded
        elif not self._is_renewing:
            self._report_error(
                f"the cluster is being restored: waiting for node '{notice.node_name}' to start "
                "with the backup. If `amqbroker restore` was interrupted, stop all nodes and "
                "repeat it"
            )
        return self._is_renewing

    def _check_register(self, register: Register, seen: Register | None) -> str:
        """Return a reason to suspect that the coordinator has lost data, or "".

        If this node's data directory cannot join the cluster, store the reason in `join_error`.
        """
        election = self._cluster.election
        if election.cluster_id not in ("", register.cluster_id):
            if self._cluster.nodes.is_ready:
                self.has_foreign_register = True
                return f"the cluster '{self._cluster_name}' in ZooKeeper is not this node's cluster"
            self.join_error = (
                "the data directory belongs to a different cluster than the current "
                f"'{self._cluster_name}' in ZooKeeper. Keep the directory, and check cluster.name "
                "and cluster.zookeeper.hosts. If ZooKeeper was empty, a new node may have created "
                'that cluster: see "When a node does not start" in docs/RECOVERY.md'
            )
        elif not election.cluster_id and self._cluster.has_foreign_definitions(register):
            self.join_error = (
                "the data directory has its own definitions, so it cannot join the cluster "
                f"'{self._cluster_name}'. A joining node must start with an empty data "
                "directory. Keep this one, which may hold messages: `amqbroker ctl migrate` moves "
                "a single broker's data into a cluster"
            )
        elif (
            seen is not None
            and not seen.lists_node(election.own_member.id)
            and register.has_diverged_from(seen)
        ):
            self.join_error = (
                "the data directory is a backup from after a restore or take_over that is not in "
                "this cluster's history, so their messages cannot be merged. Restore the cluster "
                "again and run renew_cluster on this node, or keep the directory and start with an "
                'empty one: see "When a node does not start" in docs/RECOVERY.md'
            )
        if seen is None or seen.cluster_id != register.cluster_id:
            return ""
        if register.conflicts_with(seen):
            return (
                f"the cluster '{self._cluster_name}' has continued from an older register than "
                "this node's, and may lack its messages. Keep the data directory, and see "
                '"When ZooKeeper has lost data" in docs/RECOVERY.md'
            )
        if register.write_count < seen.write_count:
            return (
                f"the register of the cluster '{self._cluster_name}' "
                "in ZooKeeper is older than this node's"
            )
        return ""

    def _mark_register_lost(self, version: int, reason: str) -> bool:
        """Record that the register is missing or untrusted. Return whether a renewal is pending."""
        self._lost_register_version = version
        if not self._is_renewing:
            self._report_error(
                f"{reason}. Was ZooKeeper emptied or restored, or is cluster.zookeeper.hosts "
                "wrong? If all nodes report this for the right ZooKeeper, run `amqbroker ctl "
                "renew_cluster`, which compares their data and rewrites the member list"
            )
        return self._is_renewing

    def _report_error(self, message: str) -> None:
        self._error = message
        if message not in self._logged_errors:
            self._logged_errors.add(message)
            logger.error("%s", message)
