"""Finds the durable queues that cannot do without the node that a command asks."""

from __future__ import annotations

import time
from typing import Final, TypedDict

from amqbroker.cli.client import ask
from amqbroker.core.names import queue_resource
from amqbroker.queues.arguments import CLASSIC, QUORUM

LOOK_S: Final = 0.25

__all__ = ["CLASSIC", "QUORUM", "endangered", "is_only_node", "wait_for_copies"]


class CriticalQueues(TypedDict):
    """A queue that needs the node, and whether it is not replicated at all."""

    readable_name: str
    only_copy: bool


def is_only_node() -> bool:
    """Whether the broker is no cluster, or has one node."""
    members = ask("cluster_status")["members"]
    assert isinstance(members, list), members
    return len(members) < 2


def endangered(kind: str) -> tuple[list[CriticalQueues], bool]:
    """The queues of this type that would refuse publishes or wait if the node stopped, and whether
    ZooKeeper answers: without it every queue needs its nodes."""
    found = ask("endangered_queues")
    queues = found["queues"]
    assert isinstance(queues, list), queues
    return [
        CriticalQueues(
            readable_name=queue_resource(each["name"], each["vhost"]),
            only_copy=each.get("only_copy", False),
        )
        for each in queues
        if each["type"] == kind
    ], found["coordinator_answers"] is True


def wait_for_copies(kind: str, wait_s: float) -> bool:
    """Until no queue of this type needs the node; False if some still do after so long. Classic
    queues without mirrors are left out, as in RabbitMQ: waiting gives them no other copy."""
    end = time.monotonic() + wait_s
    while any(kind == QUORUM or not each["only_copy"] for each in endangered(kind)[0]):
        if time.monotonic() >= end:
            return False
        time.sleep(LOOK_S)
    return True
