"""Runs one case: fill the queues, inject the fault, wait for the repair, and read everything."""

import subprocess
import time
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import pika

from interop.failures.disks import cases, files
from interop.failures.disks.cases import Case
from interop.failures.disks.cluster import UNREPLICATED, Cluster
from interop.failures.disks.workload import (
    DEDUPLICATING,
    LATE,
    QUORUM,
    REPLICATED,
    STREAM,
    Workload,
)
from interop.failures.machines import wait_for
from tests.support.polling import FailedError

USER: Final = "former"
# Each round adds about 20 KiB. The two long queues exceed the memory limit, and are paged out.
ROUND: Final = (*[QUORUM, STREAM] * 9, DEDUPLICATING, UNREPLICATED)
ROUNDS: Final = 90
# After a power cut, the faulty node runs alone for long enough to elect itself if it wrongly can.
HEAD_START_S: Final = 4.0
CHECK_INTERVAL_S: Final = 0.3


@dataclass
class Result:
    """The outcome of a case. A figure is None if the case failed before it was measured."""

    case: Case
    confirmed: int = 0
    lost: int | None = None
    lost_unreplicated: int | None = None
    healed_s: float | None = None
    problems: list[str] = field(default_factory=list)


class Trial:
    """One case on a healthy cluster without queues. `node` gets the fault."""

    def __init__(self, cluster: Cluster, case: Case, node: str, timeout_s: float) -> None:
        self._cluster = cluster
        self._case = case
        self._node = node
        self._timeout_s = timeout_s
        self._other, self._third = cluster.others(node)
        self._leader = node if case.role == cases.LEADER else self._other
        self._directory = cluster.directory(node)
        self._errors = cluster.io_errors[node]
        self._workload = Workload(cluster)
        self._earlier = cluster.folder / "earlier"
        # The damaged file, and its contents after the damage.
        self._file: Path | None = None
        self._damaged: bytes | None = None

    def run(self) -> Result:
        """Run the case. If it passes, the cluster has no queues afterwards."""
        result, record = Result(self._case), self._workload.record
        try:
            members = self._cluster.member_ids(self._other)
            self._fill()
            started_at = self._inject()
            self._wait_healed()
            result.healed_s = time.monotonic() - started_at
            self._check_definitions()
            is_same_member = self._check_members(members)
            self._check_replicated(result)
            if is_same_member:
                self._check_unreplicated(result)
                self._workload.delete_queues(self._node)
            self._cluster.check_running()
        except (FailedError, subprocess.TimeoutExpired) as error:
            record.wrong(str(error))
        except pika.exceptions.AMQPError as error:
            record.wrong(f"a client failed: {error!r}")
        finally:
            self._errors.stop()
        result.confirmed, result.problems = record.confirmed, record.problems
        return result

    def _publish_all(self, node: str, queues: tuple[str, ...]) -> None:
        missing = len(queues) - len(self._workload.publish(node, queues))
        if missing:
            raise FailedError(f"{node} did not confirm {missing} of {len(queues)} publishes")

    def _copy_directory(self, target: Path) -> Path:
        with self._cluster.suspended(self._node):
            files.copy(self._directory, target)
        return target

    # Before the fault.

    def _fill(self) -> None:
        cluster, workload = self._cluster, self._workload
        workload.declare(self._leader, QUORUM, STREAM, DEDUPLICATING)
        workload.declare(self._node, UNREPLICATED)
        cluster.command(self._other, "add_user", name=USER, no_password=True)
        cluster.wait_whole()
        if self._case.fault == cases.REVERT:
            # The reverted node will repeat this start, and the publishes that it forwarded since.
            cluster.brokers[self._node].stop()
            self._copy_directory(self._earlier)
            self._start(self._node)
            cluster.wait_whole()
            cluster.lead(self._leader)
        self._publish_all(self._node, ROUND * ROUNDS)
        if self._case.fault == cases.LOST_TAIL:
            self._copy_directory(self._earlier)
        workload.declare(self._leader, LATE)
        cluster.wait_whole()
        self._publish_all(self._third, (*ROUND, LATE) * 5)
        cluster.command(self._other, "delete_user", name=USER)

    # The fault.

    def _inject(self) -> float:
        """Inject the fault, and return the time from which the cluster was able to heal."""
        cluster, node, moment = self._cluster, self._node, self._case.moment
        if moment == cases.RUNNING:
            self._damage()
            started_at = time.monotonic()
            self._publish_during_fault()
            return started_at
        if moment == cases.RESTART:
            cluster.brokers[node].kill()
        elif moment == cases.SHUTDOWN:
            cluster.shut_down(last=node)
        else:
            cluster.cut_power()
        self._damage()
        cluster.brokers[node].start()
        if moment == cases.POWER_CUT:
            # This delay is part of the fault: the node must not elect itself meanwhile.
            time.sleep(HEAD_START_S)
        started_at = time.monotonic()
        if moment != cases.RESTART:
            for other in cluster.others(node):
                cluster.brokers[other].start()
        return started_at

    def _start(self, node: str) -> None:
        self._cluster.brokers[node].start()
        self._cluster.wait_ready(node)

    def _damage(self) -> None:
        file, fault = self._case.file, self._case.fault
        # Finding a segment takes too long to keep the node suspended.
        segment = self._find_segment() if file in cases.SEGMENTS else None
        with self._cluster.suspended(self._node):
            if file != cases.DIRECTORY:
                self._file = segment or files.find_file(self._directory, file)
                if self._file is None:
                    raise FailedError(f"{self._directory} has no {file} to damage")
            if fault in cases.IO_ERRORS:
                self._errors.start(fault, self._file)
            elif self._file is not None:
                files.damage(self._file, fault)
                self._damaged = files.contents(self._file)
            elif fault == cases.LOST_TAIL:
                files.lose_tail(self._earlier, self._directory)
            elif fault == cases.REVERT:
                files.copy(self._earlier, self._directory)
            elif fault == cases.EMPTY:
                files.empty(self._directory)

    def _find_segment(self) -> Path:
        queue = (QUORUM, STREAM)[cases.SEGMENTS.index(self._case.file)]
        copy = self._copy_directory(self._cluster.folder / "copy")
        is_wanted = partial(self._workload.is_for, queue)
        segment = files.find_segment(copy, self._cluster.keyring(), is_wanted)
        if segment is None:
            raise FailedError(f"{self._directory} has no segment of the queue '{queue}'")
        return self._directory / segment.relative_to(copy)

    def _publish_during_fault(self) -> None:
        """Publish through a healthy node and through the faulty one. Either may refuse."""
        for node in (self._third, self._node):
            self._workload.publish(node, REPLICATED * 25)
        if self._case.fault in (cases.WRITE_ERROR, cases.SYNC_ERROR):
            wait_for(lambda: self._errors.failures, "an I/O call has failed")
            self._errors.stop()

    # After the fault.

    def _wait_healed(self) -> None:
        """Wait until the node's files are intact, and all queues have three in-sync replicas."""
        deadline = time.monotonic() + self._timeout_s
        while defect := self._defect():
            if time.monotonic() > deadline:
                raise FailedError(f"not healed after {self._timeout_s:.0f} s: {defect}")
            # The cluster has no notification for "healed", so poll until the deadline.
            time.sleep(CHECK_INTERVAL_S)

    def _defect(self) -> str:
        """Return a reason why the cluster has not healed yet, or an empty string."""
        # The replicas are checked again, because the repair of a file takes them out of sync.
        return self._replica_defect() or self._file_defect() or self._replica_defect()

    def _replica_defect(self) -> str:
        cluster = self._cluster
        cluster.check_running()
        if starting := [node for node in cluster.brokers if not cluster.is_ready(node)]:
            return f"the nodes {starting} are not ready"
        if cluster.is_whole():
            return ""
        return f"members {list(cluster.members())}, queues {cluster.short(cluster.queues())}"

    def _file_defect(self) -> str:
        if self._file is not None:
            if self._errors.is_unreadable(self._file):
                return f"{self._file.name} is still unreadable"
            found = files.contents(self._file)
            if found == self._damaged and (found or files.is_permanent(self._case.file)):
                return f"{self._file.name} is still damaged"
        copy = self._copy_directory(self._cluster.folder / "copy")
        return "; ".join(files.problems(copy, self._cluster.keyring()))

    def _check_definitions(self) -> None:
        cluster, record = self._cluster, self._workload.record
        for node in cluster.brokers:
            if missing := set(REPLICATED) - cluster.names(node):
                record.wrong(f"{node} has lost the queues {sorted(missing)}")
            users = wait_for(lambda node=node: cluster.ask(node, "list_users")[1], "list_users")
            if any(USER in row for row in users):
                record.wrong(f"the deleted user has returned on {node}")

    def _check_members(self, before: dict[str, bool]) -> bool:
        """Return whether the cluster has the same members as before."""
        members = self._cluster.member_ids(self._other)
        is_same = members.keys() == before.keys()
        if not is_same and not self._case.may_change_id:
            self._workload.record.wrong(f"the members have changed from {before} to {members}")
        return is_same

    def _check_replicated(self, result: Result) -> None:
        """Read all queues from the repaired node, which must not need another node's replica."""
        cluster, workload, node = self._cluster, self._workload, self._node
        queues = tuple(queue for queue in REPLICATED if queue in cluster.names(node))
        self._publish_all(node, queues * 10)
        cluster.lead(node)
        workload.repeat_ids(node)
        for queue in queues:
            workload.read(node, queue)
        if cluster.leaders(node) != {node}:
            workload.record.wrong(f"{node} stopped leading while its replicas were read")
        lost = workload.record.awaited(REPLICATED)
        result.lost = len(lost)
        if lost:
            names = sorted({workload.record.sent[key].queue for key in lost})
            workload.record.wrong(f"{len(lost)} confirmed messages are lost from {names}")

    def _check_unreplicated(self, result: Result) -> None:
        record = self._workload.record
        if UNREPLICATED not in self._cluster.names(self._node):
            raise FailedError("the unreplicated queue no longer exists")
        self._workload.read(self._node, UNREPLICATED)
        result.lost_unreplicated = len(record.awaited([UNREPLICATED]))
        if result.lost_unreplicated and not self._case.may_lose_unreplicated:
            record.wrong(f"{result.lost_unreplicated} undamaged unreplicated messages are lost")
