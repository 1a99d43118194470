"""Applies the controller's definition changes to a running broker.

Changes arrive as keys and values (encoding.py). Applying a change is idempotent, so it may
arrive twice. Deleting an object also deletes its dependents, such as the bindings of a queue.
"""

from typing import Final

from amqbroker.auth.users import User
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding, policy_changes
from amqbroker.core.definitions.decoding import read_policy, read_queue, read_user, read_vhost
from amqbroker.core.definitions.encoding import KeyReader
from amqbroker.core.definitions.parameters import forget_vhost, put_parameter, read_parameter
from amqbroker.core.definitions.settings_changes import apply_settings
from amqbroker.core.definitions.user_changes import install_user, uninstall_user
from amqbroker.core.topology import delay_queues
from amqbroker.core.vhost import DELAY_QUEUE_PREFIX, VirtualHost
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.registry import make_exchange
from amqbroker.queues.replication.placement import read_placement
from amqbroker.queues.rules.settings import read_settings
from amqbroker.wire.tables import decode_table

# The kinds of definitions, ordered so that each kind comes after the kinds it depends on.
KINDS_IN_DEPENDENCY_ORDER: Final = (
    encoding.VHOST_KIND,
    encoding.USER_KIND,
    encoding.EXCHANGE_KIND,
    encoding.QUEUE_KIND,
    encoding.BINDING_KIND,
    encoding.POLICY_KIND,
    encoding.OPERATOR_POLICY_KIND,
    encoding.PARAMETER_KIND,
    encoding.GLOBAL_PARAMETER_KIND,
)
_ENCODED_DELAY_QUEUE_PREFIX: Final = DELAY_QUEUE_PREFIX.encode()


def is_shared(key: bytes) -> bool:
    """Return whether this definition is replicated to all nodes.

    A node's own state and its local delay queues are not replicated.
    """
    if key[:1] != encoding.QUEUE_KIND:
        return key[:1] != encoding.NODE_KIND
    if _ENCODED_DELAY_QUEUE_PREFIX not in key:
        return True
    reader = KeyReader(key)
    reader.name()
    return delay_queues.is_shared(reader.name())


def apply_definition(
    broker: Broker, key: bytes, value: bytes | None, is_transient: bool, from_snapshot: bool = False
) -> None:
    """Create or replace one definition, or delete it if `value` is None."""
    reader = KeyReader(key)
    table: Table | None = None
    if value is not None and reader.kind != encoding.BINDING_KIND:
        table = dict(decode_table(value, 0))
    if reader.kind == encoding.USER_KIND:
        _apply_user(broker, reader.name(), table, from_snapshot)
    elif reader.kind == encoding.VHOST_KIND:
        name = reader.name()
        if table is not None and _keep_intents(broker, name, table):
            value = encoding.encode(table)
        _apply_vhost(broker, name, table)
    elif reader.kind == encoding.GLOBAL_PARAMETER_KIND:
        name = reader.name()
        broker.global_parameters.pop(name, None)
        if table is not None:
            broker.global_parameters[name] = str(table["json"])
    else:
        vhost = broker.vhosts.get(reader.name())
        if vhost is None:
            return
        if reader.kind == encoding.BINDING_KIND:
            _apply_binding(vhost, reader, value is not None)
            return
        name = reader.name()
        if reader.kind == encoding.EXCHANGE_KIND:
            _apply_exchange(vhost, name, table, is_transient)
            return
        if reader.kind == encoding.QUEUE_KIND:
            _apply_queue(broker, vhost, name, table, is_transient, from_snapshot)
            return
        if reader.kind == encoding.PARAMETER_KIND:
            component, name = name, reader.name()
            if not _apply_parameter(broker, vhost, (component, name), table) and value is not None:
                broker.journal.define(key, value)
                return
        else:
            _apply_policy(broker, vhost, name, table, reader.kind)
            return
    # Users, virtual hosts and parameters are journaled here. The other kinds of definitions
    # returned early, because their handlers write to the journal.
    broker.link_definitions_version += 1
    if value is None:
        broker.journal.undefine(key)
    else:
        broker.journal.define(key, value)


def _apply_parameter(
    broker: Broker, vhost: VirtualHost, key: tuple[str, str], table: Table | None
) -> bool:
    """Set or remove a parameter, and return whether more than its progress has changed."""
    old, new = vhost.parameters.get(key), None if table is None else read_parameter(table)
    if old is not None and new is not None and old.differs_only_in_progress(new):
        old.progress = new.progress
        return False
    put_parameter(broker, vhost, key, new)
    return True


def _apply_user(broker: Broker, name: str, table: Table | None, from_snapshot: bool) -> None:
    """Create, update or delete a user. Updates are in place, because connections hold the
    `User`.
    """
    user = broker.users.get(name)
    if table is None:
        uninstall_user(broker, name, "is deleted")
        return
    decoded: User = read_user(broker, name, table)
    if user is not None and from_snapshot and user.password_hash != decoded.password_hash:
        # A snapshot does not show whether the user has been deleted and created again.
        uninstall_user(broker, name, "may have been replaced")
        user = None
    if user is None:
        install_user(broker, decoded)
    else:
        user.update_from(decoded)
    for vhost in broker.vhosts.values():
        vhost.permissions_changed()


def _keep_intents(broker: Broker, name: str, table: Table) -> bool:
    """Add a virtual host's unfinished deletions to a definition that comes from a configuration
    file. Return whether there are any.
    """
    vhost = broker.vhosts.get(name)
    if vhost is None or broker.journal.is_applying_remote_changes():
        return False
    table.update(encoding.intent_fields(vhost))
    return not vhost.deletion_intents.is_empty()


def _apply_vhost(broker: Broker, name: str, table: Table | None) -> None:
    vhost = broker.vhosts.get(name)
    if table is not None:
        if vhost is None:
            vhost = VirtualHost(name, broker.journal, broker.events)
            broker.vhosts[name] = vhost
        read_vhost(broker, vhost, table)
        return
    if vhost is None:
        return
    for client in broker.connections.all():
        if client.vhost is vhost:
            client.force_close(f"vhost '{name}' is deleted")
    for queue in list(vhost.queues.values()):
        broker.drop_queue(vhost, queue)
    for exchange in list(vhost.exchanges.values()):
        vhost.remove_exchange(exchange)
    forget_vhost(broker, vhost)


def _apply_exchange(vhost: VirtualHost, name: str, table: Table | None, is_transient: bool) -> None:
    exchange = vhost.exchanges.get(name)
    if table is None:
        if exchange is not None:
            vhost.remove_exchange(exchange)
        return
    if exchange is not None:
        if encoding.exchange_value(exchange) == encoding.encode(table):
            return
        vhost.remove_exchange(exchange)
    arguments = table["arguments"]
    assert isinstance(arguments, dict), name
    vhost.add_exchange(
        make_exchange(
            name,
            str(table["type"]),
            not is_transient,
            table["auto_delete"] is True,
            table["internal"] is True,
            arguments,
        )
    )


def _apply_queue(
    broker: Broker,
    vhost: VirtualHost,
    name: str,
    table: Table | None,
    is_transient: bool,
    from_snapshot: bool,
) -> None:
    is_delay_queue = name.startswith(DELAY_QUEUE_PREFIX)
    queue = vhost.find_delay_queue(name) if is_delay_queue else vhost.queues.get(name)
    if table is None:
        if queue is not None:
            broker.drop_queue(vhost, queue)
        return
    if queue is not None:
        if queue.id == table["id"]:
            apply_settings(broker, queue, read_settings(table))
            leader = str(table.get("leader", ""))
            if broker.cluster is not None:
                placement = read_placement(leader, table.get("mirrors"))
                broker.cluster.queues.place_queue(queue, leader, placement)
            return
        broker.drop_queue(vhost, queue)
    queue = read_queue(broker, name, table, not is_transient)
    if is_delay_queue:
        queue.is_delay_queue = True
        delay_queues.add_shared_delay_queue(broker, vhost, queue, from_snapshot)
    else:
        broker.add_queue(vhost, queue, from_snapshot)


def _apply_binding(vhost: VirtualHost, reader: KeyReader, exists: bool) -> None:
    name, binding = encoding.read_binding(reader)
    source = vhost.exchanges.get(name)
    if source is None:
        return
    if not exists:
        vhost.unbind(source, binding)
    elif vhost.has_destination(binding.destination):
        vhost.bind(source, binding)


def _apply_policy(
    broker: Broker, vhost: VirtualHost, name: str, table: Table | None, kind: bytes
) -> None:
    is_operator = kind == encoding.OPERATOR_POLICY_KIND
    if table is not None:
        policy_changes.set_policy(broker, vhost, read_policy(broker, name, table), is_operator)
        return
    policies = vhost.operator_policies if is_operator else vhost.policies
    if name in policies.by_name:
        policy_changes.clear_policy(broker, vhost, name, is_operator)
