"""Decodes stored definitions (encoding.py) into virtual hosts, queues, policies and users."""

from amqbroker.auth.permissions import Permissions, TopicPermission
from amqbroker.auth.publish_limits import NO_LIMIT, PublishLimit
from amqbroker.auth.users import User
from amqbroker.config.hashes import check_hash
from amqbroker.core.broker import Broker
from amqbroker.core.topology.deletion_intents import INTENTS_FIELD, read_intents
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Table
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import read_placement
from amqbroker.queues.rules.policies import Policy
from amqbroker.queues.rules.settings import read_settings
from amqbroker.queues.types import type_of
from amqbroker.releases import PROTECTION_FIELD
from amqbroker.runtime import log
from amqbroker.text.patterns import MATCH_NOTHING, Pattern, PatternError
from amqbroker.wire.tables import as_int


def read_vhost(broker: Broker, vhost: VirtualHost, table: Table) -> None:
    """Update a virtual host from its stored definition."""
    vhost.description = str(table["description"])
    vhost.tags = _as_strings(table["tags"])
    vhost.is_protected_from_deletion = table.get(PROTECTION_FIELD) is True
    vhost.default_queue_type = str(table["default_queue_type"])
    vhost.max_connections = as_int(table["max_connections"])
    vhost.max_queues = as_int(table["max_queues"])
    vhost.deletion_intents = read_intents(table.get(INTENTS_FIELD))
    _read_publish_limit(broker, vhost.publish_limit, table)


def read_queue(broker: Broker, name: str, table: Table, durable: bool = True) -> Queue:
    """Build an empty queue from its stored definition, without adding it to a virtual host."""
    settings = read_settings(table)
    queue = type_of(settings.arguments).create_queue(
        broker.context,
        as_int(table["id"]),
        name,
        durable,
        table["auto_delete"] is True,
        as_int(table.get("owner", 0)),
        settings.arguments,
    )
    queue.set_settings(settings)
    queue.leader = str(table.get("leader", ""))
    queue.placement = read_placement(queue.leader, table.get("mirrors"))
    return queue


def read_policy(broker: Broker, name: str, table: Table) -> Policy:
    """Build a policy or an operator policy from its stored definition."""
    definition = table["definition"]
    priority = table["priority"]
    assert isinstance(definition, dict), name
    assert isinstance(priority, int), name
    (pattern,) = _read_patterns(broker, f"policy '{name}'", [table["pattern"]])
    return Policy(name, pattern, str(table["apply_to"]), priority, definition)


def read_user(broker: Broker, name: str, table: Table) -> User:
    """Build a user from the table that `definitions.user_value` encodes."""
    stored = _read_password_hash(broker, name, table["password_hash"])
    permissions: dict[str, Permissions] = {}
    for vhost, patterns in _as_table(table["permissions"]).items():
        configure, write, read = _read_patterns(broker, f"user '{name}'", patterns)
        permissions[vhost] = Permissions(configure, write, read)
    user = User(name, stored, _as_strings(table["tags"]), permissions)
    for vhost, exchanges in _as_table(table["topic_permissions"]).items():
        allowed: dict[str, TopicPermission] = {}
        for exchange, patterns in _as_table(exchanges).items():
            write, read = _read_patterns(broker, f"user '{name}'", patterns)
            allowed[exchange] = TopicPermission(write, read, name, vhost)
        user.topic_permissions[vhost] = allowed
    user.max_connections = as_int(table["max_connections"])
    user.max_channels = as_int(table["max_channels"])
    _read_publish_limit(broker, user.publish_limit, table)
    return user


def _read_publish_limit(broker: Broker, limit: PublishLimit, table: Table) -> None:
    messages = as_int(table.get("max_publish_rate", NO_LIMIT))
    broker.limit_publishes(limit, messages, as_int(table.get("max_publish_byte_rate", NO_LIMIT)))


def _read_patterns(broker: Broker, owner: str, stored: object) -> tuple[str, ...]:
    """Return the stored patterns, replacing each invalid one with a pattern that never matches."""
    texts: list[str] = []
    for text in _as_strings(stored):
        try:
            Pattern(text)
            texts.append(text)
        except PatternError as error:
            error_text = (
                f"the pattern '{text}' of {owner} cannot be used, and matches nothing: {error}. "
                "Set it again"
            )
            broker.log(log.ERROR, error_text)
            texts.append(MATCH_NOTHING)
    return tuple(texts)


def _read_password_hash(broker: Broker, name: str, stored: object) -> str | None:
    """Return the stored password hash, or None if the hash is missing or unusable.

    A hash is unusable if, for example, its cost parameters exceed this release's limits.
    """
    if stored is None:
        return None
    try:
        check_hash(str(stored))
    except ValueError as error:
        error_text = (
            f"user '{name}' cannot log in with a password, because the stored one is {error}. Set "
            f"a new one (amqbroker ctl change_password {name})"
        )
        broker.log(log.ERROR, error_text, user=name)
        return None
    return str(stored)


def _as_table(value: object) -> Table:
    assert isinstance(value, dict), value
    return value


def _as_strings(value: object) -> tuple[str, ...]:
    assert isinstance(value, list), value
    return tuple([str(text) for text in value])
