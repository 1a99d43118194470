"""A rolling upgrade or rollback, carried out like a series of faults."""

from __future__ import annotations

from functools import partial

from interop.failures.faults import Fault
from interop.failures.machines import Machines


def rolling_restart(machines: Machines, kind: str, python: str) -> list[Fault]:
    """Return the steps that restart each broker with the release installed for `python`."""
    return [
        Fault(kind, node, {node}, partial(_restart, machines, node, python))
        for node in machines.brokers
    ]


def _restart(machines: Machines, node: str, python: str) -> None:
    broker = machines.brokers[node]
    machines.ask(node, "drain")
    broker.stop()
    broker.use_python(python)
    broker.start()
    machines.wait_ready(node)
