"""Lists and restarts shovels and federation links.

Only the node that runs a link knows its status, but every node knows which links are defined. The
node that receives a request therefore starts from the definitions and adds the reports of all
nodes. Each link has exactly one row, even if two nodes run it or its node is down.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Any, Final

from msgspec.structs import replace

from amqbroker.core.broker import Broker
from amqbroker.management.errors import NOT_FOUND, REFUSED, ManagementError
from amqbroker.management.link_fields import FEDERATION, SHOVEL
from amqbroker.management.lookup import find_vhost
from amqbroker.transfer.relay.engine import Relay
from amqbroker.transfer.relay.spec import LinkId, LinkSpec
from amqbroker.transfer.relay.status import (
    BLOCKED,
    PAUSED,
    RUNNING,
    STARTING,
    TERMINATED,
    LinkStatus,
)

type Row = dict[str, Any]

STATES: Final = (STARTING, RUNNING, BLOCKED, TERMINATED, PAUSED)
# The fields of `LinkStatus` that are columns under the same name.
_STATUS_COLUMNS: Final = (
    *("state", "reason", "since_ms", "source_uri", "destination_uri"),
    *("forwarded", "pending", "remaining", "backlog", "waiting_s", "offset"),
)
COLUMNS: Final = (
    *("kind", "vhost", "name", "id", "node", *_STATUS_COLUMNS),
    *("component", "parameter", "connection", "details"),
)


def short_id(link: LinkId) -> str:
    """Return the eight hexadecimal digits by which commands refer to a link."""
    text = f"{link.kind}\0{link.vhost}\0{link.name}"
    return blake2b(text.encode("utf-8", "surrogateescape"), digest_size=4).hexdigest()


def defined_links(broker: Broker, relay: Relay, vhost: str, kind: str = "") -> list[LinkSpec]:
    """Return the links of a virtual host and of a kind. An empty name selects all."""
    if vhost:
        find_vhost(broker, vhost)
    # Deriving the federation links visits all queues and exchanges.
    specs = relay.specs(vhost, SHOVEL if kind == SHOVEL else "")
    return [spec for spec in specs if kind in ("", spec.id.kind)]


def local_rows(
    broker: Broker, relay: Relay, vhost: str, is_merged: bool = True, kind: str = ""
) -> Iterator[Row]:
    """Yield the links that this node runs.

    The controller adds the links that no node can run, so that the metrics count them once. The
    node that ran a paused link knows more about it, but reports that only if `is_merged`.
    """
    specs = defined_links(broker, relay, vhost, kind)
    running = {status.spec.id: status for status in relay.statuses(specs)}
    is_controller = broker.cluster is None or broker.cluster.is_controller()
    for spec in specs:
        if spec.id in running and (is_merged or is_controller or not spec.is_paused):
            yield _row(running[spec.id], broker.name)
        elif is_controller:
            status = _unreported_status(broker, relay, spec)
            if status.state != STARTING:
                yield _row(status, "")


def merged_rows(
    broker: Broker, relay: Relay, specs: list[LinkSpec], reports: Iterable[Row]
) -> Iterator[Row]:
    """Yield one row for each of `specs`, given the `local_rows` of all reachable nodes."""
    reported: dict[LinkId, Row] = {}
    for row in reports:
        link = LinkId(row["kind"], row["vhost"], row["name"])
        # Two nodes may briefly run the same link after a failover. For a paused link, the node
        # that ran it knows more than the controller, whose row names no node.
        known = reported.get(link)
        is_placeholder = known is None or (known["state"] != RUNNING and not known["node"])
        if is_placeholder or row["state"] == RUNNING:
            reported[link] = row
    for spec in specs:
        yield reported.get(spec.id) or _row(_unreported_status(broker, relay, spec), "")


def find_shovel(broker: Broker, relay: Relay, vhost: str, name: str) -> LinkSpec:
    """Return the named shovel, or raise `ManagementError`."""
    for spec in defined_links(broker, relay, vhost, SHOVEL):
        if spec.id == LinkId(SHOVEL, vhost, name):
            return spec
    raise ManagementError(NOT_FOUND, f"no shovel '{name}' in vhost '{vhost}'")


def find_federation_link(broker: Broker, relay: Relay, vhost: str, link_id: str) -> LinkSpec:
    """Return the federation link with this `short_id`, or raise `ManagementError`."""
    for spec in defined_links(broker, relay, vhost):
        if spec.id.kind == FEDERATION and short_id(spec.id) == link_id:
            return spec
    raise ManagementError(NOT_FOUND, f"no federation link with the id '{link_id}'")


def restart(relay: Relay, spec: LinkSpec) -> bool:
    """Restart a link if this node runs it, and return whether it does."""
    if spec.is_paused:
        raise ManagementError(REFUSED, f"{spec.id} is paused: start it with resume_link")
    if spec.error:
        raise ManagementError(REFUSED, f"{spec.id} is invalid: {spec.error}")
    return relay.restart(spec.id)


def _unreported_status(broker: Broker, relay: Relay, spec: LinkSpec) -> LinkStatus:
    status = relay.idle_status(spec)
    cluster = broker.cluster
    if status.state == STARTING and cluster is not None:
        node = relay.node_for(spec)
        if node and not cluster.is_up(node):
            reason = f"the link runs on node '{cluster.name_of(node)}', which is down"
            return replace(status, state=TERMINATED, reason=reason)
    return status


def _row(status: LinkStatus, node: str) -> Row:
    spec = status.spec
    return {
        "kind": spec.id.kind,
        "vhost": spec.id.vhost,
        "name": spec.id.name,
        "id": short_id(spec.id),
        "node": node,
        **{column: getattr(status, column) for column in _STATUS_COLUMNS},
        "component": spec.parameter[0],
        "parameter": spec.parameter[1],
        "connection": spec.connection_name,
        "details": {
            **spec.details,
            **({"offset_checksum": status.offset_checksum} if status.offset_checksum else {}),
            **({"dropped": status.dropped} if status.dropped else {}),
            **({"yielding": True} if status.is_yielding else {}),
            **({"own_queue": status.own_queue} if status.own_queue else {}),
            **({"refused": True} if status.is_refused else {}),
        },
    }
