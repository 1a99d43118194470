"""Finds the durable queues that would become unavailable if the selected node stopped."""

import time
from pathlib import Path
from typing import Any, Final, TypedDict

from amqbroker.console.client import request, request_in
from amqbroker.console.output import print_warnings
from amqbroker.queue_options import CLASSIC, QUORUM, QUORUM_TYPES

POLL_INTERVAL_S: Final = 0.25

__all__ = [
    "CLASSIC",
    "QUORUM",
    "find_critical_queues",
    "is_only_node",
    "spare_obstacle",
    "wait_for_replicas",
    "wait_until_spared",
    "warn_about_zookeeper",
]


class CriticalQueue(TypedDict):
    """A queue that would become unavailable if the selected node stopped.

    `only_copy` is true if the queue has no replica on another node.
    """

    readable_name: str
    only_copy: bool


def is_only_node() -> bool:
    """Return whether the broker is standalone or the only member of its cluster."""
    members = request("cluster_status")["members"]
    assert isinstance(members, list), members
    return len(members) < 2


def warn_about_zookeeper() -> None:
    """Print a warning if stopping a ZooKeeper server would stop the cluster."""
    # A single broker lacks the command.
    commands = request("ping")["commands"]
    if isinstance(commands, list) and "list_zookeeper_warnings" in commands:
        print_warnings(request("list_zookeeper_warnings")["warnings"])


def find_critical_queues(kind: str) -> tuple[list[CriticalQueue], bool]:
    """Return the queues of type `kind` that need the selected node, and whether ZooKeeper is up.

    A queue needs the node if the queue would refuse publishes or stall once the node stopped. While
    ZooKeeper is down no queue can fail over, so all of the node's queues are returned. Streams
    count as quorum queues.
    """
    from amqbroker.core.names import queue_resource

    types = QUORUM_TYPES if kind == QUORUM else (kind,)
    found = request("endangered_queues")
    queues = found["queues"]
    assert isinstance(queues, list), queues
    return [
        CriticalQueue(
            readable_name=queue_resource(each["name"], each["vhost"]),
            only_copy=each.get("only_copy", False),
        )
        for each in queues
        if each["type"] in types
    ], found["coordinator_answers"] is True


def spare_obstacle(directory: Path | None = None) -> str:
    """Return why a cluster node should not stop yet, or "".

    Queues that need the node even in a healthy cluster do not count, because waiting cannot help.
    """
    from amqbroker.core.names import queue_resource

    found: Any = request_in(directory, "endangered_queues")
    status: Any = request_in(directory, "cluster_status")
    queues = [each for each in found["queues"] if not each["only_copy"]]
    members = [each for each in status["members"] if not each["replaced"]]
    causes = [f"{each['name']} is down" for each in members if not each["running"]]
    if not found["coordinator_answers"]:
        causes.append("ZooKeeper is unavailable")
    if not causes:
        queues = [each for each in queues if each["catching_up"]]
        causes.append("replicas are catching up")
    if not (queues and causes):
        return ""
    more = f" and {len(queues) - 1:,} more" if queues[1:] else ""
    return (
        f"{status['node']} cannot be spared, because {' and '.join(causes)}: "
        f"{queue_resource(queues[0]['name'], queues[0]['vhost'])}{more} would be unavailable"
    )


def wait_until_spared(deadline: float) -> str:
    """Wait until a drained node can be spared, or return the obstacle at the deadline.

    If no other node stays, the whole cluster is stopping, and there is nothing to wait for.
    """
    while True:
        status: Any = request("cluster_status")
        others = [each for each in status["members"] if each["name"] != status["node"]]
        if not any(each["running"] and not each["draining"] for each in others):
            return ""
        if not (obstacle := spare_obstacle()) or time.monotonic() >= deadline:
            return obstacle
        time.sleep(4 * POLL_INTERVAL_S)


def wait_for_replicas(kind: str, wait_s: float) -> bool:
    """Wait until all queues of type `kind` would survive the selected node stopping.

    Return False on timeout. As in RabbitMQ, unreplicated classic queues are ignored, because they
    will never gain another replica.
    """
    from amqbroker.queues.types import type_named

    warn_about_zookeeper()
    end = time.monotonic() + wait_s
    has_members = type_named(kind).has_members
    while any(has_members or not each["only_copy"] for each in find_critical_queues(kind)[0]):
        if time.monotonic() >= end:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True
