"""Counts the damage that recovery has found, and starts the replacement of damaged files."""

from __future__ import annotations

from amqbroker.core.broker import Broker
from amqbroker.queues.damage import has_other_source
from amqbroker.queues.placement import REMOTE_LEADER
from amqbroker.store.recovery import Recovered
from amqbroker.store.segments import SEGMENTS_DIRECTORY


def record_startup_damage(broker: Broker, recovered: Recovered) -> None:
    """Add recovery's problems to the node's record. Call this after the queues are restored."""
    damage, journal = broker.turn.damage, broker.journal
    problems = recovered.repaired + recovered.problems
    for problem in problems:
        if problem.affects_journal:
            damage.damaged_journal_files[problem.file] = True
    for name in dict.fromkeys([problem.file for problem in problems]):
        damage.found_count += 1
        # Startup has already replaced a damaged mark, snapshot copy or id file.
        if name not in damage.damaged_journal_files and not name.startswith(SEGMENTS_DIRECTORY):
            damage.repair_count += 1
    if not damage.damaged_journal_files:
        return
    if not journal.health.is_repairing():
        journal.replace_files()
    damage.has_lost_records = damage.node_id == "" or any(
        queue.line.log is not None and queue.role != REMOTE_LEADER and not has_other_source(queue)
        for queue in broker.all_queues()
    )
