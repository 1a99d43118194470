"""Health checks, which exit with 0 on success and 69 on failure."""

from typing import Final

import click

from amqbroker.cli.health import is_reachable, request_healthy
from amqbroker.cli.rabbitmq.command import Call, Command, Run, ToolError, arguments
from amqbroker.cli.rabbitmq.nodes import (
    alarm_lines,
    listener_lines,
    node_alarms,
    node_listeners,
)
from amqbroker.cli.rabbitmq.output import Document
from amqbroker.console.client import EXIT_UNAVAILABLE, request, timeout_or
from amqbroker.console.critical_queues import (
    CLASSIC,
    QUORUM,
    find_critical_queues,
    is_only_node,
    wait_for_replicas,
    warn_about_zookeeper,
)

OK: Final = {"result": "ok"}
SINGLE_NODE_CHECK_TEXT: Final = (
    "Node {node} seems to be the only one in a single node cluster, the check does not apply"
)
SINGLE_NODE_COMMAND_TEXT: Final = (
    "Target node seems to be the only one in a single node cluster, the command does not apply"
)
# Default timeout of the await_* commands.
AWAIT_TIMEOUT_S: Final = 120.0


def _failed_check_error(text: str) -> ToolError:
    return ToolError(EXIT_UNAVAILABLE, text)


def _running_state(call: Call) -> tuple[bool, str]:
    """Return whether the broker is running, and RabbitMQ's message for that state."""
    running = request("ping").get("running", True) is True
    state = (
        "is fully booted and running"
        if running
        else "is not running or has not fully booted yet (check with is_booting)"
    )
    return running, f"RabbitMQ on node {call.node} {state}"


def _check_running(call: Call) -> str:
    request_healthy("ping")
    running, text = _running_state(call)
    if not running:
        raise _failed_check_error(text)
    return text


def _is_running(call: Call) -> Document:
    running, text = _running_state(call)
    return Document(text, {"message": text, "result": running})


def _is_booting(call: Call) -> Document:
    request("ping")
    text = (
        f"RabbitMQ on node {call.node} is fully booted (check with is_running), stopped or has not "
        "started booting yet"
    )
    return Document(text, {"message": text, "result": False})


def _list_alarms(call: Call) -> Document:
    alarms = node_alarms(call, request("status"))
    lines = alarm_lines(alarms) or [f"Node {call.node} reported no alarms, local or clusterwide"]
    return Document("\n".join(lines), {"alarms": alarms, "node": call.node, "result": "ok"})


def _check_alarms(call: Call) -> Document:
    alarms = alarm_lines(node_alarms(call, request_healthy("status")))
    if alarms:
        raise _failed_check_error("\n".join([f"Node {call.node} reported alarms:", "", *alarms]))
    return Document(f"Node {call.node} reported no alarms, local or clusterwide", OK)


def _check_local_alarms(call: Call) -> Document:
    _check_alarms(call)
    return Document(f"Node {call.node} reported no local alarms", OK)


def _health_check(call: Call) -> str:
    _check_alarms(call)
    return "Health check passed"


def _check_virtual_hosts(call: Call) -> Document:
    request_healthy("status")
    return Document(f"Node {call.node} reported all vhosts as running", OK)


# Listeners.


def _list_listeners(call: Call) -> Document:
    listeners = node_listeners(call, request("status"))
    value = {"listeners": listeners, "node": call.node, "result": "ok"}
    return Document("\n".join(listener_lines(listeners)), value)


def _check_port_connectivity(call: Call, address: str | None) -> Document:
    listeners = node_listeners(call, request("status"))
    failed = [
        each
        for each in listeners
        if not is_reachable(address or str(each["interface"]), each["port"])
    ]
    if failed:
        heading = f"Connection to ports of the following listeners on node {call.node} failed: "
        raise _failed_check_error("\n".join([heading, *listener_lines(failed)]))
    ports = ", ".join(str(each["port"]) for each in listeners)
    value = {"listeners": listeners, "node": call.node, "result": "ok"}
    return Document(f"Successfully connected to ports {ports} on node {call.node}.", value)


def _check_port_listener(call: Call, port: int) -> Document:
    ports = [each["port"] for each in node_listeners(call, request("status"))]
    if port not in ports:
        found = ", ".join(map(str, ports))
        raise _failed_check_error(
            f"No listener for port {port} is active on node {call.node}. "
            f"Found listeners that use the following ports: {found}"
        )
    text = f"A listener for port {port} is running on node {call.node}."
    return Document(text, {"port": port, "result": "ok"})


def _check_protocol_listener(call: Call, protocol: str) -> Document:
    protocols = [str(each["protocol"]) for each in node_listeners(call, request("status"))]
    # RabbitMQ accepts amqps as an alias of amqp/ssl.
    wanted = {"amqps": "amqp/ssl"}.get(protocol, protocol)
    if wanted not in protocols:
        raise _failed_check_error(
            f"No listener for protocol {protocol} is active on node {call.node}. "
            f"Found listeners for the following protocols: {', '.join(protocols)}"
        )
    text = f"A listener for protocol {protocol} is running on node {call.node}."
    return Document(text, {"protocol": protocol, "result": "ok"})


# Replication checks.


def _check_quorum_critical(call: Call) -> Document:
    return _check_no_critical_queues(
        call,
        QUORUM,
        "quorum queues with minimum quorum",
        "would lose quorum",
    )


def _check_mirror_sync_critical(call: Call) -> Document:
    return _check_no_critical_queues(
        call,
        CLASSIC,
        "classic mirrored queues without online synchronised mirrors",
        "would lose its only synchronised replica (master)",
    )


def _check_no_critical_queues(call: Call, kind: str, description: str, loss: str) -> Document:
    if is_only_node():
        text = SINGLE_NODE_CHECK_TEXT.format(node=call.node)
        return Document(text, {**OK, "message": text})
    warn_about_zookeeper()
    queues, _ = find_critical_queues(kind)
    if queues:
        consequence = f"{loss} if node {call.node} is stopped"
        raise _failed_check_error(
            "\n".join(f"{each['readable_name']} {consequence}" for each in queues)
        )
    return Document(f"Node {call.node} reported no {description}", OK)


def _await_quorum(_call: Call) -> str | None:
    return _await_replicas(
        QUORUM,
        "time is up, no quorum + 1 online replicas came online for at least some quorum queues",
    )


def _await_mirrors(_call: Call) -> str | None:
    return _await_replicas(
        CLASSIC,
        "time is up, no synchronised mirror came online for at least some classic mirrored queues",
    )


def _await_replicas(kind: str, failure: str) -> str | None:
    if is_only_node():
        return SINGLE_NODE_COMMAND_TEXT
    if not wait_for_replicas(kind, timeout_or(AWAIT_TIMEOUT_S)):
        raise _failed_check_error(f"Error: {failure}")
    return None


def _health_command(name: str, help_text: str, banner: str, run: Run, usage: str = "") -> Command:
    return Command(name, help_text, banner, run, *arguments(usage))


CHECKS: Final = (
    _health_command(
        "check_running",
        "Check whether the broker is running.",
        "Checking if RabbitMQ is running on node {node} ...",
        _check_running,
    ),
    _health_command(
        "is_running",
        "Check whether the broker is running.",
        "Asking node {node} for its status ...",
        _is_running,
    ),
    _health_command(
        "is_booting",
        "Check whether the broker is starting.",
        "Asking node {node} for its boot status ...",
        _is_booting,
    ),
    _health_command(
        "alarms",
        "List the active resource alarms.",
        "Asking node {node} to report any known resource alarms ...",
        _list_alarms,
    ),
    _health_command(
        "check_alarms",
        "Check that no resource alarm is active.",
        "Asking node {node} to report any local resource alarms ...",
        _check_alarms,
    ),
    _health_command(
        "check_local_alarms",
        "Check that no resource alarm is active.",
        "Asking node {node} to report any local resource alarms ...",
        _check_local_alarms,
    ),
    _health_command(
        "node_health_check",
        "Check that the broker responds and has no alarms.",
        "Checking health of node {node} ...",
        _health_check,
    ),
    _health_command(
        "check_virtual_hosts",
        "Check that all virtual hosts are running.",
        "Checking if all vhosts are running on node {node} ...",
        _check_virtual_hosts,
    ),
    _health_command(
        "listeners",
        "List the addresses that the broker listens on.",
        "Asking node {node} to report its protocol listeners ...",
        _list_listeners,
    ),
    Command(
        "check_port_connectivity",
        "Check that every listener accepts connections.",
        lambda address: (
            "Testing TCP connections to all active listeners on node {node}"
            + (" using {address} for node IP address ..." if address else " ...")
        ),
        _check_port_connectivity,
        click.Option(["--address"], help="Connect to this address instead of each listener's own."),
    ),
    Command(
        "check_port_listener",
        "Check that the broker listens on a port.",
        "Asking node {node} if there's an active listener on port {port} ...",
        _check_port_listener,
        click.Argument(["port"], type=int),
    ),
    _health_command(
        "check_protocol_listener",
        "Check that a protocol has a listener. PROTOCOL is amqp or amqps, for example.",
        "Asking node {node} if there's an active listener for protocol {protocol} ...",
        _check_protocol_listener,
        "protocol",
    ),
    _health_command(
        "check_if_node_is_quorum_critical",
        "Check that no quorum queue depends on this node.",
        "Checking if node {node} is critical for quorum of any queues/streams ...",
        _check_quorum_critical,
    ),
    _health_command(
        "check_if_node_is_mirror_sync_critical",
        "Check that no classic queue depends on this node.",
        "Checking if node {node} is critical for data safety of any classic mirrored queues ...",
        _check_mirror_sync_critical,
    ),
    _health_command(
        "await_online_quorum_plus_one",
        "Wait until no quorum queue depends on this node.",
        "Will wait for a quorum + 1 of nodes to be online for all quorum queues and streams for "
        "120 seconds...",
        _await_quorum,
    ),
    _health_command(
        "await_online_synchronized_mirror",
        "Wait until no mirrored queue depends on this node.",
        "Will wait for a synchronised mirror be online for all classic mirrored queues for 120 "
        "seconds...",
        _await_mirrors,
    ),
)
