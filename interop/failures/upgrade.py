"""A rolling upgrade or rollback, carried out like a series of faults."""

from functools import partial
from typing import Final

from interop.failures.faults import Fault
from interop.failures.machines import Machines

# Long enough for a failover.
PAUSE_S: Final = 6.0


def rolling_restart(machines: Machines, kind: str, python: str) -> list[Fault]:
    """Return the steps that restart each broker with the release installed for `python`.

    The second broker pauses before its turn, so the two that continue run different releases.
    """
    first, second, *others = (
        Fault(kind, node, {node}, partial(_restart, machines, node, python))
        for node in machines.brokers
    )
    pause = partial(machines.pause, second.what, PAUSE_S)
    return [first, Fault("hang between releases", second.what, second.hit, pause), second, *others]


def _restart(machines: Machines, node: str, python: str) -> None:
    broker = machines.brokers[node]
    machines.ask(node, "drain")
    broker.stop()
    broker.use_python(python)
    broker.start()
    machines.wait_ready(node)
