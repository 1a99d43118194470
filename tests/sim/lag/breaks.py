"""Deliberate violations of the rules for lagging nodes, each of which a run must detect."""

from amqbroker.cluster.membership import lag
from amqbroker.cluster.membership.demotions import Demotions
from tests.sim.lag import demotions, runs


def _reinstate_early(patch):
    """A member is reinstated before it has stored the changes that were committed without it."""
    patch(Demotions, "next_demoted", lambda self, register, allowed: allowed)


def _judge_absolutely(patch):
    patch(lag, "LAG_FACTOR", 0)
    patch(lag, "STALL_FACTOR", 0)


# Each violation, and the run that detects it.
_TABLE = {
    "lag-reinstates-early": (_reinstate_early, demotions.play),
    "lag-absolute": (_judge_absolutely, runs.equal_lag),
}
BREAKS = {name: violation for name, (violation, _) in _TABLE.items()}
RUNS = {name: run for name, (_, run) in _TABLE.items()}
