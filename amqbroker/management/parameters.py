"""Runtime parameters: JSON values stored per virtual host and component, or globally.

The parameters of a virtual host define shovels and federation upstreams, which the link engine
runs (transfer/relay/). Virtual host and user limits have their own functions.

In these functions, `author` is the qualified name of the acting user, or "" for all rights.

Source: RabbitMQ's `rabbit_runtime_parameters`.
"""

import json
from collections.abc import Iterator
from typing import Final

from amqbroker.auth.users import ADMINISTRATOR, INTERNAL, User
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.cluster_name import (
    CLUSTER_NAME_PARAMETER,
    DEFAULT_CLUSTER_NAME,
    cluster_name,
)
from amqbroker.core.definitions.encoding import FILE_EDITS_PARAMETER
from amqbroker.core.definitions.parameters import Parameter, put_parameter, remove_parameter
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import AmqpError
from amqbroker.exchanges.base import Table
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, ManagementError
from amqbroker.management.lookup import check_name, find_vhost
from amqbroker.management.values import DEPTH_MAX
from amqbroker.runtime import log
from amqbroker.text.json_reader import is_deeper
from amqbroker.text.redaction import without_secrets
from amqbroker.transfer.federation.upstreams import UPSTREAM
from amqbroker.transfer.link_ends import check_new_author, hand_over_queue
from amqbroker.transfer.link_providers import PROVIDERS
from amqbroker.transfer.relay.rights import check_uri, is_administrator, is_same_user
from amqbroker.transfer.relay.spec import InvalidLinkError
from amqbroker.transfer.relay.uris import Uri

# The parameter components that RabbitMQ's bundled plugins define.
COMPONENTS: Final = (
    "federation",
    "federation-upstream",
    "federation-upstream-set",
    "shovel",
)
POLICY_COMPONENTS: Final = ("policy", "operator_policy")
# The component under which RabbitMQ lists the limits of a virtual host.
VHOST_LIMITS: Final = "vhost-limits"


def set_parameter(
    broker: Broker, vhost: str, component: str, name: str, value: object, author: str = ""
) -> int:
    """Create or replace a parameter. `value` is decoded JSON.

    A paused parameter stays paused, except that a legacy one starts if its value changes.
    """
    found = find_vhost(broker, vhost)
    _check_identity(component, name)
    text = encode_value(value)
    old = found.parameters.get((component, name))
    if old is not None and _is_written_back(old, value, author):
        return found.last_change_position(encoding.parameter_key(vhost, component, name))
    check_link(broker, vhost, component, name, value, author)
    is_paused = old is not None and old.is_paused and not old.is_legacy
    new = Parameter(text, author, is_paused)
    return _store(broker, found, component, name, new)


def import_parameter(
    broker: Broker,
    vhost: str,
    component: str,
    name: str,
    value: object,
    paused: bool = False,
    author: str = "",
) -> int:
    """Set a parameter from imported definitions. With `paused`, its links do not start.

    An equal parameter is left as it is, so that an import neither resumes a link nor lifts its
    author's limits. An invalid value does not fail the import, but is stored as a legacy parameter.
    """
    found = find_vhost(broker, vhost)
    _check_identity(component, name)
    text = encode_value(value)
    old = found.parameters.get((component, name))
    if old is not None and json.loads(old.text) == value:
        return found.last_change_position(encoding.parameter_key(vhost, component, name))
    is_paused = paused or (old is not None and old.is_paused and not old.is_legacy)
    is_legacy = bool(why_link_cannot_run(broker, vhost, component, name, value))
    return _store(broker, found, component, name, Parameter(text, author, is_paused, is_legacy))


def set_paused(
    broker: Broker, vhost: str, component: str, name: str, paused: bool, author: str = ""
) -> int:
    """Pause or resume the links that a parameter defines.

    Nobody knows who set a legacy parameter, so the user who resumes it becomes its author. The
    author can read its passwords, so only an administrator may resume one that has any.
    """
    found = find_vhost(broker, vhost)
    old = found.parameters.get((component, name))
    if old is None:
        raise ManagementError(NOT_FOUND, f"no {component} '{name}' in vhost '{vhost}'")
    if old.is_paused == paused:
        return found.last_change_position(encoding.parameter_key(vhost, component, name))
    if old.is_legacy:
        value = json.loads(old.text)
        if not is_administrator(author) and without_secrets(value) != value:
            raise ManagementError(
                BAD_ARGUMENT,
                f"{component} '{name}' has a password and no author, so only an administrator may "
                "resume it: set it again to run it as your own",
            )
        check_link(broker, vhost, component, name, value, author)
    new = Parameter(old.text, author if old.is_legacy else old.author, paused)
    return _store(broker, found, component, name, new)


def _is_written_back(old: Parameter, value: object, author: str) -> bool:
    """Return whether a value is the stored one as it was listed, and must not replace it."""
    stored = json.loads(old.text)
    if value == stored:
        return old.is_legacy and not author
    return value == without_secrets(stored)


def check_link(
    broker: Broker, vhost: str, component: str, name: str, value: object, author: str
) -> None:
    """Raise `ManagementError` if a parameter's value is invalid or exceeds the author's rights."""
    try:
        for uri in _checked_uris(broker, vhost, component, name, value, author):
            if uri.is_local and uri.vhost not in broker.vhosts:
                raise InvalidLinkError(
                    f'a link may not connect to vhost "{uri.vhost}", which does not exist'
                )
    except InvalidLinkError as error:
        raise ManagementError(BAD_ARGUMENT, f"Validation failed\n\n{error}", str(error)) from None


def why_link_cannot_run(
    broker: Broker, vhost: str, component: str, name: str, value: object
) -> str:
    """Return why an imported parameter has to stay paused, or "" if its links can run."""
    try:
        _checked_uris(broker, vhost, component, name, value, "")
    except InvalidLinkError as error:
        return str(error)
    return ""


def _checked_uris(
    broker: Broker, vhost: str, component: str, name: str, value: object, author: str
) -> list[Uri]:
    uris: list[Uri] = []
    for provider in PROVIDERS:
        if component in provider.components:
            uris += provider.check(vhost, component, name, value)
    for uri in uris:
        check_uri(broker, uri, author)
    return uris


def _check_identity(component: str, name: str) -> None:
    if component in POLICY_COMPONENTS:
        raise ManagementError(BAD_ARGUMENT, "policies may not be set using this method")
    if component == VHOST_LIMITS:
        raise ManagementError(BAD_ARGUMENT, "use set_vhost_limits to set virtual host limits")
    if component not in COMPONENTS:
        raise ManagementError(BAD_ARGUMENT, f"Validation failed\n\ncomponent {component} not found")
    check_name("a parameter", name)


def _store(
    broker: Broker, vhost: VirtualHost, component: str, name: str, parameter: Parameter
) -> int:
    try:
        check_new_author(broker, vhost, component, name, parameter)
    except AmqpError as error:
        text = f"{component} '{name}' keeps messages for another user: {error.reply_text}"
        raise ManagementError(BAD_ARGUMENT, text) from None
    if component == UPSTREAM and not parameter.is_paused:
        _ensure_unique_cluster_name(broker)
    old = vhost.parameters.get((component, name))
    if old is not None:
        parameter.token, parameter.progress = old.token, old.progress
        parameter.generated_queues = old.generated_queues
    parameter.token = parameter.token or broker.random.randbytes(8).hex()
    hand_over_queue(broker, vhost, component, name, parameter)
    put_parameter(broker, vhost, (component, name), parameter)
    broker.link_definitions_version += 1
    event: Table = {"component": component, "name": name, "vhost": vhost.name}
    shown = encode_value(without_secrets(json.loads(parameter.text)))
    broker.events.emit("parameter.set", {**event, "value": shown})
    key = encoding.parameter_key(vhost.name, component, name)
    return broker.journal.define(key, parameter.encode())


def _ensure_unique_cluster_name(broker: Broker) -> None:
    """Replace the default cluster name, because federation tells clusters apart by name."""
    if cluster_name(broker) == DEFAULT_CLUSTER_NAME:
        name = f"{DEFAULT_CLUSTER_NAME}-{broker.random.randrange(10**8):08}"
        set_global_parameter(broker, CLUSTER_NAME_PARAMETER, name)
        broker.log(log.INFO, f"the cluster is now called '{name}': federation needs a unique name")


def clear_parameter(broker: Broker, vhost: str, component: str, name: str) -> int:
    """Remove a parameter."""
    found = find_vhost(broker, vhost)
    if component in POLICY_COMPONENTS:
        raise ManagementError(BAD_ARGUMENT, "policies may not be cleared using this method")
    if (component, name) not in found.parameters:
        raise ManagementError(NOT_FOUND, "Parameter does not exist")
    hand_over_queue(broker, found, component, name, None)
    return remove_parameter(broker, found, component, name)


def list_parameters(
    broker: Broker, vhost: str, name: str | None = None
) -> Iterator[dict[str, object]]:
    """Iterate over the parameters of a virtual host, or over those with a name, sorted by
    component and name.
    """
    stored = find_vhost(broker, vhost).parameters
    found = sorted([(key, each.text) for key, each in stored.items() if name in (None, key[1])])
    return (
        {"vhost": vhost, "component": key[0], "name": key[1], "value": json.loads(text)}
        for key, text in found
    )


def link_author(user: User) -> str:
    """Return the `author` of the parameters that this user sets.

    An internal administrator can grant itself any permission, but an external one cannot.
    """
    return "" if user.source == INTERNAL and ADMINISTRATOR in user.tags else user.qualified_name()


def parameter_as_seen_by(broker: Broker, user: User, row: dict[str, object]) -> dict[str, object]:
    """Redact a row of `list_parameters`, unless the user is an administrator or its author.

    Those two get the passwords, because tools such as Terraform compare the whole value.
    """
    vhost = broker.vhosts.get(str(row["vhost"]))
    stored = vhost and vhost.parameters.get((str(row["component"]), str(row["name"])))
    is_author = stored is not None and is_same_user(stored.author, user.qualified_name())
    if is_author or ADMINISTRATOR in user.tags:
        return row
    return {**row, "value": without_secrets(row["value"])}


def set_global_parameter(broker: Broker, name: str, value: object) -> int:
    """Create or replace a global parameter. `value` is decoded JSON."""
    check_name("a global parameter", name)
    if name == FILE_EDITS_PARAMETER:
        raise ManagementError(BAD_ARGUMENT, f"the global parameter '{name}' is reserved")
    text = encode_value(value)
    broker.global_parameters[name] = text
    broker.link_definitions_version += 1
    broker.events.emit(
        "parameter.set", {"name": name, "value": encode_value(without_secrets(value))}
    )
    return broker.journal.define(
        encoding.global_parameter_key(name), encoding.parameter_value(text)
    )


def clear_global_parameter(broker: Broker, name: str) -> int:
    """Remove a global parameter."""
    if name == FILE_EDITS_PARAMETER or broker.global_parameters.pop(name, None) is None:
        raise ManagementError(NOT_FOUND, "Parameter does not exist")
    broker.link_definitions_version += 1
    broker.events.emit("parameter.cleared", {"name": name})
    return broker.journal.undefine(encoding.global_parameter_key(name))


def list_global_parameters(broker: Broker, name: str | None = None) -> list[dict[str, object]]:
    """Return the global parameters sorted by name, or the one with this name."""
    stored = broker.global_parameters
    return [
        {"name": each, "value": json.loads(stored[each])}
        for each in (sorted(stored) if name is None else [name])
        if each in stored and each != FILE_EDITS_PARAMETER
    ]


def encode_value(value: object) -> str:
    """Encode a parameter value as JSON for storage, or raise `ManagementError`."""
    # A value that is nested too deeply could be stored, but not listed afterwards.
    if is_deeper(value, DEPTH_MAX):
        raise ManagementError(BAD_ARGUMENT, f"the value is nested deeper than {DEPTH_MAX} levels")
    try:
        return json.dumps(value, allow_nan=False)
    except (TypeError, ValueError, RecursionError) as error:
        raise ManagementError(BAD_ARGUMENT, f"the value is not valid JSON: {error}") from error
