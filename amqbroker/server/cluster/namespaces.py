"""Keeps a copy of a Helm release, in another Kubernetes namespace, away from the original.

A copy has the original's certificates and node ids. Its settings name the original's ZooKeeper
until the chart is rendered again, and its own ZooKeeper still lists the original's brokers.
"""

import os
import re
from typing import Final

from amqbroker.cluster.membership.register import Register

_ADVICE: Final = 'It could join the original cluster: see "Copy a release" in docs/KUBERNETES.md'


def pod_problem() -> str:
    """Return why this pod must not use its settings, or ""."""
    rendered, own = os.environ.get("CHART_NAMESPACE"), os.environ.get("CHART_POD_NAMESPACE")
    if rendered and own and rendered != own:
        return f"this pod was rendered for the namespace {rendered}, but runs in {own}. {_ADVICE}"
    return ""


def is_foreign(address: str) -> bool:
    """Return whether this is a pod of the chart, and the address is one's in another namespace."""
    own, found = os.environ.get("CHART_NAMESPACE"), re.search(r"-nodes\.([^.]+)\.svc\.", address)
    return bool(own and found and found[1] != own)


def register_problem(register: Register) -> str:
    """Return why this pod must not connect to a register's members, or ""."""
    addresses = [each.address for each in register.members.values()]
    if all(map(is_foreign, addresses)):
        return f"this release is a copy of the one at {addresses[0]}. {_ADVICE}"
    return ""
