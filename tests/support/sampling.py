"""Takes a statistics sample on an in-memory node."""

from amqbroker.runtime.traffic import SAMPLE_INTERVAL_S
from amqbroker.sessions.monitoring.sampling import SamplingPass


def sample(node):
    """Advance the clock by one interval, and run a complete sampling pass."""
    node.advance(float(SAMPLE_INTERVAL_S))
    found = SamplingPass(node.broker)
    while found.step():
        pass
