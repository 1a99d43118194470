"""Selects the definitions that a migration copies."""

import re
from collections.abc import Set

from amqbroker.auth.passwords import names_algorithm
from amqbroker.config.hashes import check_hash
from amqbroker.exchanges.registry import FEDERATION_UPSTREAM
from amqbroker.management.definitions.export import has_native_hash
from amqbroker.management.definitions.policy_targets import OPERATOR_POLICY, stem_of
from amqbroker.migration.brokers.exclusion import CLAIM_PREFIX
from amqbroker.migration.brokers.rabbitmq import ROLLBACK_USER
from amqbroker.migration.brokers.record import PARAMETERS
from amqbroker.migration.messages.shovels import PREFIXES
from amqbroker.migration.objects.queues import Item, QueueKey, Queues, key_of
from amqbroker.migration.objects.routes import routes_of


def select_definitions(document: Item, vhost: str) -> Item:
    """Return all definitions, or those of one virtual host and its users.

    The command's own parameters, shovels and user are left out.
    """
    users = {item.get("user") for item in document["permissions"] if item.get("vhost") == vhost}

    def is_selected(section: str, item: Item) -> bool:
        name = item.get("name")
        if section == "global_parameters":
            return not vhost and name not in PARAMETERS and not str(name).startswith(CLAIM_PREFIX)
        if section == "users":
            return name != ROLLBACK_USER and (not vhost or name in users)
        if item.get("user") == ROLLBACK_USER:
            return False
        if item.get("component") == "shovel" and str(name).startswith(PREFIXES):
            return False
        return vhost in ("", name if section == "vhosts" else item.get("vhost"))

    return {
        section: [
            item for item in value if not isinstance(item, dict) or is_selected(section, item)
        ]
        if isinstance(value, list)
        else value
        for section, value in document.items()
    }


def with_actual_queues(definitions: Item, queues: Queues) -> Item:
    """Give each queue its actual type, and leave out the auto-delete queues.

    RabbitMQ 3.13 exports no type for a queue that was declared without one. The copy of an
    auto-delete queue would fill forever if its subscriber came back under another name. One that
    is durable and has neither a binding nor a consumer is kept, because publishers address it by
    name.
    """
    bound = {route.queue for route in routes_of(definitions.get("bindings", []))}
    kept = {key for key, queue in queues.items() if queue.awaits_consumer} - bound
    temporary = {key_of(item) for item in definitions["queues"] if item.get("auto_delete") is True}
    definitions = without(definitions, temporary - kept, set())
    definitions["queues"] = [
        {**item, "type": queues[key_of(item)].type} if key_of(item) in queues else item
        for item in definitions["queues"]
    ]
    return definitions


def without(definitions: Item, queues: Set[QueueKey], exchanges: Set[QueueKey]) -> Item:
    """Return the definitions without some queues and exchanges, and without their bindings."""

    def is_kept(binding: Item) -> bool:
        vhost = str(binding.get("vhost"))
        omitted = queues if binding.get("destination_type") == "queue" else exchanges
        source, destination = (str(binding.get(end)) for end in ("source", "destination"))
        return (vhost, source) not in exchanges and (vhost, destination) not in omitted

    return definitions | {
        "queues": [item for item in definitions["queues"] if key_of(item) not in queues],
        "exchanges": [item for item in definitions["exchanges"] if key_of(item) not in exchanges],
        "bindings": list(filter(is_kept, definitions.get("bindings", []))),
    }


def sparing_links(definitions: Item, existing: Item) -> Item:
    """Leave out the definitions that would disturb the federation links that RabbitMQ runs.

    Setting even an equal policy restarts a link, which may delete its upstream queue. A link that
    has such a queue also manages the exchange in front of it, named `QUEUE A` or `QUEUE B`.
    """
    queues = set(map(key_of, existing["queues"]))
    inner = [
        key_of(item) for item in definitions["exchanges"] if item["type"] == FEDERATION_UPSTREAM
    ]
    managed = {key for key in inner if (key.vhost, key.name[:-2]) in queues}
    return without(definitions, set(), managed) | {
        section: _changed(definitions.get(section, []), existing.get(section, []))
        for section in ("policies", "parameters")
    }


def _changed(items: list[Item], existing: list[Item]) -> list[Item]:
    """Return the new and changed entries, each with the other parts of its narrowed policy.

    Those only seem to exist in RabbitMQ, where they are one policy that any part would replace.
    """

    def whole(item: Item) -> tuple[object, ...]:
        (vhost, name), component = key_of(item), item.get("component")
        return component, vhost, stem_of(name) if component in (None, OPERATOR_POLICY) else name

    changed = {whole(item) for item in items if item not in existing}
    return [item for item in items if whole(item) in changed]


def inexact_bindings(definitions: Item) -> dict[str, Item]:
    """Return the headers bindings with a void or binary value, which JSON does not preserve.

    The keys compare equal between the brokers.
    """
    exchanges = {
        key_of(item)
        for item in definitions["exchanges"]
        if (item.get("arguments") or {}).get("x-delayed-type", item.get("type")) == "headers"
    }
    found = {}
    for item in definitions.get("bindings", []):
        arguments, source = item.get("arguments") or {}, item.get("source")
        blanks = {name: None for name, value in arguments.items() if _is_inexact(value)}
        is_used = source in ("amq.headers", "amq.match") or (item.get("vhost"), source) in exchanges
        if blanks and is_used:
            found[repr(routes_of([item | {"arguments": arguments | blanks}]))] = item
    return found


def _is_inexact(value: object) -> bool:
    is_binary = isinstance(value, str) and (value.startswith("Not UTF-8, ") or "\ufffd" in value)
    return is_binary or value in (None, "undefined")


def without_inexact_bindings(definitions: Item) -> Item:
    """Leave out the bindings that only an AMQP client can create."""
    inexact = list(inexact_bindings(definitions).values())
    bindings = [item for item in definitions.get("bindings", []) if item not in inexact]
    return definitions | {"bindings": bindings}


def has_unusable_hash(user: Item) -> bool:
    """Return whether an import would reject a user's password hash."""
    stored = user.get("password_hash")
    if not stored or has_native_hash(user):
        return False
    try:
        check_hash(str(stored))
    except ValueError:
        return True
    return not names_algorithm(str(user.get("hashing_algorithm") or ""), str(stored))


def topology_of(definitions: Item) -> Item:
    """Return the definitions without users, permissions and global parameters."""
    sections = ("vhosts", "exchanges", "queues", "bindings", "policies", "parameters")
    return {section: definitions.get(section, []) for section in sections}


def with_names(text: str, definitions: Item) -> str:
    """Replace paths such as `queues[3]` by names, because the operator has no file to look at."""

    def name_of(match: re.Match[str]) -> str:
        section, index = match[1], int(match[2])
        items = definitions.get(section, [])
        if index >= len(items):
            return match[0]
        item = items[index]
        noun = "policy" if section == "policies" else section.removesuffix("s").replace("_", " ")
        name = item.get("name", item.get("user", item.get("destination")))
        place = f" in vhost '{item['vhost']}'" if "vhost" in item else ""
        return f"{item.get('component', noun)} '{name}'{place}{', ' if match[3] else ''}"

    return re.sub(r"^([a-z_]+)\[([0-9]+)\](\.?)", name_of, text, flags=re.MULTILINE)
