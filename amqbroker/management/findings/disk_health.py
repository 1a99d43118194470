"""The health of a node's disk, as reported in the status, the metrics and the findings."""

from collections import Counter
from collections.abc import Iterable
from typing import final

from amqbroker.core.broker import Broker
from amqbroker.core.recovery.verification import Verifier
from amqbroker.management.findings import kinds
from amqbroker.management.findings.kinds import LISTED_QUEUES_MAX
from amqbroker.management.findings.report import Row
from amqbroker.queues.queue import Queue


@final
class DiskHealth:
    """The state of this node's disk at one moment."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._damage = broker.context.damage
        # The number of damaged segments in use, by line id.
        self._segment_counts: Counter[int] = Counter()
        if self._damage.found_count > 0:
            segments = broker.journal.segments.in_use.values()
            self._segment_counts.update(int(each.queue_id) for each in segments if each.is_damaged)
            for queue in self._damage.damaged_replicas.values():
                for line in queue.lines():
                    del self._segment_counts[int(line.id)]

    def figures(self, verifier: Verifier | None) -> dict[str, object]:
        """Return the field `disk_health` of the node's status."""
        damage = self._damage
        is_verifying = self._broker.config.store.verify_bytes_per_second > 0
        return {
            "damage_found": damage.found_count,
            "repairs": damage.repair_count,
            "files_awaiting_repair": len(damage.damaged_journal_files) + damage.is_id_file_damaged,
            "replicas_awaiting_repair": len(damage.damaged_replicas),
            "unrepairable_segments": self._segment_counts.total(),
            "messages_lost": damage.lost_message_count,
            "journal_records_lost": damage.has_lost_records,
            "set_aside": list(damage.set_aside_paths),
            "verified_bytes": verifier.verified_bytes if verifier else 0,
            "verification_passes": verifier.pass_count() if verifier else 0,
            "verification_age_s": round(verifier.age_s(), 1) if verifier and is_verifying else 0.0,
        }

    def describe_unrepaired(self) -> list[str]:
        """Return one phrase for each file or queue with known damage that a backup would copy."""
        found = [f"the file {name} is damaged" for name in self._damage.damaged_journal_files]
        if not (self._segment_counts or self._damage.damaged_replicas):
            return found
        for vhost in self._broker.vhosts.values():
            for queue in vhost.queues.values():
                subject = f"queue '{queue.name}' in vhost '{vhost.name}'"
                if queue.id in self._damage.damaged_replicas:
                    found.append(f"the replica of {subject} awaits repair")
                elif any(self._segment_counts[int(line.id)] for line in queue.lines()):
                    found.append(f"{subject} has a damaged segment")
        return found

    def finding_rows(self, queues: Iterable[Queue], limit: int = LISTED_QUEUES_MAX) -> list[Row]:
        """Return the findings about this node and about those of its queues that are listed."""
        damage, node = self._damage, self._broker.name
        rows = [
            _row(kinds.SET_ASIDE, "", node, 1, path.rpartition("/")[2])
            for path in damage.set_aside_paths
        ]
        if damage.lost_message_count > 0:
            rows.append(_row(kinds.MESSAGES_LOST, "", node, damage.lost_message_count))
        if damage.has_lost_records:
            rows.append(_row(kinds.RECORDS_LOST, "", node, 1))
        if damage.found_count > 0:
            rows.append(_row(kinds.DISK_DAMAGE, "", node, damage.found_count))
        if not (self._segment_counts or damage.damaged_replicas):
            return rows
        by_kind: dict[str, list[Row]] = {
            kinds.DAMAGED_QUEUE: [],
            kinds.AWAITING_REPAIR: [],
        }
        for queue in queues:
            if queue.id in damage.damaged_replicas:
                kind, count = kinds.AWAITING_REPAIR, 1
            else:
                kind = kinds.DAMAGED_QUEUE
                count = sum(self._segment_counts[int(line.id)] for line in queue.lines())
            if count > 0 and queue.vhost is not None:
                by_kind[kind].append(_row(kind, queue.vhost.name, queue.name, count, node))
        for kind, found in by_kind.items():
            rows += [*found[:limit], _row(kind, "", "", len(found))]
        return rows


def _row(kind: str, vhost: str, name: str, count: int, reason: str = "") -> Row:
    return [kind, vhost, name, count, 0.0, 0.0, reason, "", ""]
