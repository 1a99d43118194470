"""Counts the damage that recovery has found, and starts the replacement of damaged files."""

from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.queues.paging.damage import has_other_source
from amqbroker.queues.queue import Queue
from amqbroker.runtime import log
from amqbroker.store.format.segment_file import SEGMENTS_DIRECTORY
from amqbroker.store.recovery.replay import Recovered

# The number of queues that a log line names.
NAMES_MAX: Final = 20


def record_startup_damage(broker: Broker, recovered: Recovered) -> None:
    """Add recovery's problems to the node's record. Call this after the queues are restored."""
    damage, journal = broker.context.damage, broker.journal
    problems = recovered.repaired + recovered.problems
    for problem in problems:
        if problem.affects_journal:
            damage.damaged_journal_files[problem.damaged_file()] = True
    for name in dict.fromkeys([problem.damaged_file() for problem in problems]):
        damage.found_count += 1
        # Startup has already replaced a damaged mark, snapshot copy or id file.
        if name not in damage.damaged_journal_files and not name.startswith(SEGMENTS_DIRECTORY):
            damage.repair_count += 1
    if not damage.damaged_journal_files:
        return
    if not journal.health.is_repairing():
        journal.replace_files()
    damage.reported_queue_ids = set()
    damage.overlong_segments = set(recovered.overlong_segments)
    damage.has_lost_records = damage.node_id == ""
    report_unreplicated_queues(broker, are_definitions_complete=damage.node_id == "")
    if damage.node_id == "":
        broker.log(
            log.WARNING,
            "recent changes to users, permissions, policies, queues and bindings may be undone if "
            "the journal has lost more than one sector, or the only copy of a change. "
            "Check them with `amqbroker ctl export_definitions`",
        )


def report_unreplicated_queues(broker: Broker, *, are_definitions_complete: bool) -> None:
    """After journal damage, name the queues whose lost records no other replica can supply.

    A cluster node calls this again once it has the cluster's definitions, which may add queues.
    """
    damage = broker.context.damage
    reported = damage.reported_queue_ids
    if reported is None:
        return
    names: list[str] = []
    for queue in broker.all_queues():
        is_local = queue.line.log is not None and queue.is_served()
        if is_local and not has_other_source(queue) and queue.id not in reported:
            reported.add(queue.id)
            names.append(f"'{queue.name}'")
            _preserve_overlong_segments(queue, damage.overlong_segments)
    if are_definitions_complete:
        damage.reported_queue_ids = None
    if names:
        damage.has_lost_records = True
        more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
        broker.log(
            log.ERROR,
            "the journal was damaged, so these queues without another replica may have lost "
            f"messages: {', '.join(names[:NAMES_MAX])}{more}. Acknowledged messages may be "
            "delivered again. Damaged files and unused segments are kept with the suffix .damaged",
            event="messages_lost",
        )


def _preserve_overlong_segments(queue: Queue, names: set[str]) -> None:
    """Mark segments as damaged, so that their files are kept after the last known message."""
    for line in queue.lines():
        if line.log is not None:
            for segment in line.log.backlog.segments:
                if segment.name in names:
                    segment.is_damaged = True
