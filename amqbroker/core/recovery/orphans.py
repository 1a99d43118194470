"""Orphans: recovered messages whose queue definition was lost in a damaged file.

A single broker puts them into new queues in the `lost+found` virtual host, where no user has
permissions by default. A cluster node keeps them until the controller's first snapshot arrives,
because the queues that the snapshot creates adopt them. It falls back to `lost+found` only if it
becomes the controller first. A node-local record preserves the orphans across restarts.
"""

from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.decoding import read_queue
from amqbroker.core.recovery.restore_messages import restore_messages
from amqbroker.core.recovery.startup_damage import report_unreplicated_queues
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Table
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.queue import Queue
from amqbroker.runtime import log
from amqbroker.store.journal.local_records import local_key, write_local_record
from amqbroker.store.line_ids import base_id
from amqbroker.store.recovery.replay import Recovered
from amqbroker.wire.tables import decode_table

LOST_VHOST: Final = "lost+found"
# The name of the record that exists while orphans are kept. Its table has one key for each id that
# would get a queue in `lost+found`.
ORPHANS_RECORD: Final = "orphans"


def keep_orphans(broker: Broker, recovered: Recovered) -> None:
    """Keep the messages of all queues that startup has not opened, if the journal is damaged."""
    journal = broker.journal
    if not (recovered.has_journal_damage() or has_orphans(broker)):
        return
    orphans = broker.context.damage.orphans
    for log_id, state in journal.queue_states.items():
        if state.live or state.segments:
            orphans[log_id] = recovered.messages.pop(log_id, [])
            # A clean shutdown records the redelivered flags of open queues only.
            for entry in orphans[log_id]:
                entry.redelivered = True
            if state.segments:
                state.redelivered.add(state.segments[0].first, state.segments[-1].last)
    lost_ids = _recorded_ids(broker) + _undeleted_ids(broker, recovered)
    table: Table = {str(each): True for each in lost_ids if each in orphans}
    if orphans or lost_ids:
        write_local_record(journal, ORPHANS_RECORD, encoding.encode(table))


def has_orphans(broker: Broker) -> bool:
    """Return whether unopened queues are being kept."""
    return local_key(ORPHANS_RECORD) in broker.journal.definitions


def adopt_orphans(broker: Broker, queue: Queue) -> bool:
    """Give a queue that has just opened its logs the orphans it owns. Return whether it had any."""
    orphans = broker.context.damage.orphans
    if not orphans or not (
        -queue.id in orphans or any(line.id in orphans for line in queue.lines())
    ):
        return False
    restore_messages(queue, orphans, may_have_lost_messages=True)
    return True


def drop_orphans(broker: Broker) -> None:
    """Drop the messages that no queue has adopted."""
    journal, orphans = broker.journal, broker.context.damage.orphans
    if has_orphans(broker):
        for queue in broker.all_queues():
            # A policy may have switched deduplication on after the queue was created.
            if (cache := deduplication_of(queue)) is not None and -queue.id in orphans:
                cache.restore(orphans[-queue.id])
        orphans.clear()
        write_local_record(journal, ORPHANS_RECORD, None)
        # The orphans have kept compaction from replacing the damaged files.
        journal.resume_repair()
    report_unreplicated_queues(broker, are_definitions_complete=True)
    dropped = journal.drop_unopened_queues()
    if dropped:
        broker.log(
            log.INFO, f"{dropped} messages of deleted or non-durable queues are removed from disk"
        )


def move_orphans_to_lost_and_found(broker: Broker) -> None:
    """Create a queue in `lost+found` for each lost definition, and drop the other orphans."""
    for queue_id in sorted(_recorded_ids(broker)):
        if queue_id not in broker.context.damage.orphans:
            continue
        name = f"queue-{queue_id}"
        table: Table = {"id": queue_id, "auto_delete": False, "arguments": {}}
        table["leader"] = broker.context.damage.node_id
        queue = read_queue(broker, name, table)
        broker.add_queue(ensure_vhost(broker, LOST_VHOST), queue)
        adopt_orphans(broker, queue)
        broker.log(
            log.ERROR,
            f"the definition of a queue is lost, probably in a damaged file. Its messages are now "
            f"in queue '{name}' in vhost '{LOST_VHOST}'. Give a user permissions there "
            "(amqbroker ctl set_permissions)",
        )
    drop_orphans(broker)


def ensure_vhost(broker: Broker, name: str) -> VirtualHost:
    """Return a virtual host, and create it first if it has no stored definition."""
    vhost = broker.vhosts.get(name)
    if vhost is None:
        vhost = VirtualHost(name, broker.journal, broker.events)
        broker.vhosts[name] = vhost
        broker.journal.define(encoding.vhost_key(name), encoding.vhost_value(vhost))
    return vhost


def _recorded_ids(broker: Broker) -> list[int]:
    record = broker.journal.definitions.get(local_key(ORPHANS_RECORD))
    return [] if record is None else [int(key) for key in dict(decode_table(record, 0))]


def _undeleted_ids(broker: Broker, recovered: Recovered) -> list[int]:
    """Return the ids of the orphans whose queues have not been deleted.

    A queue is assumed to be deleted if its id is older than the definitions snapshot, or if the
    journal shows that its definition was removed.
    """
    deleted: list[tuple[int, int]] = []
    for key, value in recovered.superseded_definitions:
        if key[:1] == encoding.QUEUE_KIND:
            queue = read_queue(broker, "", dict(decode_table(value, 0)))
            deleted.append((queue.id, queue.id + queue.reserved_id_count()))
    return [
        log_id
        for log_id in broker.context.damage.orphans
        if base_id(log_id) >= recovered.snapshot_queue_id
        and not any(first <= base_id(log_id) < end for first, end in deleted)
    ]
