"""A runtime parameter of a virtual host, and its encoding in the journal."""

import json
from typing import TYPE_CHECKING, final

from mypy_extensions import mypyc_attr

from amqbroker.core.definitions.encoding import REQUIRED_RELEASE_FIELD, encode, parameter_key
from amqbroker.exchanges.base import Table
from amqbroker.releases import LINKS_RELEASE

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost


@final
class Parameter:
    """A parameter of a virtual host: a shovel, a federation upstream or a set of upstreams.

    `text` is the value as JSON. `author` is the qualified name of the user whose rights limit the
    parameter's links, or "" if an administrator set it.

    A parameter that `is_legacy` was stored by a release without links, or while such a release was
    in the cluster. It is paused and may be invalid. It probably came with imported definitions, and
    starting it after an upgrade would take messages from the broker that they came from.

    `token` is random, and distinguishes the parameter from one with the same name in another
    cluster or at another time. `progress` is written by its link (transfer/relay/progress.py).
    `former_bindings` has the exchanges and keys that a shovel has read before, and
    `generated_queues` the server-named queues that it has declared in other brokers. All four
    outlast changes of the value, and are not exported.
    """

    def __init__(
        self, text: str, author: str = "", is_paused: bool = False, is_legacy: bool = False
    ) -> None:
        self.text = text
        self.author = author
        self.is_paused = is_paused or is_legacy
        self.is_legacy = is_legacy
        self.token = ""
        self.progress: Table = {}
        self.former_bindings: tuple[tuple[str, str], ...] = ()
        self.generated_queues: tuple[str, ...] = ()
        # What the link engine has derived from the value, which is expensive to parse.
        self.parsed: object = None

    def differs_only_in_progress(self, other: Parameter) -> bool:
        """Return whether both parameters define the same links."""
        return (self.text, self.author, self.token) == (other.text, other.author, other.token) and (
            self.is_paused == other.is_paused
            and self.is_legacy == other.is_legacy
            and self.generated_queues == other.generated_queues
        )

    def encode(self) -> bytes:
        """Return the parameter's value in the journal."""
        table: Table = {"json": self.text}
        if not self.is_legacy:
            table["user"] = self.author
            table["paused"] = self.is_paused
            table["token"] = self.token
            table["progress"] = self.progress
            table[REQUIRED_RELEASE_FIELD] = LINKS_RELEASE
        if self.former_bindings:
            table["former_bindings"] = json.dumps(self.former_bindings)
        if self.generated_queues:
            table["generated_queues"] = json.dumps(self.generated_queues)
        return encode(table)


def read_parameter(table: Table) -> Parameter:
    """Decode a parameter from its value in the journal."""
    parameter = Parameter(
        str(table["json"]),
        str(table.get("user", "")),
        table.get("paused") is True,
        REQUIRED_RELEASE_FIELD not in table,
    )
    parameter.token = str(table.get("token", ""))
    progress = table.get("progress")
    if isinstance(progress, dict):
        parameter.progress = progress
    former = json.loads(str(table.get("former_bindings", "[]")))
    parameter.former_bindings = tuple([(exchange, key) for exchange, key in former])
    parameter.generated_queues = tuple(json.loads(str(table.get("generated_queues", "[]"))))
    return parameter


@mypyc_attr(allow_interpreted_subclasses=True)
class LinkDirectory:
    """What the core knows of links. This one knows none: see management/link_index.py."""

    def put(self, vhost: str, key: tuple[str, str], parameter: Parameter | None) -> None:
        """Note that a parameter has been set or removed."""

    def owns_queue(self, vhost: str, name: str) -> bool:
        """Return whether a queue lasts as long as the definition of a link."""
        return False


def put_parameter(
    broker: Broker, vhost: VirtualHost, key: tuple[str, str], parameter: Parameter | None
) -> None:
    """Set or remove a parameter in memory."""
    if parameter is None:
        vhost.parameters.pop(key, None)
    else:
        vhost.parameters[key] = parameter
    broker.links.put(vhost.name, key, parameter)


def forget_vhost(broker: Broker, vhost: VirtualHost) -> None:
    """Remove an emptied virtual host from memory, with its parameters."""
    for key in list(vhost.parameters):
        put_parameter(broker, vhost, key, None)
    del broker.vhosts[vhost.name]


def remove_parameter(broker: Broker, vhost: VirtualHost, component: str, name: str) -> int:
    """Remove an existing parameter, and return the journal position to wait for."""
    put_parameter(broker, vhost, (component, name), None)
    broker.link_definitions_version += 1
    event: Table = {"component": component, "name": name, "vhost": vhost.name}
    broker.events.emit("parameter.cleared", event)
    return broker.journal.undefine(parameter_key(vhost.name, component, name))
