"""Deliberate violations of the rules for recovery and placement, which a run must detect."""

from amqbroker.cluster.clients import handed_publishes, stored_publishes
from amqbroker.cluster.replication.disk_budget import DiskBudget
from amqbroker.cluster.replication.planner import Placements
from amqbroker.cluster.replication.succession import Succession
from tests.sim.service.runs import KINDS


def _lead_anywhere(patch):
    """A recovery command makes its own node the leader, although another has newer messages."""
    patch(Succession, "best_replica", lambda self, *arguments: self._nodes.own_id)


def _replace_late(patch):
    """A queue below its minimum waits for its absent replicas like any other."""
    patch(Placements, "_add_surplus", lambda self, *arguments: None)


def _copy_without_room(patch):
    patch(DiskBudget, "admit", lambda self, *arguments: True)


def _discard_at_stop(patch):
    """A stop discards the publishes for a silent node if the other nodes have a memory alarm."""
    patch(handed_publishes, "ALARM_BYTES_MAX", 0)
    patch(stored_publishes, "STORED_BYTES_MAX", 0)


# Each violation, and the kind of run that detects it.
_TABLE = {
    "service-leads-anywhere": (_lead_anywhere, "service"),
    "service-replaces-late": (_replace_late, "service"),
    "service-discards-at-stop": (_discard_at_stop, "service"),
    "service-copies-without-room": (_copy_without_room, "service-upgrades"),
}
BREAKS = {name: violation for name, (violation, _) in _TABLE.items()}
RUNS = {name: KINDS[kind] for name, (_, kind) in _TABLE.items()}
