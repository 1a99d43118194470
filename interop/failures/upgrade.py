"""A rolling upgrade from an earlier release, carried out like a series of faults."""

from __future__ import annotations

import sys
from functools import partial

from interop.failures.faults import Fault
from interop.failures.machines import Machines


def plan_upgrade(machines: Machines, old_python: str) -> list[Fault]:
    """Make all brokers start with `old_python`, and return the steps that upgrade them."""
    steps = []
    for node, broker in machines.brokers.items():
        new_words = broker.words
        at = new_words.index(sys.executable)
        # Without -P, the old interpreter would import the package in the working directory.
        broker.words = [*new_words[:at], old_python, "-P", *new_words[at + 1 :]]
        steps.append(Fault("upgrade", node, {node}, partial(_upgrade, machines, node, new_words)))
    return steps


def _upgrade(machines: Machines, node: str, new_words: list[str]) -> None:
    broker = machines.brokers[node]
    machines.ask(node, "drain")
    broker.stop()
    broker.words = new_words
    broker.start()
    machines.wait_ready(node)
