"""Finds the durable queues that would become unavailable if the selected node stopped."""

from __future__ import annotations

import time
from typing import Final, TypedDict

from amqbroker.cli.client import request
from amqbroker.cli.output import print_warnings
from amqbroker.core.names import queue_resource
from amqbroker.queue_options import CLASSIC, QUORUM, QUORUM_TYPES
from amqbroker.queues.types import type_named

POLL_INTERVAL_S: Final = 0.25

__all__ = [
    "CLASSIC",
    "QUORUM",
    "find_critical_queues",
    "is_only_node",
    "wait_for_replicas",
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


def wait_for_replicas(kind: str, wait_s: float) -> bool:
    """Wait until all queues of type `kind` would survive the selected node stopping.

    Return False on timeout. As in RabbitMQ, unreplicated classic queues are ignored, because they
    will never gain another replica.
    """
    warn_about_zookeeper()
    end = time.monotonic() + wait_s
    has_members = type_named(kind).has_members
    while any(has_members or not each["only_copy"] for each in find_critical_queues(kind)[0]):
        if time.monotonic() >= end:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True
