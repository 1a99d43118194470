"""Restores durable definitions and messages at startup.

Older versions did not store virtual host definitions. A virtual host without a stored definition is
therefore created when a queue or exchange refers to it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from amqbroker import log
from amqbroker.core import definitions
from amqbroker.core.broker import Broker
from amqbroker.core.parameters import read_parameter
from amqbroker.core.policy_changes import apply_all_policies
from amqbroker.core.read_definitions import read_policy, read_queue, read_user, read_vhost
from amqbroker.core.vhost import DELAY_QUEUE_PREFIX, VirtualHost
from amqbroker.errors import DiskError
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.registry import make_exchange
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.line import Line
from amqbroker.queues.queue import Queue
from amqbroker.queues.replica import restore_ready
from amqbroker.store.recovery import Recovered
from amqbroker.wire.tables import decode_table

# The virtual host for messages whose queue definition is lost.
LOST_VHOST: Final = "lost+found"
# The kinds of definitions that are restored first, because other definitions depend on them.
BASE_KINDS: Final = (definitions.VHOST_KIND, definitions.USER_KIND, definitions.NODE_KIND)


def restore(broker: Broker, recovered: Recovered) -> None:
    """Load the recovered state into an empty broker.

    Virtual hosts and users are restored first, then exchanges and queues, then bindings, then
    messages. Raise `DiskError` for a definition that cannot be decoded.
    """
    queues: list[Queue] = []
    _restore_each_definition(broker, recovered, _restore_base_definition, queues)
    _restore_each_definition(broker, recovered, _restore_definition, queues)
    for vhost in broker.vhosts.values():
        if vhost.policies.by_name or vhost.operator_policies.by_name:
            apply_all_policies(broker, vhost)
    _restore_each_definition(broker, recovered, _restore_binding, queues)
    # Avoid reusing any queue id that the journal found in a stored message or definition.
    broker.next_queue_id = max(broker.next_queue_id, broker.journal.next_queue_id)
    if recovered.problems:
        _recover_orphans(broker, recovered, queues)
    dropped = broker.journal.drop_unopened_queues()
    if dropped:
        broker.log(
            log.INFO, f"{dropped} messages of deleted queues were still on disk and are removed"
        )
    for queue in queues:
        for line in queue.lines():
            _restore_messages(line, recovered)
        if queue.deduplication is not None:
            queue.deduplication.restore(recovered.messages.pop(-queue.id, []))


def _recover_orphans(broker: Broker, recovered: Recovered, queues: list[Queue]) -> None:
    """Recover messages whose queue definition was lost in a damaged file.

    The messages are placed in new queues in the `lost+found` virtual host, where no user has
    permissions by default. Messages of deleted queues are skipped. A queue is assumed to be deleted
    if its id is older than the definitions snapshot, or if the journal shows that its definition
    was removed.
    """
    deleted: list[tuple[int, int]] = []
    for key, value in recovered.superseded_definitions:
        if key[:1] == definitions.QUEUE_KIND:
            deleted_queue = read_queue(broker, "", dict(decode_table(value, 0)))
            deleted.append((deleted_queue.id, deleted_queue.id + deleted_queue.reserved_id_count()))
    states = broker.journal.queue_states
    for queue_id in sorted(
        [line_id for line_id, state in states.items() if state.live or state.segments]
    ):
        if queue_id < recovered.snapshot_queue_id or any(
            first <= queue_id < end for first, end in deleted
        ):
            continue
        name = f"queue-{queue_id}"
        vhost = _ensure_vhost(broker, LOST_VHOST)
        table: Table = {"id": queue_id, "auto_delete": False, "arguments": {}}
        queue = _restore_queue(broker, vhost, name, table)
        broker.journal.define(
            definitions.queue_key(LOST_VHOST, name), definitions.queue_value(queue)
        )
        queues.append(queue)
        broker.log(
            log.ERROR,
            f"the definition of a queue is lost, probably in a damaged file. Its messages are now "
            f"in queue '{name}' in vhost '{LOST_VHOST}'. Give a user permissions there "
            "(amqbroker ctl set_permissions)",
        )


def _restore_each_definition(
    broker: Broker,
    recovered: Recovered,
    restore_one: Callable[[Broker, definitions.KeyReader, bytes, list[Queue]], None],
    queues: list[Queue],
) -> None:
    for key, value in recovered.definitions.items():
        try:
            restore_one(broker, definitions.KeyReader(key), value, queues)
        except Exception as error:
            # A record with a valid CRC can still be malformed, and decoding it can raise almost any
            # exception type.
            raise DiskError(
                f"a definition in the data directory is invalid, {key!r}: {error!r}. Another "
                "version may have written it: start that version, or restore a backup"
            ) from error


def _restore_definition(
    broker: Broker, reader: definitions.KeyReader, value: bytes, queues: list[Queue]
) -> None:
    """Restore an exchange, a queue, a policy or a parameter."""
    if reader.kind in BASE_KINDS or reader.kind == definitions.BINDING_KIND:
        return
    table: Table = dict(decode_table(value, 0))
    if reader.kind == definitions.GLOBAL_PARAMETER_KIND:
        broker.global_parameters[reader.name()] = str(table["json"])
        return
    vhost = _ensure_vhost(broker, reader.name())
    name = reader.name()
    if reader.kind == definitions.EXCHANGE_KIND:
        _restore_exchange(vhost, name, table)
    elif reader.kind == definitions.QUEUE_KIND:
        queues.append(_restore_queue(broker, vhost, name, table))
    elif reader.kind == definitions.POLICY_KIND:
        vhost.policies.put(read_policy(broker, name, table))
    elif reader.kind == definitions.OPERATOR_POLICY_KIND:
        vhost.operator_policies.put(read_policy(broker, name, table))
    elif reader.kind == definitions.PARAMETER_KIND:
        vhost.parameters[(name, reader.name())] = read_parameter(table)


def _restore_binding(
    broker: Broker, reader: definitions.KeyReader, value: bytes, queues: list[Queue]
) -> None:
    """Restore a binding. Exchanges and queues must have been restored already."""
    if reader.kind == definitions.BINDING_KIND:
        vhost = _ensure_vhost(broker, reader.name())
        source, binding = definitions.read_binding(reader)
        vhost.restore_binding(source, binding)


def _restore_base_definition(
    broker: Broker, reader: definitions.KeyReader, value: bytes, queues: list[Queue]
) -> None:
    """Restore the definition if it is a virtual host, a user or node-local state."""
    if reader.kind == definitions.VHOST_KIND:
        _restore_vhost(broker, reader.name(), dict(decode_table(value, 0)))
    elif reader.kind == definitions.USER_KIND:
        broker.users.put(read_user(broker, reader.name(), dict(decode_table(value, 0))))
    elif reader.kind == definitions.NODE_KIND and reader.name() == definitions.DEFAULTS_CREATED:
        broker.defaults_created = True


def _restore_vhost(broker: Broker, name: str, table: Table) -> None:
    vhost = VirtualHost(name, broker.journal, broker.events)
    read_vhost(broker, vhost, table)
    broker.vhosts[name] = vhost


def _ensure_vhost(broker: Broker, name: str) -> VirtualHost:
    vhost = broker.vhosts.get(name)
    if vhost is None:
        vhost = VirtualHost(name, broker.journal, broker.events)
        broker.vhosts[name] = vhost
        broker.journal.define(definitions.vhost_key(name), definitions.vhost_value(vhost))
    return vhost


def _restore_exchange(vhost: VirtualHost, name: str, table: Table) -> None:
    arguments = table["arguments"]
    assert isinstance(arguments, dict), name
    vhost.exchanges[name] = make_exchange(
        name,
        str(table["type"]),
        True,
        table["auto_delete"] is True,
        table["internal"] is True,
        arguments,
    )


def _restore_queue(broker: Broker, vhost: VirtualHost, name: str, table: Table) -> Queue:
    queue = read_queue(broker, name, table)
    queue.open_log(broker.journal)
    broker.next_queue_id = max(broker.next_queue_id, queue.id + queue.reserved_id_count())
    if name.startswith(DELAY_QUEUE_PREFIX):
        vhost.add_delay_queue(queue)
        return queue
    vhost.queues[name] = queue
    queue.vhost = vhost
    broker.start_expiry(vhost, queue)
    return queue


def _restore_messages(line: Line, recovered: Recovered) -> None:
    entries: list[QueueEntry] = []
    for entry in recovered.messages.pop(line.id, []):
        restored = QueueEntry(entry.message, line, entry.index)
        restored.expires_at = entry.expires_at
        restored.deliveries = entry.deliveries
        restored.state = entry.state
        restored.file = entry.file
        restored.redelivered = entry.redelivered
        line.memory.hold(entry.message)
        entries.append(restored)
    line.next_index = line.offered_index = recovered.next_index.get(line.id, 0)
    if line.queue.stream is None:
        restore_ready(line, entries)
    else:
        line.queue.stream.recover(entries, bool(recovered.problems))
    if line.queue.needs_message_checks:
        line.queue.wake()
