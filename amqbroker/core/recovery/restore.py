"""Restores durable definitions and messages at startup.

Older versions did not store virtual host definitions. A virtual host without a stored definition is
therefore created when a queue or exchange refers to it.
"""

from collections.abc import Callable
from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.decoding import read_policy, read_queue, read_user, read_vhost
from amqbroker.core.definitions.parameters import put_parameter, read_parameter
from amqbroker.core.definitions.policy_changes import apply_all_policies
from amqbroker.core.definitions.settings_changes import record_priorities
from amqbroker.core.recovery.orphans import (
    ensure_vhost,
    has_orphans,
    keep_orphans,
    move_orphans_to_lost_and_found,
)
from amqbroker.core.recovery.restore_messages import restore_messages
from amqbroker.core.recovery.salvaged_state import make_consistent
from amqbroker.core.vhost import DELAY_QUEUE_PREFIX, VirtualHost
from amqbroker.errors import DiskError
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.registry import make_exchange
from amqbroker.queues.queue import Queue
from amqbroker.store.line_ids import base_id
from amqbroker.store.recovery.replay import Recovered
from amqbroker.wire.tables import decode_table

# The kinds of definitions that are restored first, because other definitions depend on them.
BASE_KINDS: Final = (encoding.VHOST_KIND, encoding.USER_KIND, encoding.NODE_KIND)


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
    if recovered.has_journal_damage() and not broker.context.damage.node_id:
        make_consistent(broker, recovered, queues)
    _restore_each_definition(broker, recovered, _restore_binding, queues)
    # Avoid reusing any queue id that the journal found in a stored message or definition.
    broker.next_queue_id = max(broker.next_queue_id, broker.journal.next_queue_id)
    for queue in queues:
        restore_messages(
            queue,
            recovered.messages,
            may_have_lost_messages=bool(recovered.problems),
            was_clean=recovered.clean and not recovered.problems,
            is_restored=recovered.is_restored,
        )
        if queue.settings().default_priorities and not broker.context.damage.node_id:
            broker.journal.state.is_release_stamped = True
            if broker.journal.state.has_older_release_run:
                # It has added messages of all priorities to the base line.
                record_priorities(broker, queue)
    keep_orphans(broker, recovered)
    if not (broker.context.damage.node_id and has_orphans(broker)):
        move_orphans_to_lost_and_found(broker)


def _restore_each_definition(
    broker: Broker,
    recovered: Recovered,
    restore_one: Callable[[Broker, encoding.KeyReader, bytes, list[Queue]], None],
    queues: list[Queue],
) -> None:
    for key, value in recovered.definitions.items():
        try:
            restore_one(broker, encoding.KeyReader(key), value, queues)
        except Exception as error:
            # A record with a valid CRC can still be malformed, and decoding it can raise almost any
            # exception type.
            raise DiskError(
                f"a definition in the data directory is invalid, {key!r}: {error!r}. Another "
                "version may have written it: start that version, or restore a backup"
            ) from error


def _restore_definition(
    broker: Broker, reader: encoding.KeyReader, value: bytes, queues: list[Queue]
) -> None:
    """Restore an exchange, a queue, a policy or a parameter."""
    if reader.kind in BASE_KINDS or reader.kind == encoding.BINDING_KIND:
        return
    table: Table = dict(decode_table(value, 0))
    if reader.kind == encoding.GLOBAL_PARAMETER_KIND:
        broker.global_parameters[reader.name()] = str(table["json"])
        return
    vhost = ensure_vhost(broker, reader.name())
    name = reader.name()
    if reader.kind == encoding.EXCHANGE_KIND:
        _restore_exchange(vhost, name, table)
    elif reader.kind == encoding.QUEUE_KIND:
        queues.append(_restore_queue(broker, vhost, name, table))
    elif reader.kind == encoding.POLICY_KIND:
        vhost.policies.put(read_policy(broker, name, table))
    elif reader.kind == encoding.OPERATOR_POLICY_KIND:
        vhost.operator_policies.put(read_policy(broker, name, table))
    elif reader.kind == encoding.PARAMETER_KIND:
        put_parameter(broker, vhost, (name, reader.name()), read_parameter(table))


def _restore_binding(
    broker: Broker, reader: encoding.KeyReader, value: bytes, queues: list[Queue]
) -> None:
    """Restore a binding. Exchanges and queues must have been restored already.

    A cluster node skips a binding whose source or destination it has lost. The controller's
    snapshot restores both.
    """
    if reader.kind == encoding.BINDING_KIND:
        vhost = ensure_vhost(broker, reader.name())
        source, binding = encoding.read_binding(reader)
        is_complete = source in vhost.exchanges and vhost.has_destination(binding.destination)
        if is_complete or not broker.context.damage.node_id:
            vhost.restore_binding(source, binding)


def _restore_base_definition(
    broker: Broker, reader: encoding.KeyReader, value: bytes, queues: list[Queue]
) -> None:
    """Restore the definition if it is a virtual host, a user or node-local state."""
    if reader.kind == encoding.VHOST_KIND:
        _restore_vhost(broker, reader.name(), dict(decode_table(value, 0)))
    elif reader.kind == encoding.USER_KIND:
        broker.users.put(read_user(broker, reader.name(), dict(decode_table(value, 0))))
    elif reader.kind == encoding.NODE_KIND and reader.name() == encoding.DEFAULTS_CREATED:
        broker.defaults_created = True


def _restore_vhost(broker: Broker, name: str, table: Table) -> None:
    vhost = VirtualHost(name, broker.journal, broker.events)
    read_vhost(broker, vhost, table)
    broker.vhosts[name] = vhost


def _restore_exchange(vhost: VirtualHost, name: str, table: Table) -> None:
    arguments = table["arguments"]
    assert isinstance(arguments, dict), name
    exchange = vhost.exchanges[name] = make_exchange(
        name,
        str(table["type"]),
        True,
        table["auto_delete"] is True,
        table["internal"] is True,
        arguments,
    )
    vhost.alternate_routes.put(name, exchange.alternate)


def _restore_queue(broker: Broker, vhost: VirtualHost, name: str, table: Table) -> Queue:
    queue = read_queue(broker, name, table)
    queue.open_log(broker.journal)
    broker.next_queue_id = max(broker.next_queue_id, base_id(queue.id) + queue.reserved_id_count())
    if name.startswith(DELAY_QUEUE_PREFIX):
        vhost.add_delay_queue(queue)
        return queue
    vhost.queues[name] = queue
    vhost.index_route(queue)
    queue.vhost = vhost
    broker.context.census.add(queue)
    return queue
